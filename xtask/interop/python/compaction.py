"""Compacts the same input on Ottla and on Apache Kafka, exchanges their directories, and restores a Kafka Streams store.

usage: compaction.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import pathlib
import random
import re
import shutil
import sys
import time
import urllib.request

from confluent_kafka import Producer
from records import (
    client,
    configure,
    create,
    fold,
    read,
    single_node,
    start_java,
    write,
)
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import expect, kafka, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.ms": "1000"}
PORTS = free_ports(5, 20100)
FIRST, SECOND = (f"127.0.0.1:{port}" for port in PORTS[:2])
START = int(time.time() * 1000) - 3_600_000
INPUT = []


def append_input(count):
    """The timestamps roll several segments. The last record seals them all."""
    first, draw = len(INPUT), random.Random(len(INPUT))
    for offset in range(first, first + count):
        value = None if draw.random() < 0.2 else f"value {offset} ".encode() * draw.randrange(8)
        INPUT.append((offset, b"k" * draw.randrange(300), value, START + 3 * offset, [("offset", str(offset).encode())]))
    INPUT.append((first + count, b"end", b"", START + 3 * (first + count) + 2000, None))
    records = [{"key": key, "value": value, "timestamp": timestamp, "headers": headers or []} for _, key, value, timestamp, headers in INPUT[first:]]
    for address in NODES:
        for codec in CODECS:
            write(address, codec, records[:-1], compression_type=codec, batch_num_messages=50)
            write(address, codec, records[-1:])


def expect_compacted(has_tombstones):
    last = {record[1]: record for record in INPUT[:-1]}
    expected = sorted(record for record in last.values() if has_tombstones or record[2] is not None) + INPUT[-1:]

    def attempt(address, codec):
        found = read(address, codec)
        assert found == expected, f"{codec} at {address} has {len(found)} records, expected {len(expected)}"
    for address in NODES:
        for codec in CODECS:
            eventually(lambda address=address, codec=codec: attempt(address, codec))


def start(ottla, apache):
    NODES[ottla].start(OTTLA, "server", "--override", f"ottla.metrics.listeners=127.0.0.1:{PORTS[4]}")
    NODES[apache].start_kafka()
    for address in NODES:
        eventually(lambda address=address: run([OTTLA, "topic", "list", "--bootstrap-server", address]))


def same_input_compacts_to_the_same_records_in_every_codec():
    for node in NODES.values():
        run([OTTLA, "storage", "format", "--standalone", "-t", CLUSTER_ID, "-c", node.properties])
    start(ottla=FIRST, apache=SECOND)
    for address in NODES:
        create(address, CODECS, config=COMPACTED)
    append_input(2000)
    expect_compacted(has_tombstones=True)


def kafka_writes_transactions():
    create(SECOND, ["transactions"], config={"segment.ms": "1"})
    producer = Producer(client(SECOND, transactional_id="writer"))
    producer.init_transactions(60)
    for number in range(12):
        producer.begin_transaction()
        producer.produce("transactions", key=str(number % 4), value=str(number))
        producer.flush(60)
        (producer.commit_transaction if number < 7 else producer.abort_transaction)(60)
    time.sleep(0.5)
    write(SECOND, "transactions", [{"key": "end", "value": "end"}])


def dump_log(node):
    for topic in [*CODECS, "transactions"]:
        files = [path for path in (node.properties.parent / f"data/{topic}-0").glob("0*") if path.suffix in (".log", ".index", ".timeindex", ".txnindex")]
        yield from files


def expect_no_fault(node):
    dumped = kafka("dump-log", "--deep-iteration", "--files", ",".join(map(str, dump_log(node))), status=None)
    expect("deleteHorizonMs: OptionalLong\\[", dumped)
    fault = re.search(r"(?i)isvalid: false|mismatch|out of order|not indexed|invalid bytes|exception", dumped)
    assert not fault, dumped[max(fault.start() - 300, 0):][:900]


def kafka_dump_log_finds_no_fault():
    for node in NODES.values():
        node.stop()
    expect_no_fault(NODES[FIRST])


def each_continues_on_the_directory_that_the_other_compacted():
    start(ottla=SECOND, apache=FIRST)
    expect_compacted(has_tombstones=True)
    for address in NODES:
        for codec in CODECS:
            configure(address, "topic", codec, {"delete.retention.ms": 0})
    # Every key is written again, so no horizon of the first round remains.
    append_input(6000)

    def attempt(address, codec):
        assert fold(read(address, codec)) == fold(INPUT)
    for codec in CODECS:
        eventually(lambda codec=codec: attempt(FIRST, codec))
        eventually(lambda codec=codec: attempt(SECOND, codec))
        eventually(lambda codec=codec: expect("^True$", str(len(read(SECOND, codec)) <= len(fold(INPUT)) + 1)))


def aborted_records_of_kafkas_transactions_are_removed():
    configure(SECOND, "topic", "transactions", COMPACTED)

    def attempt():
        values = [value for _, _, value, *_ in read(SECOND, "transactions", isolation="read_uncommitted")]
        assert values == [b"3", b"4", b"5", b"6", b"end"], values
    eventually(attempt)
    assert len(read(SECOND, "transactions")) == 5
    NODES[FIRST].stop()
    expect_no_fault(NODES[SECOND])


def damaged_partition_is_reported_and_the_others_go_on():
    create(SECOND, ["damaged", "sound"], config={"segment.ms": "1000"})
    for topic in ["damaged", "sound"]:
        for timestamp in [START, START + 1, START + 5000]:
            write(SECOND, topic, [{"key": "key", "value": "value", "timestamp": timestamp}])
    segment = NODES[SECOND].properties.parent / "data/damaged-0/00000000000000000000.log"
    damaged = segment.read_bytes()[:-3] + b"XX\0"
    with segment.open("r+b") as file:
        file.write(damaged)
    NODES[SECOND].stop()
    NODES[SECOND].start(OTTLA, "server", "--override", f"ottla.metrics.listeners=127.0.0.1:{PORTS[4]}")
    for topic in ["damaged", "sound"]:
        configure(SECOND, "topic", topic, COMPACTED)
    eventually(lambda: expect(r"^\[1, 2\]$", str([record[0] for record in read(SECOND, "sound")])))
    eventually(lambda: expect("failed to compact the log: the batch at offset 1 .*damaged-0", NODES[SECOND].log()))
    with urllib.request.urlopen(f"http://127.0.0.1:{PORTS[4]}/metrics") as response:
        expect("ottla_log_cleaner_uncleanable_partitions 1", response.read().decode())
    assert segment.read_bytes() == damaged


def run_streams(state, sums, keys):
    settings = {
        "bootstrap.servers": SECOND, "application.id": "sums", "state.dir": FOLDER / state, "statestore.cache.max.bytes": 0,
        "commit.interval.ms": 100, "session.timeout.ms": 3000, "heartbeat.interval.ms": 500, "topic.max.compaction.lag.ms": 300,
        "topic.delete.retention.ms": 100, "topic.min.cleanable.dirty.ratio": 0}
    application = start_java("streams", "Sums.java", FOLDER / "streams.log", "numbers", "sums", *(f"{key}={value}" for key, value in settings.items()))
    try:
        draw, records = random.Random(state), []
        for key in keys:
            value = "delete" if len(keys) > 100 and draw.random() < 0.1 else str(draw.randrange(1, 100))
            sums[key] = None if value == "delete" else (sums.get(key) or 0) + int(value)
            records.append({"key": key, "value": value})
        write(SECOND, "numbers", records)

        def attempt():
            assert fold(read(SECOND, "sums", 2)) == {key: str(total).encode() for key, total in sums.items() if total is not None}
        eventually(attempt, 120)
    finally:
        application.terminate()
        application.wait(60)


def kafka_streams_restores_exact_state_from_its_compacted_changelog():
    create(SECOND, ["numbers", "sums"], partitions=2)
    sums, keys = {}, [f"key{number}".encode() for number in range(100)]
    run_streams("first-state", sums, keys * 30)
    live = sum(total is not None for total in sums.values())
    assert live < len(keys)
    eventually(lambda: expect(f"^{live}$", str(len(read(SECOND, "sums-sums-changelog", 2)))))
    run_streams("empty-state", sums, keys)


shutil.rmtree(FOLDER, ignore_errors=True)
NODES = {FIRST: Node(FOLDER / "first", single_node(PORTS[0], PORTS[2])), SECOND: Node(FOLDER / "second", single_node(PORTS[1], PORTS[3]))}
try:
    failed = play([
        same_input_compacts_to_the_same_records_in_every_codec, kafka_writes_transactions, kafka_dump_log_finds_no_fault,
        each_continues_on_the_directory_that_the_other_compacted, aborted_records_of_kafkas_transactions_are_removed,
        damaged_partition_is_reported_and_the_others_go_on, kafka_streams_restores_exact_state_from_its_compacted_changelog])
finally:
    for node in NODES.values():
        node.kill()
sys.exit(failed)
