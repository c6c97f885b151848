"""Reads compacted topics that have empty batches with kafka-go, Sarama, KafkaJS and kafka-python.

usage: compacted_readers.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import pathlib
import shutil
import subprocess
import sys
import time

from confluent_kafka import Producer
from records import INSTALLED, SOURCES, client, configure, create, read, single_node
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import expect, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
PORTS = free_ports(2, 23700)
ADDRESS = f"127.0.0.1:{PORTS[0]}"
START = int(time.time() * 1000) - 3_600_000
READERS = {
    "kafka-go": [INSTALLED / "reader", "kafka-go"], "sarama": [INSTALLED / "reader", "sarama"],
    "kafkajs": ["node", SOURCES / "js/reader.js"], "kafka-python": [sys.executable, SOURCES / "python/reader.py"]}


def append(topic: str, segments: list[str], is_idempotent: bool = False) -> None:
    """Writes a batch for each key of each segment. A leading minus sign makes a tombstone."""
    producer = Producer(client(ADDRESS, enable_idempotence=is_idempotent, batch_num_messages=1))
    for number, keys in enumerate(segments):
        for key in keys.split():
            producer.produce(topic, key=key.lstrip("-"), value=None if key[0] == "-" else "value", timestamp=START + 5000 * number)
    assert producer.flush(60) == 0


def compact(topic: str, segments: list[str], remaining: str, config: dict[str, str], is_idempotent: bool = False) -> None:
    create(ADDRESS, [topic], config={"segment.ms": "1000", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"})
    append(topic, segments, is_idempotent)
    configure(ADDRESS, "topic", topic, {"cleanup.policy": "compact"} | config)
    eventually(lambda: expect(f"^{remaining}$", " ".join(record[1].decode() for record in read(ADDRESS, topic))))


def expect_keys(topic: str, offset: int, keys: str) -> None:
    """Each client reads these keys, waits at the end of the log, and then reads one more."""
    outputs = {name: FOLDER / f"{topic}-{name}.out" for name in READERS}
    readers = []

    def attempt(expected: list[str]) -> None:
        for name, output in outputs.items():
            found = output.read_text().split()
            assert found == expected, f"{name} read {found[:20]}, expected {expected}"
    try:
        for name, command in READERS.items():
            with outputs[name].open("wb") as output:
                readers.append(subprocess.Popen([*command, ADDRESS, topic, str(offset)], stdout=output))
        eventually(lambda: attempt(keys.split()))
        append(topic, ["end"])
        eventually(lambda: attempt([*keys.split(), "end"]))
    finally:
        for reader in readers:
            reader.kill()
            reader.wait()


def clients_pass_segments_that_end_with_an_empty_batch_or_have_nothing_else() -> None:
    compact("segments", ["a b hot", "hot", "hot", "c hot", "d"], "a b c hot d", {"cleanup.policy": "compact,delete"})
    expect_keys("segments", 0, "a b c hot d")


def clients_pass_the_emptied_batches_of_an_idempotent_producer() -> None:
    compact("producer", ["a b hot hot hot hot", "c"], "a b hot c", {}, is_idempotent=True)
    expect_keys("producer", 1, "b hot c")


def clients_wait_at_the_empty_batch_that_ends_an_idle_log() -> None:
    compact("idle", ["a b c gone -gone"], "a b c", {"max.compaction.lag.ms": "100"})
    expect_keys("idle", 0, "a b c")


shutil.rmtree(FOLDER, ignore_errors=True)
NODE = Node(FOLDER / "node", single_node(*PORTS))
try:
    run([OTTLA, "storage", "format", "--standalone", "-t", CLUSTER_ID, "-c", NODE.properties])
    NODE.start(OTTLA, "server")
    eventually(lambda: run([OTTLA, "topic", "list", "--bootstrap-server", ADDRESS]))
    failed = play([
        clients_pass_segments_that_end_with_an_empty_batch_or_have_nothing_else,
        clients_pass_the_emptied_batches_of_an_idempotent_producer, clients_wait_at_the_empty_batch_that_ends_an_idle_log])
finally:
    NODE.kill()
sys.exit(failed)
