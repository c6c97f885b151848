"""Java share consumers reject records while brokers are killed. Every such record must get a dead letter like Kafka's.

usage: dead_letters.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import itertools
import json
import pathlib
import shutil
import sys
import time

from members import Member, deliveries, fast_groups
from records import configure, create, read, wait_for_brokers, write
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import expect, kafka, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
PORTS = free_ports(6, 20900)
ADDRESS = ",".join(f"127.0.0.1:{port}" for port in PORTS[:3])
SERVER = ["--bootstrap-server", ADDRESS]
GROUP, TOPIC, LETTERS, PARTITIONS = "workers", "jobs", "dlq.jobs", 6
REJECTED, EXHAUSTED = "Offset rejected by client.", "Offset delivery count exceeded the threshold."
NUMBERS = itertools.count()
MEMBERS = []
SENT = []


def node(index):
    return Node(FOLDER / f"node{index + 1}", fast_groups(6000) | {
        "process.roles": "broker,controller", "node.id": index + 1, "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://127.0.0.1:{PORTS[index]},CONTROLLER://127.0.0.1:{PORTS[index + 3]}",
        "controller.quorum.voters": ",".join(f"{at + 1}@127.0.0.1:{PORTS[at + 3]}" for at in range(3)),
        "default.replication.factor": 3, "min.insync.replicas": 2, "num.partitions": 2, "offsets.topic.num.partitions": 2,
        "share.coordinator.state.topic.replication.factor": 3, "share.coordinator.state.topic.min.isr": 2,
        "broker.session.timeout.ms": 4000, "broker.heartbeat.interval.ms": 500, "log.cleaner.dedupe.buffer.size": 4 << 20,
        "errors.deadletterqueue.auto.create.topics.enable": "true"})


def send(prefixes, count):
    values = [f"{prefix}{next(NUMBERS)}" for _ in range(count) for prefix in prefixes]
    records = [
        {"key": f"key-{value}", "value": value, "partition": index // len(prefixes) % PARTITIONS, "headers": [("trace", value)]}
        for index, value in enumerate(values)]
    write(ADDRESS, TOPIC, records, compression_type="zstd")
    SENT.extend(values)
    return values


def letters():
    """The key and Kafka's headers of each dead letter, by its value."""
    found = {}
    for _, key, value, _, headers in read(ADDRESS, LETTERS, 2):
        found[value.decode()] = (key.decode(), [(name, text.decode()) for name, text in headers if name != "ottla.topic.id"])
    return found


def all_letters_arrive():
    def attempt():
        found = letters()
        missing = [value for value in SENT if not value.startswith("accept") and value not in found]
        assert not missing, f"{len(missing)} of {len(SENT)} records have no dead letter: {missing[:10]}"
        return found
    return eventually(attempt, 120)


def check_format(values):
    found = all_letters_arrive()
    offsets = {value.decode(): offset for offset, _, value, *_ in read(ADDRESS, TOPIC, PARTITIONS)}
    for index, value in enumerate(values):
        count, cause = ("1", REJECTED) if value.startswith("reject") else ("5", EXHAUSTED)
        fields = {"topic": TOPIC, "partition": index // 2 % PARTITIONS, "offset": offsets[value], "group": GROUP, "delivery.count": count, "message": cause}
        assert found[value] == (f"key-{value}", [(f"__dlq.errors.{name}", str(text)) for name, text in fields.items()]), found[value]


def kafka_and_ottla_write_the_same_dead_letters():
    for it in NODES:
        kafka("storage", "format", "-t", CLUSTER_ID, "-c", it.properties)
    NODES[0].start_kafka()
    for it in NODES[1:]:
        it.start(OTTLA, "server")
    wait_for_brokers(ADDRESS, 3)
    create(ADDRESS, [TOPIC], PARTITIONS)
    configure(ADDRESS, "group", GROUP, {
        "share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": LETTERS, "errors.deadletterqueue.copy.record.enable": "true"})
    MEMBERS.extend(Member("java", ["share", ADDRESS, GROUP, TOPIC], FOLDER / "java.log") for _ in range(2))
    check_format(send(("reject", "poison"), PARTITIONS))
    NODES[0].stop()
    NODES[0].start(OTTLA, "server")
    wait_for_brokers(ADDRESS, 3)


def every_rejected_record_gets_a_dead_letter_while_brokers_are_killed():
    for victim in NODES * 2:
        for round_number in range(4):
            send(("accept", "reject", "reject"), 30)
            if round_number == 1:
                time.sleep(0.02)
                victim.kill()
        victim.start(OTTLA, "server")
        eventually(lambda: run([OTTLA, "cluster", *SERVER, "health"]), 90)
    found = all_letters_arrive()
    assert all(key == f"key-{value}" for value, (key, _) in found.items())
    accepted = [value for value, (_, headers) in found.items() if value.startswith("accept") and headers[-1][1] != EXHAUSTED]
    assert not accepted, accepted


def command_lists_dead_letters_and_sends_one_again():
    listed = json.loads(run([OTTLA, "group", *SERVER, "dead-letters", GROUP, "--json"]))
    assert len({(it["partition"], it["offset"]) for it in listed}) == len(letters()), len(listed)
    # Some are Kafka's, which have no topic id.
    oldest = [it["letter"] for it in listed[: 4 * PARTITIONS]]
    expect("cannot be verified", run([OTTLA, "group", *SERVER, "resend", GROUP, *oldest, "--yes"], status=1))
    chosen = next(it for it in reversed(listed) if it["cause"] == REJECTED)
    expect("nothing was changed", run([OTTLA, "group", *SERVER, "resend", GROUP, chosen["letter"]], stdin=b"", status=1))
    expect(f"sent {chosen['letter']} to {TOPIC}-{chosen['partition']}", run([OTTLA, "group", *SERVER, "resend", GROUP, chosen["letter"], "--yes"]))
    records = [(key, value, headers) for _, key, value, _, headers in read(ADDRESS, TOPIC, PARTITIONS)]
    repeated = [it for it in records if records.count(it) > 1]
    assert len(repeated) == 2 and len(records) == len(SENT) + 1, repeated

    def is_delivered_again():
        assert deliveries(MEMBERS)[repeated[0][1].decode()].count(1) >= 2
    eventually(is_delivered_again)


shutil.rmtree(FOLDER, ignore_errors=True)
NODES = [node(index) for index in range(3)]
try:
    failed = play([
        kafka_and_ottla_write_the_same_dead_letters, every_rejected_record_gets_a_dead_letter_while_brokers_are_killed,
        command_lists_dead_letters_and_sends_one_again])
finally:
    for process in [*MEMBERS, *NODES]:
        process.kill()
sys.exit(failed)
