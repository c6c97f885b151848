"""Runs exactly-once applications and kills them inside transactions, first in a cluster mixed with Apache Kafka.

usage: transactions.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import contextlib
import itertools
import json
import pathlib
import shutil
import signal
import subprocess
import sys
import time

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from records import (
    COPIERS,
    client,
    create,
    fold,
    read,
    single_node,
    start_java,
    wait_for_brokers,
    write,
)
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import expect, kafka, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
PORTS = free_ports(3, 20400)
ADDRESS = ",".join(f"127.0.0.1:{port}" for port in PORTS[:2])
SERVER = ["--bootstrap-server", ADDRESS]
NAMES = (f"topic{number}" for number in itertools.count())
# Each broker coordinates one id of each pair, because consecutive ids hash to consecutive partitions.
OPEN, PREPARED = ("open0", "open1"), ("prepared0", "prepared1")


def values(topic, partitions=2, isolation="read_committed"):
    return [record[2] for record in read(ADDRESS, topic, partitions, isolation)]


def has_open_transaction(topic):
    with contextlib.ExitStack() as stack:
        ends = []
        for isolation in ("read_committed", "read_uncommitted"):
            consumer = stack.enter_context(contextlib.closing(Consumer(client(ADDRESS, group_id="probe", isolation_level=isolation))))
            ends.append([consumer.get_watermark_offsets(TopicPartition(topic, partition), 10)[1] for partition in range(2)])
        return ends[0] != ends[1]


def kill_inside_a_transaction(process, topic, feed):
    """Waits for a further commit first. `feed` gives the process more input."""
    committed = len(values(topic))

    def attempt():
        assert process.poll() is None, f"the application exited: see {FOLDER}"
        feed()
        time.sleep(0.05)
        process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(0.2)
            assert has_open_transaction(topic) and len(values(topic)) > committed, "no transaction is open"
            process.kill()
        finally:
            process.send_signal(signal.SIGCONT)
    try:
        eventually(attempt, 120)
    finally:
        process.kill()
        process.wait()


def copy(name, transactional_id, kills, meanwhile=lambda: None):
    source, target, sent = next(NAMES), next(NAMES), []
    create(ADDRESS, [source, target], partitions=2)

    def feed():
        new = [b"%06d" % number for number in range(len(sent), len(sent) + 600)]
        write(ADDRESS, source, [{"value": value, "partition": int(value) % 2} for value in new])
        sent.extend(new)

    def start():
        with (FOLDER / f"{name}.log").open("ab") as log:
            return subprocess.Popen([*COPIERS[name], ADDRESS, source, target, transactional_id], stdout=log, stderr=log)

    def is_copied():
        found = sorted(values(target), key=lambda value: int(value) % 2)
        assert found == sent[::2] + sent[1::2], f"{len(found)} records, expected {len(sent)}"
    for _ in range(kills):
        kill_inside_a_transaction(start(), target, feed)
    copier = start()
    try:
        for action in (meanwhile, lambda: None):
            feed()
            eventually(is_copied)
            action()
        assert copier.poll() is None, f"{name} exited"
    finally:
        copier.kill()
    assert len(values(target, isolation="read_uncommitted")) > len(sent), "nothing was aborted"


def begin(transactional_id, topic, value, **settings):
    producer = Producer(client(ADDRESS, transactional_id=transactional_id, **settings))
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, value, partition=0)
    assert producer.flush(60) == 0
    return producer


def failure(call):
    try:
        call()
    except KafkaException as error:
        return error.args[0]
    raise AssertionError("the call succeeded")


def describe(transactional_id):
    return json.loads(run([OTTLA, "txn", *SERVER, "describe", transactional_id, "--json"]))


def coordinators_and_partitions_of_a_mixed_cluster_work_together():
    for node in (FIRST, SECOND):
        kafka("storage", "format", "-t", CLUSTER_ID, "-c", node.properties, *(["--standalone"] if node is FIRST else []))
    FIRST.start_kafka()
    SECOND.start(OTTLA, "server")
    wait_for_brokers(ADDRESS, 2)
    for name, number in itertools.product(("librdkafka", "franz-go"), (0, 1)):
        copy(name, f"mixed-{name}{number}", kills=1)
    expect(r"(?s)(?=.*mixed-franz-go\d\s+1\s)(?=.*mixed-franz-go\d\s+2\s)", kafka("transactions", *SERVER, "list"))


def ottla_ends_the_transactions_that_kafka_left_open_or_prepared():
    admin = AdminClient(client(ADDRESS))
    for created in admin.create_topics([NewTopic(it, 1, replica_assignment=[[node]]) for it, node in (("open", 1), ("prepared", 2))]).values():
        created.result(60)
    consumer = Consumer(client(ADDRESS, group_id="abandoned"))
    consumer.commit(offsets=[TopicPartition("open", 0, 1)], asynchronous=False)
    abandoned = [begin(it, "open", b"aborted", transaction_timeout_ms=25_000) for it in OPEN]
    for producer in abandoned:
        producer.send_offsets_to_transaction([TopicPartition("open", 0, 2)], consumer.consumer_group_metadata(), 60)
    producers = {it: begin(it, "prepared", b"committed") for it in PREPARED}
    (on_kafka,) = (it["transactionalId"] for it in json.loads(run([OTTLA, "txn", *SERVER, "list", "--json"]))
                   if it["transactionalId"] in PREPARED and it["coordinator"] == 1)
    producers.pop(*set(PREPARED) - {on_kafka}).abort_transaction(60)
    # Without the partition's leader, Kafka cannot write the marker.
    SECOND.kill()
    producers[on_kafka].commit_transaction(60)
    assert describe(on_kafka)["state"] == "PrepareCommit"
    FIRST.kill()
    for node in (FIRST, SECOND):
        node.start(OTTLA, "server")
    wait_for_brokers(ADDRESS, 2)
    write(ADDRESS, "open", [{"value": "after"}])
    eventually(lambda: expect(r"^\[b'committed'\] \[b'after'\]$", f"{values('prepared', 1)} {values('open', 1)}"))
    assert consumer.committed([TopicPartition("open", 0)], 60)[0].offset == 1
    consumer.close()


def librdkafka_copies_exactly_once():
    copy("librdkafka", "librdkafka", kills=3)


def franz_go_copies_exactly_once():
    copy("franz-go", "franz-go", kills=3)


def java_copies_exactly_once_across_an_upgrade_of_transaction_version():
    def set_level(action, level):
        kafka("features", *SERVER, action, "--feature", f"transaction.version={level}")
    set_level("downgrade", 0)
    copy("java", "java", kills=1, meanwhile=lambda: set_level("upgrade", 2))
    before = describe("java")["producerEpoch"]
    copy("java", "java", kills=1)
    assert describe("java")["producerEpoch"] > before + 10, "each transaction of version 2 has its own epoch"


def kafka_streams_sums_exactly_once():
    create(ADDRESS, ["numbers", "sums"], partitions=2)
    sums = {}

    def feed():
        records = [{"key": b"key%d" % (number % 20), "value": str(number)} for number in range(2000)]
        write(ADDRESS, "numbers", records)
        for record in records:
            sums[record["key"]] = sums.get(record["key"], 0) + int(record["value"])

    def start():
        settings = {
            "bootstrap.servers": ADDRESS, "application.id": "sums", "state.dir": FOLDER / "state", "processing.guarantee": "exactly_once_v2",
            "statestore.cache.max.bytes": 0, "commit.interval.ms": 300, "session.timeout.ms": 6000, "heartbeat.interval.ms": 500}
        return start_java("streams", "Sums.java", FOLDER / "streams.log", "numbers", "sums", *(f"{key}={value}" for key, value in settings.items()))

    def is_exact():
        assert fold(read(ADDRESS, "sums", 2)) == {key: b"%d" % total for key, total in sums.items()}
    for _ in range(2):
        kill_inside_a_transaction(start(), "sums", feed)
    application = start()
    try:
        feed()
        eventually(is_exact, 120)
        assert len(values("sums")) == len(values("numbers"))
    finally:
        application.kill()


def flink_commits_the_transaction_of_the_checkpoint_that_it_resumes():
    create(ADDRESS, ["flink"], partitions=2)
    log, checkpoints = FOLDER / "flink.log", FOLDER / "checkpoints"

    def start(*more):
        return start_java(
            "flink", "Numbers.java", log, ADDRESS, "flink", 4000, "execution.checkpointing.interval=500ms", "restart-strategy.type=none",
            f"execution.checkpointing.dir=file://{checkpoints}", "rest.bind-address=127.0.0.1", *more)
    job = start()
    try:
        eventually(lambda: expect(r"(?s)stalled at .*Completed checkpoint", log.read_text()), 120)
    finally:
        job.kill()
        job.wait()
    assert has_open_transaction("flink") and len(values("flink")) < len(values("flink", isolation="read_uncommitted"))
    latest = max(checkpoints.glob("*/chk-*/_metadata"), key=lambda it: it.stat().st_mtime)
    job = start(f"execution.state-recovery.path=file://{latest.parent}")
    try:
        assert job.wait(180) == 0, f"see {log}"
    finally:
        job.kill()
    assert sorted(map(int, values("flink"))) == list(range(4000))


def tools_list_describe_and_abort_transactions():
    create(ADDRESS, ["tools"], partitions=2)
    producers = [begin(f"tools{number}", "tools", b"aborted") for number in range(3)]
    expect(r"tools0\s+\d+\s+\d+\s+Ongoing", kafka("transactions", *SERVER, "list"))
    expect(r"tools0\s+\d+\s+0\s+Ongoing\s+60000\s.*tools-0", kafka("transactions", *SERVER, "describe", "--transactional-id", "tools0"))
    partition = ["--topic", "tools", "--partition", 0]
    assert len(kafka("transactions", *SERVER, "describe-producers", *partition).splitlines()) == 4
    assert "tools" not in kafka("transactions", *SERVER, "find-hanging", *partition, "--max-transaction-timeout", 0)
    assert describe("tools1")["partitions"] == ["tools-0"]
    kafka("transactions", *SERVER, "forceTerminateTransaction", "--transactionalId", "tools0")
    run([OTTLA, "txn", *SERVER, "abort", "tools1"])
    kafka("transactions", *SERVER, "abort", *partition, "--start-offset", 2)
    for producer in producers[:2]:
        assert failure(lambda producer=producer: producer.commit_transaction(60)).fatal()
    assert not has_open_transaction("tools") and not values("tools")


def timeout_above_the_maximum_is_rejected():
    producer = Producer(client(ADDRESS, transactional_id="slow", transaction_timeout_ms=900_001))
    assert failure(lambda: producer.init_transactions(60)).code() == KafkaError.INVALID_TRANSACTION_TIMEOUT
    expect("slow", run([OTTLA, "txn", *SERVER, "describe", "slow"], status=1))


def kafka_continues_the_transactions_that_ottla_left_open():
    create(ADDRESS, ["back"], partitions=2)
    producers = [begin(f"back{number}", "back", b"committed", transaction_timeout_ms=300_000) for number in range(2)]
    for node in (SECOND, FIRST):
        node.stop()
    for node in (FIRST, SECOND):
        node.start_kafka()
    wait_for_brokers(ADDRESS, 2)
    for producer in producers:
        producer.commit_transaction(60)
    eventually(lambda: expect(r"^\[b'committed', b'committed'\]$", str(values("back"))))
    expect(r"franz-go\s+\d+\s+\d+\s+\w+", kafka("transactions", *SERVER, "list"))


shutil.rmtree(FOLDER, ignore_errors=True)
PROPERTIES = single_node(PORTS[0], PORTS[2]) | {"transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000}
FIRST = Node(FOLDER / "first", PROPERTIES)
SECOND = Node(FOLDER / "second", PROPERTIES | {"process.roles": "broker", "node.id": 2, "listeners": f"PLAINTEXT://127.0.0.1:{PORTS[1]}"})
try:
    failed = play([
        coordinators_and_partitions_of_a_mixed_cluster_work_together, ottla_ends_the_transactions_that_kafka_left_open_or_prepared,
        librdkafka_copies_exactly_once, franz_go_copies_exactly_once, java_copies_exactly_once_across_an_upgrade_of_transaction_version,
        kafka_streams_sums_exactly_once, flink_commits_the_transaction_of_the_checkpoint_that_it_resumes,
        tools_list_describe_and_abort_transactions, timeout_above_the_maximum_is_rejected, kafka_continues_the_transactions_that_ottla_left_open])
finally:
    for node in (FIRST, SECOND):
        node.kill()
sys.exit(failed)
