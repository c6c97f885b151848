"""A cluster of Apache Kafka becomes one of Ottla while clients write and read: node by node, each on the files that it has.

usage: takeover.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: why` a check; ends with status 1 if any failed."""

import pathlib
import re
import shutil
import subprocess
import sys
import time

from confluent_kafka.admin import AdminClient

from load import Reader, Writer, within
from secured import free_ports
from suite import KAFKA, expect, kafka, play

OTTLA = pathlib.Path(sys.argv[1]).absolute()
FOLDER = pathlib.Path(sys.argv[2]).absolute()
CLUSTER, TOPIC, PARTITIONS = "MkU3OEVBNTcwNTJENDM2Qk", "orders", 6
NODES = (1, 2, 3)
PORTS = dict(zip(NODES, zip(*[iter(free_ports(6, 24100))] * 2)))
BOOTSTRAP = ",".join(f"127.0.0.1:{clients}" for clients, _ in PORTS.values())


class Node:
    def __init__(self, number):
        self.folder = FOLDER / f"node{number}"
        self.folder.mkdir(parents=True)
        self.properties, self.process = self.folder / "server.properties", None
        clients, controllers = PORTS[number]
        voters = ",".join(f"{one}@127.0.0.1:{controllers}" for one, (_, controllers) in PORTS.items())
        self.properties.write_text(
            f"process.roles=broker,controller\nnode.id={number}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}\n"
            f"controller.listener.names=CONTROLLER\ncontroller.quorum.voters={voters}\nlog.dirs={self.folder / 'data'}\n"
            "offsets.topic.replication.factor=3\nmin.insync.replicas=2\noffsets.topic.num.partitions=5\n"
            "group.initial.rebalance.delay.ms=0\n")

    def start(self, *words):
        log = open(self.folder / "log", "ab")
        self.process = subprocess.Popen([*words, self.properties], stdout=log, stderr=log)

    def start_kafka(self):
        self.start("env", "KAFKA_OPTS=-Xmx400m -XX:+UseSerialGC -XX:TieredStopAtLevel=1", KAFKA, "class", "kafka.Kafka")

    def start_ottla(self):
        self.start(OTTLA, "server")

    def end(self, how="terminate"):
        getattr(self.process, how)()
        self.process.wait(90)


def all_in_sync():
    """Whether every broker is there, and holds all that it is to hold."""
    told = AdminClient({"bootstrap.servers": BOOTSTRAP, "log_level": 0}).list_topics(timeout=10)
    assert sorted(told.brokers) == list(NODES) and TOPIC in told.topics, f"{sorted(told.brokers)}, {sorted(told.topics)}"
    lacking = {f"{name}-{at}": partition.isrs for name, topic in told.topics.items() for at, partition in topic.partitions.items()
               if sorted(partition.isrs) != list(NODES)}
    assert not lacking, f"in sync are only {lacking}"


def settled():
    within(all_in_sync)
    # A broker that was away for a moment only may still stand for what it was.
    time.sleep(1)
    within(all_in_sync)


def kafka_runs_and_is_written_to():
    for node in NODE.values():
        kafka("storage", "format", "-t", CLUSTER, "-c", node.properties)
        node.start_kafka()
    make = ["--create", "--if-not-exists", "--topic", TOPIC, "--partitions", PARTITIONS, "--replication-factor", 3]
    within(lambda: kafka("topics", "--bootstrap-server", BOOTSTRAP, *make))
    settled()
    WRITER.start()
    READER.start()
    within(is_moving)


def is_moving():
    """Whether new records are acknowledged and read."""
    written = len(WRITER.acknowledged)
    last = max(WRITER.acknowledged, default=0)
    time.sleep(0.5)
    assert len(WRITER.acknowledged) > written and READER.seen and max(READER.seen) > last, f"{written} written, {len(READER.seen)} read"


def each_node_becomes_ottla_on_its_files():
    for node in NODE.values():
        node.end()
        node.start_ottla()
        settled()
        within(is_moving)


def one_goes_back_and_comes_again_after_a_kill():
    node = NODE[2]
    node.end()
    node.start_kafka()
    settled()
    within(is_moving)
    node.end("kill")
    node.start_ottla()
    settled()
    within(is_moving)


def every_node_goes_back_to_kafka_and_comes_again():
    for start in (Node.start_kafka, Node.start_ottla):
        for node in NODE.values():
            node.end()
            start(node)
            settled()
            within(is_moving)


def the_voters_move_from_the_files_into_the_log_and_come_and_go():
    server = ["--bootstrap-server", BOOTSTRAP]
    expect("kraft.version was upgraded to 1", kafka("features", *server, "upgrade", "--feature", "kraft.version=1"))
    told = kafka("metadata-quorum", *server, "describe", "--status")
    directory = re.search(r'CurrentVoters:.*"id": 3, "directoryId": "([^"]+)"', told)
    assert directory, told
    kafka("metadata-quorum", *server, "remove-controller", "--controller-id", 3, "--controller-directory-id", directory[1])
    NODE[3].end()
    NODE[3].start_ottla()
    settled()
    expect("Added controller 3", kafka("metadata-quorum", "--command-config", NODE[3].properties, *server, "add-controller"))
    within(is_moving)


def every_record_is_there_once_and_in_its_order():
    WRITER.finish()
    READER.finish()
    WRITER.check_log()


CHECKS = [
    kafka_runs_and_is_written_to, each_node_becomes_ottla_on_its_files, one_goes_back_and_comes_again_after_a_kill,
    every_node_goes_back_to_kafka_and_comes_again,
    the_voters_move_from_the_files_into_the_log_and_come_and_go, every_record_is_there_once_and_in_its_order,
]

shutil.rmtree(FOLDER, ignore_errors=True)
NODE = {number: Node(number) for number in NODES}
WRITER = Writer(BOOTSTRAP, TOPIC, PARTITIONS)
READER = Reader(WRITER)
try:
    failed = play(CHECKS)
finally:
    for node in NODE.values():
        if node.process and node.process.poll() is None:
            node.process.kill()
sys.exit(failed)
