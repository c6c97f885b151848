"""The load of `cargo xtask soak`, with librdkafka.

usage: clients.py BROKERS METRICS_LISTENERS KIND...

Each kind of load repeats a round in its own thread until standard input closes. A round prints its
kind, or `failed` after a client error. A missing record ends the process with status 1.
"""

import contextlib
import http.client
import itertools
import os
import socket
import struct
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import cache, partial
from typing import Any

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

BROKERS, METRICS_LISTENERS = sys.argv[1], sys.argv[2].split(",")
RETAINED, COMPACTED = "retained", "compacted"
PARTITIONS = 3
# The timeout of one step, in seconds. It allows for a busy machine.
TIMEOUT = 60
PROTOCOLS = ("classic", "consumer")
# Length, ApiVersions, version 0, correlation id, no client id.
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 7, -1)

type Record = tuple[bytes, bytes | None]


class MissingRecords(Exception):
    """A consumer did not receive records that the broker acknowledged."""


def config(name: str) -> dict[str, Any]:
    return {"bootstrap.servers": BROKERS, "client.id": name, "log_level": 3}


ADMIN = AdminClient(config("admin"))


def producer(name: str, more: dict[str, Any] | None = None) -> Producer:
    settings = {"enable.idempotence": True, "message.timeout.ms": TIMEOUT * 1000}
    return Producer(config(name) | settings | (more or {}))


def consumer(group: str, protocol: str, more: dict[str, Any] | None = None) -> Consumer:
    settings = {
        "group.id": group,
        "group.protocol": protocol,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    }
    return Consumer(config(group) | settings | (more or {}))


def administer(request: Callable[[], dict[str, Future[Any]]], done: int) -> None:
    """Retries until success or the error code `done`, so that the load itself leaks nothing."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            for future in request().values():
                future.result()
            return
        except KafkaException as error:
            if error.args[0].code() == done:
                return
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def create_topic(name: str, partitions: int, settings: dict[str, str]) -> None:
    topic = NewTopic(name, partitions, 3, config=settings)
    administer(lambda: ADMIN.create_topics([topic]), KafkaError.TOPIC_ALREADY_EXISTS)


def delete_group(name: str) -> None:
    administer(lambda: ADMIN.delete_consumer_groups([name]), KafkaError.GROUP_ID_NOT_FOUND)


def write(client: Producer, topic: str, records: list[Record]) -> None:
    """Returns when all records are acknowledged with acks=all."""
    errors: list[KafkaError | None] = []
    for key, value in records:
        client.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    client.flush()
    for error in filter(None, errors):
        raise KafkaException(error)


def random_records(count: int, size: int) -> list[Record]:
    return [(os.urandom(8), os.urandom(size)) for _ in range(count)]


def fixed_keys(first: int, count: int) -> list[Record]:
    return [(b"%d" % ((first + at) % 500), os.urandom(100)) for at in range(count)]


def poll(client: Consumer) -> Iterator[list[Record]]:
    """Yields the records of each poll until the timeout."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        messages = client.consume(10_000, 0.2)
        yield [(it.key() or b"", it.value()) for it in messages if not it.error()]


def read_some(client: Consumer) -> None:
    if not any(poll(client)):
        raise TimeoutError("no records")
    client.commit(asynchronous=False)


@cache
def steady_producer(topic: str) -> Producer:
    return producer(topic)


@cache
def steady_consumer(topic: str, protocol: str) -> Consumer:
    client = consumer(topic, protocol)
    client.subscribe([topic])
    return client


def write_retained(_: int) -> None:
    write(steady_producer(RETAINED), RETAINED, random_records(40, 500))


def write_compacted(number: int) -> None:
    """Overwrites a fixed set of keys, and writes and deletes new ones."""
    new = random_records(5, 100)
    tombstones: list[Record] = [(key, None) for key, _ in new]
    write(steady_producer(COMPACTED), COMPACTED, fixed_keys(number * 20, 20) + new + tombstones)


def read_steadily(topic: str, protocol: str, _: int) -> None:
    read_some(steady_consumer(topic, protocol))


def idempotent_producer(number: int) -> None:
    topic = (RETAINED, COMPACTED)[number % 2]
    write(producer(f"idempotent-{number}"), topic, fixed_keys(number, 5))


def transaction(number: int) -> None:
    """Commits or aborts with a new transactional id, or leaves the transaction to time out."""
    name, is_abandoned = f"transaction-{number}", number % 10 == 9
    timeouts = {"transaction.timeout.ms": 3000, "message.timeout.ms": 3000} if is_abandoned else {}
    client = producer(name, {"transactional.id": name} | timeouts)
    client.init_transactions(TIMEOUT)
    client.begin_transaction()
    for topic in (RETAINED, COMPACTED):
        write(client, topic, fixed_keys(number, 3))
    with contextlib.closing(consumer(name, "classic")) as member:
        offsets = [TopicPartition(RETAINED, 0, number)]
        client.send_offsets_to_transaction(offsets, member.consumer_group_metadata(), TIMEOUT)
    if is_abandoned:
        return
    if number % 3 == 0:
        client.abort_transaction(TIMEOUT)
    else:
        client.commit_transaction(TIMEOUT)


