"""Kafka's configuration requests on a plain socket: client libraries reject bad values and batch requests on their own."""

import socket
import struct
from collections.abc import Iterable
from typing import NamedTuple

TOPIC, BROKER, CLIENT_METRICS, GROUP = 2, 4, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
BOOLEAN, STRING, INT, SHORT, LONG, DOUBLE, LIST, CLASS, PASSWORD = range(1, 10)

Resource = tuple[int, str]
Change = tuple[str, int, str | None]


class Entry(NamedTuple):
    """One key in a DescribeConfigs response."""

    value: str | None
    read_only: bool
    source: int
    sensitive: bool
    synonyms: tuple[tuple[str, str | None, int], ...]
    type: int


class Verdict(NamedTuple):
    code: int
    message: str | None


def string(text: str | None) -> bytes:
    return b"\xff\xff" if text is None else struct.pack(">h", len(text.encode())) + text.encode()


def array(items: Iterable[bytes]) -> bytes:
    items = list(items)
    return struct.pack(">i", len(items)) + b"".join(items)


class Connection:
    """Uses the last version of each request that has no tagged fields."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.stream = self.socket.makefile("rb")
        self.response, self.at = b"", 0

    def call(self, key: int, version: int, body: bytes) -> range:
        """Sends a request. Returns the indices of the response's top-level array."""
        frame = struct.pack(">hhi", key, version, 1) + string("configs") + body
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        size = self.stream.read(4)
        if len(size) < 4:
            raise ConnectionError("the broker closed the connection")
        # Skips the correlation id and the throttle time.
        self.response, self.at = self.stream.read(struct.unpack(">i", size)[0]), 8
        return range(self.number("i"))

    def number(self, form: str) -> int:
        (value,) = struct.unpack_from(">" + form, self.response, self.at)
        self.at += struct.calcsize(">" + form)
        return value

    def text(self) -> str | None:
        size = self.number("h")
        if size < 0:
            return None
        self.at += size
        return self.response[self.at - size:self.at].decode()

    def create(self, topics: dict[str, dict[str, str]], validate_only: bool = False) -> dict[str, Verdict]:
        """CreateTopics."""
        body = array(
            string(name) + struct.pack(">ihi", 1, 1, 0) + array(string(k) + string(v) for k, v in configs.items())
            for name, configs in topics.items())
        results = self.call(19, 4, body + struct.pack(">i?", 60_000, validate_only))
        return {self.text(): Verdict(self.number("h"), self.text()) for _ in results}

    def alter(self, resources: dict[Resource, list[Change]], validate_only: bool = False,
              incremental: bool = True) -> dict[Resource, Verdict]:
        """IncrementalAlterConfigs, or AlterConfigs, which has no operations."""
        def change(key: str, operation: int, value: str | None) -> bytes:
            return string(key) + (bytes([operation]) if incremental else b"") + string(value)

        body = array(bytes([kind]) + string(name) + array(change(*one) for one in changes)
                     for (kind, name), changes in resources.items())
        verdicts = {}
        for _ in self.call(*((44, 0) if incremental else (33, 1)), body + bytes([validate_only])):
            verdict = Verdict(self.number("h"), self.text())
            verdicts[self.number("b"), self.text()] = verdict
        return verdicts

    def describe(self, resources: dict[Resource, list[str] | None]) -> dict[Resource, dict[str, Entry]]:
        """DescribeConfigs, for the listed keys or for all. A resource that fails has no entries."""
        body = array(bytes([kind]) + string(name) + (struct.pack(">i", -1) if keys is None else array(map(string, keys)))
                     for (kind, name), keys in resources.items())
        described = {}
        for _ in self.call(32, 3, body + b"\1\0"):
            self.number("h"), self.text()
            resource = self.number("b"), self.text()
            described[resource] = {self.text(): self.entry() for _ in range(self.number("i"))}
        return described

    def entry(self) -> Entry:
        head = self.text(), bool(self.number("b")), self.number("b"), bool(self.number("b"))
        synonyms = tuple((self.text(), self.text(), self.number("b")) for _ in range(self.number("i")))
        entry = Entry(*head, synonyms, self.number("b"))
        self.text()
        return entry
