"""Three nodes tier a topic to an S3 server. One is killed and another replaced, and two clients read everything.

usage: tiered.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import pathlib
import random
import re
import shutil
import signal
import sys
import urllib.request
from collections.abc import Iterator

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from records import client, create, read, single_node, wait_for_brokers, write
from s3_server import S3Server
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import expect, kafka, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
IDS, PORTS = (1, 2, 3), free_ports(13, 22100)
BROKERS, CONTROLLERS, METRICS = ({node: f"127.0.0.1:{PORTS[first + node - 1]}" for node in IDS} for first in (0, 3, 6))
ADDRESS = ",".join(BROKERS.values())
LOCAL_BYTES, PARTITIONS = 2 << 20, 2
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": str(LOCAL_BYTES), "segment.bytes": str(1 << 20), "file.delete.delay.ms": "0"}
STORE = {"remote.log.storage.system.enable": "true", "remote.log.manager.task.interval.ms": 200, "log.retention.check.interval.ms": 200}
NODES: dict[int, Node] = {}
# The values that each isolation level must return.
WRITTEN: dict[str, list[bytes]] = {"read_committed": [], "read_uncommitted": []}


def start(node: int) -> None:
    NODES[node].start(*S3.environment(), OTTLA, "server")


def metric(address: str, series: str) -> float:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as response:
        found = re.search(f"(?m)^{re.escape(series)} (.*)$", response.read().decode())
    assert found, series
    return float(found[1])


def offsets(topic: str, time: str) -> list[int]:
    lines = kafka("get-offsets", "--bootstrap-server", ADDRESS, "--topic", topic, "--time", time).split()
    return [int(line.rsplit(":", 1)[1]) for line in lines]


def local_bytes(node: int, partition: int) -> int:
    return sum(file.stat().st_size for file in (FOLDER / f"node-{node}/data/events-{partition}").glob("*.log"))


def values(count: int) -> Iterator[bytes]:
    for _ in range(count):
        number = len(WRITTEN["read_uncommitted"])
        WRITTEN["read_uncommitted"].append(b"%06d" % number + random.Random(number).randbytes(2000).hex().encode())
        yield WRITTEN["read_uncommitted"][-1]


def write_transactions(count: int) -> None:
    """Each has 800 kB for each partition, so it spans segments. Every third is aborted."""
    producer = Producer(client(ADDRESS, transactional_id="writer", batch_size=100_000))
    producer.init_transactions(90)
    for number in range(count):
        producer.begin_transaction()
        sent = []
        for index, value in enumerate(values(400)):
            producer.produce("events", value, partition=index % PARTITIONS)
            sent.append(value)
        assert producer.flush(90) == 0
        if number % 3 == 1:
            producer.abort_transaction(90)
        else:
            producer.commit_transaction(90)
            WRITTEN["read_committed"] += sent


def expect_only_local_tails(nodes: tuple[int, ...]) -> None:
    sizes = [local_bytes(node, partition) for node in nodes for partition in range(PARTITIONS)]
    assert all(0 < size <= LOCAL_BYTES + (1 << 20) for size in sizes), sizes


def three_nodes_take_ten_times_their_local_retention() -> None:
    S3.create_bucket("tier")
    for node in IDS:
        NODES[node] = Node(FOLDER / f"node-{node}", STORE | {
            "process.roles": "broker,controller", "node.id": node, "controller.listener.names": "CONTROLLER", "ottla.cluster.id": CLUSTER_ID,
            "listeners": f"PLAINTEXT://{BROKERS[node]},CONTROLLER://{CONTROLLERS[node]}", "ottla.metrics.listeners": METRICS[node],
            "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in CONTROLLERS.items()),
            "min.insync.replicas": 2, "offsets.topic.num.partitions": 2, "transaction.state.log.num.partitions": 2, "group.initial.rebalance.delay.ms": 0,
            "ottla.remote.storage.url": "s3://tier/prefix"})
        start(node)
    wait_for_brokers(ADDRESS, 3)
    create(ADDRESS, ["events"], PARTITIONS, TIERED, replicas=3)
    write_transactions(30)
    eventually(lambda: expect_only_local_tails(IDS))
    assert sum(S3.objects("tier/prefix").values()) > 10 * LOCAL_BYTES * PARTITIONS


def empty_node_copies_only_the_local_tail() -> None:
    def expect_full_isr() -> None:
        partitions = AdminClient(client(ADDRESS)).list_topics(timeout=30).topics["events"].partitions.values()
        assert [len(partition.isrs) for partition in partitions] == [3] * PARTITIONS
    NODES[3].kill()
    write_transactions(4)
    shutil.rmtree(FOLDER / "node-3/data")
    start(3)
    eventually(expect_full_isr, 120)
    eventually(lambda: expect_only_local_tails(IDS))
    assert not list((FOLDER / "node-3/data").glob("events-*/00000000000000000000.log"))


def replaced_node_leads_after_another_is_killed() -> None:
    plan = FOLDER / "plan.json"
    plan.write_text('{"version": 1, "partitions": [{"topic": "events", "partition": 0, "replicas": [1, 3, 2]}, {"topic": "events", "partition": 1, "replicas": [3, 2, 1]}]}')
    kafka("reassign-partitions", "--bootstrap-server", ADDRESS, "--reassignment-json-file", plan, "--execute")
    kafka("leader-election", "--bootstrap-server", ADDRESS, "--election-type", "preferred", "--all-topic-partitions")
    NODES[1].kill()
    wait_for_brokers(BROKERS[2], 2)
    write_transactions(4)
    partitions = AdminClient(client(BROKERS[2])).list_topics(timeout=30).topics["events"].partitions.values()
    assert [partition.leader for partition in partitions] == [3, 3]


def librdkafka_reads_every_record_from_offset_0() -> None:
    for isolation, expected in WRITTEN.items():
        assert sorted(record[2] for record in read(ADDRESS, "events", PARTITIONS, isolation)) == expected, isolation
    assert metric(METRICS[3], 'ottla_remote_transferred_bytes_total{operation="fetch"}') > 10 * LOCAL_BYTES * PARTITIONS


def java_reads_every_record_from_offset_0() -> None:
    for isolation, expected in WRITTEN.items():
        lines = kafka("console-consumer", "--bootstrap-server", ADDRESS, "--topic", "events", "--from-beginning", "--isolation-level", isolation,
                      "--max-messages", len(expected), "--timeout-ms", 60_000)
        assert sorted(line.encode() for line in lines.split()) == expected, isolation


def kafkas_tool_gets_the_special_offsets() -> None:
    assert offsets("events", "earliest") == offsets("events", "1") == [0, 0]
    names = ["earliest-local", "latest-tiered", "earliest-pending-upload", "latest"]
    for local, tiered, pending, end in zip(*(offsets("events", name) for name in names), strict=True):
        assert 0 < local <= tiered + 1 == pending < end


def large_segment_is_uploaded_in_parts() -> None:
    create(ADDRESS, ["large"], 1, TIERED | {"segment.bytes": str(20 << 20), "local.retention.bytes": "1"}, replicas=2)
    written = [random.Random(number).randbytes(100_000) for number in range(230)]
    write(ADDRESS, "large", [{"value": value} for value in written])
    eventually(lambda: expect("True", str(offsets("large", "earliest-local")[0] > 200)))
    assert [record[2] for record in read(ADDRESS, "large")] == written


def stalled_store_delays_no_producer_and_loses_nothing() -> None:
    S3.process.send_signal(signal.SIGSTOP)
    try:
        write_transactions(8)
        assert local_bytes(3, 0) > 3 * LOCAL_BYTES / 2
        assert metric(METRICS[3], "ottla_remote_copy_lag_bytes") > LOCAL_BYTES
    finally:
        S3.process.send_signal(signal.SIGCONT)
    eventually(lambda: expect_only_local_tails((2, 3)), 120)
    assert sorted(record[2] for record in read(ADDRESS, "events", PARTITIONS)) == WRITTEN["read_committed"]


def objects_of_deleted_topics_are_deleted() -> None:
    kafka("topics", "--bootstrap-server", ADDRESS, "--delete", "--topic", "events|large")
    eventually(lambda: expect(r"^\{\}$", str(S3.objects(f"tier/prefix/{CLUSTER_ID}/logs"))), 120)


def wrong_secret_and_missing_bucket_are_reported_and_keep_local_data() -> None:
    address, metrics = f"127.0.0.1:{PORTS[9]}", f"127.0.0.1:{PORTS[11]}"
    for number, (bucket, secret, message) in enumerate([("tier", "wrong", "access is denied"), ("late", "dummy-secret", "NoSuchBucket")], 4):
        node = NODES[number] = Node(FOLDER / f"node-{number}", single_node(PORTS[9], PORTS[10]) | STORE | {
            "ottla.remote.storage.url": f"s3://{bucket}/single", "ottla.metrics.listeners": metrics})
        run([OTTLA, "storage", "format", "--standalone", "-t", CLUSTER_ID, "-c", node.properties])
        node.start(*S3.environment(secret), OTTLA, "server")
        wait_for_brokers(address, 1)
        create(address, ["events"], 1, TIERED)
        write(address, "events", [{"value": b"x" * 100_000}] * 60)
        eventually(lambda node=node, message=message: expect(f"tiered storage has failed.*{message}", node.log()))
        assert metric(metrics, 'ottla_remote_errors_total{operation="load"}') > 0
        assert len(read(address, "events")) == 60
        assert local_bytes(number, 0) > 6_000_000
        node.stop()


def consume_reads_local_records_without_the_store() -> None:
    address, node = f"127.0.0.1:{PORTS[9]}", NODES[4]
    node.start(*S3.environment(), OTTLA, "server")
    eventually(lambda: expect("True", str(local_bytes(4, 0) < 4_000_000)), 120)
    consume = [OTTLA, "consume", "events", "-b", address, "-f", "%o,"]
    assert run([*consume, "--last", "70"]) == "".join(f"{offset}," for offset in range(60))
    node.stop()
    node.start(*S3.environment("wrong"), OTTLA, "server")
    wait_for_brokers(address, 1)
    for start_at in (["-o", "58", "-e"], ["--offset=-2", "-e"], ["--last", "2"]):
        assert run([*consume, *start_at]) == "58,59,"
    node.stop()


shutil.rmtree(FOLDER, ignore_errors=True)
S3 = S3Server(FOLDER / "s3", 22200)
try:
    failed = play([
        three_nodes_take_ten_times_their_local_retention, empty_node_copies_only_the_local_tail, replaced_node_leads_after_another_is_killed,
        librdkafka_reads_every_record_from_offset_0, java_reads_every_record_from_offset_0, kafkas_tool_gets_the_special_offsets,
        large_segment_is_uploaded_in_parts, stalled_store_delays_no_producer_and_loses_nothing, objects_of_deleted_topics_are_deleted,
        wrong_secret_and_missing_bucket_are_reported_and_keep_local_data, consume_reads_local_records_without_the_store])
finally:
    for running in [*NODES.values(), S3]:
        running.kill()
sys.exit(failed)