def short_lived_topic(protocol: str, number: int) -> None:
    """Creates a topic, writes it, reads it back in a new group, and deletes it."""
    name, records = f"{protocol}-{number}", random_records(30, 200)
    try:
        create_topic(name, 2, {})
        write(producer(name), name, records)
        with contextlib.closing(consumer(name, protocol)) as client:
            client.subscribe([name])
            missing = set(records)
            for received in poll(client):
                missing.difference_update(received)
                if not missing:
                    break
            else:
                raise MissingRecords(f"{name} misses {len(missing)} of {len(records)} records")
            client.commit(asynchronous=False)
    finally:
        administer(lambda: ADMIN.delete_topics([name]), KafkaError.UNKNOWN_TOPIC_OR_PART)
    if number % 2 == 0:
        delete_group(name)


def join_and_commit(group: str, number: int, more: dict[str, Any]) -> None:
    """Commits offsets of a long-lived topic, which no topic deletion removes."""
    with contextlib.closing(consumer(group, PROTOCOLS[number % 2], more)) as client:
        client.subscribe([COMPACTED])
        read_some(client)


def deleted_group(number: int) -> None:
    join_and_commit(f"deleted-{number}", number, {})
    delete_group(f"deleted-{number}")


def abandoned_group(number: int) -> None:
    # A static member does not leave its group on close, so its session must expire first.
    static = {"group.instance.id": f"instance-{number}"} if number % 4 < 2 else {}
    join_and_commit(f"abandoned-{number}", number, static)


def connections(number: int) -> None:
    """Closes connections before, within and after a request, with FIN or RST."""
    host, port = BROKERS.split(",")[number % 3].split(":")
    large_request_start = struct.pack(">i", 500_000) + API_VERSIONS[4:] + bytes(5_000)
    for sent in (b"", API_VERSIONS[:2], API_VERSIONS[:9], large_request_start, API_VERSIONS * 3):
        with socket.create_connection((host, int(port)), TIMEOUT) as stream:
            if number % 2 == 0:
                stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            stream.sendall(sent)
    with socket.create_connection((host, int(port)), TIMEOUT) as stream:
        stream.sendall(API_VERSIONS)
        if not stream.recv(4096):
            raise ConnectionError("no response to ApiVersions")


def scrape(number: int) -> None:
    listener = METRICS_LISTENERS[number % 3]
    with contextlib.closing(http.client.HTTPConnection(listener, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/metrics")
        if b"ottla_" not in connection.getresponse().read():
            raise ConnectionError("no metrics in the response")


# The round of each kind, and the seconds between the starts of two rounds.
KINDS: dict[str, tuple[Callable[[int], None], float]] = {
    "retained-writes": (write_retained, 1),
    "retained-reads": (partial(read_steadily, RETAINED, "classic"), 2),
    "compacted-writes": (write_compacted, 1.5),
    "compacted-reads": (partial(read_steadily, COMPACTED, "consumer"), 2),
    "idempotent-producers": (idempotent_producer, 2),
    "transactions": (transaction, 3),
    "classic-topics": (partial(short_lived_topic, "classic"), 5),
    "consumer-topics": (partial(short_lived_topic, "consumer"), 5),
    "deleted-groups": (deleted_group, 4),
    "abandoned-groups": (abandoned_group, 3),
    "connections": (connections, 0.5),
    "scrapes": (scrape, 3),
}


def repeat(kind: str, stop: threading.Event) -> None:
    run_round, interval = KINDS[kind]
    for number in itertools.count():
        start = time.monotonic()
        try:
            run_round(number)
            os.write(1, f"{kind}\n".encode())
        except (KafkaException, OSError, http.client.HTTPException) as error:
            os.write(2, f"{time.strftime('%X')} {kind} {number}: {error!r}\n".encode())
            os.write(1, b"failed\n")
        if stop.wait(max(0, start + interval - time.monotonic())):
            return


def exit_on_exception(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    sys.stderr.flush()
    os._exit(1)


def main() -> None:
    threading.excepthook = exit_on_exception
    create_topic(RETAINED, PARTITIONS, {"retention.ms": "30000"})
    create_topic(COMPACTED, PARTITIONS, {"cleanup.policy": "compact"})
    # The steady producers stop last, because other rounds wait for their records.
    stop, stop_writes = threading.Event(), threading.Event()
    threads: dict[threading.Event, list[threading.Thread]] = {stop: [], stop_writes: []}
    for kind in sys.argv[3:]:
        event = stop_writes if kind.endswith("-writes") else stop
        threads[event].append(threading.Thread(target=repeat, args=(kind, event), daemon=True))
        threads[event][-1].start()
    sys.stdin.read()
    for event, stopping in threads.items():
        event.set()
        for thread in stopping:
            thread.join()


if __name__ == "__main__":
    main()
