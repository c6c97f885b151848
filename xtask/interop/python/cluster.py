"""Three nodes of Ottla run by Apache Kafka's own scripts, as docs/operations.md says, while somebody writes.

usage: cluster.py OTTLA_BINARY FOLDER [NAME]. Kafka's storage tool formats the directories, the nodes start on them, and the
scripts do what an operator does. Nothing of it may cost the writer a record. Prints `ok NAME` or `FAILED NAME: why` a check; ends with status 1 if any failed."""

import json
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time

from load import Reader, Writer
from suite import expect, kafka, play, run

OTTLA = pathlib.Path(sys.argv[1]).absolute()
FOLDER = pathlib.Path(sys.argv[2]).absolute()
CLUSTER = "MkU3OEVBNTcwNTJENDM2Qk"
NODES = (1, 2, 3)


def free_ports(count):
    """So many, below those that the system gives to connecting clients."""
    ports = []
    for port in range(22760, 31760):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError("no free ports")


PORTS = dict(zip(NODES, zip(*[iter(free_ports(2 * len(NODES)))] * 2)))
BOOTSTRAP = ",".join(f"127.0.0.1:{clients}" for clients, _ in PORTS.values())
SERVER = ["--bootstrap-server", BOOTSTRAP]


def until(pattern, ask, within=60):
    """Asks until the answer has the pattern."""
    ends_by = time.monotonic() + within
    while True:
        told = ask()
        if re.search(pattern, told):
            return told
        assert time.monotonic() < ends_by, f"{pattern!r} not in {told[:1500]!r}"


class Node:
    def __init__(self, number):
        self.number, self.folder, self.process = number, FOLDER / f"node{number}", None
        clients, controllers = PORTS[number]
        servers = ",".join(f"127.0.0.1:{controllers}" for _, controllers in PORTS.values())
        # The first node has two. The metadata is in `data` everywhere.
        self.log_dirs = [self.folder / name for name in (("data", "more") if number == 1 else ("data",))]
        self.folder.mkdir(parents=True)
        self.properties = self.folder / "server.properties"
        self.properties.write_text(
            f"process.roles=broker,controller\nnode.id={number}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}\n"
            f"advertised.listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}\n"
            f"controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers={servers}\n"
            f"log.dirs={','.join(map(str, self.log_dirs))}\noffsets.topic.replication.factor=3\nmin.insync.replicas=2\n"
            # Who leads is looked at here, however long it takes.
            "auto.leader.rebalance.enable=false\n")

    def start(self):
        log = open(self.folder / "log", "ab")
        self.process = subprocess.Popen([OTTLA, "server", self.properties], stdout=log, stderr=log)

    def end(self, how="terminate"):
        getattr(self.process, how)()
        self.process.wait(60)

    def directory_id(self):
        return re.search(r"directory\.id=(\S+)", (self.folder / "data/meta.properties").read_text())[1]


def written(value):
    file = tempfile.NamedTemporaryFile("w", suffix=".json")
    json.dump(value, file)
    file.flush()
    return file


def reassign(*words, **more):
    return kafka("reassign-partitions", *SERVER, *words, **more)


def elect(kind, *words):
    return kafka("leader-election", *SERVER, "--election-type", kind, *words)


def in_sync_everywhere():
    until(r"\A\s*\Z", lambda: kafka("topics", *SERVER, "--describe", "--under-replicated-partitions"))


def replicas(topic):
    """The replicas of each partition, and its leader."""
    told = kafka("topics", *SERVER, "--describe", "--topic", topic)
    lines = re.findall(r"Partition: (\d+)\s+Leader: (\S+)\s+Replicas: (\S+)", told)
    return {int(partition): (leader, [int(one) for one in held.split(",")]) for partition, leader, held in lines}


def kafkas_storage_tool_formats_what_the_nodes_start_on():
    format = ["format", "-t", CLUSTER, "-c"]
    kafka("storage", *format, NODE[1].properties, "--standalone")
    for number in (2, 3):
        kafka("storage", *format, NODE[number].properties, "--no-initial-controllers")
    for node in NODE.values():
        node.start()
    until(r"(?s)(?=.*id: 1 )(?=.*id: 2 )(?=.*id: 3 )", lambda: kafka("broker-api-versions", *SERVER, status=None))
    for node in NODE.values():
        expect(f"(?s)Found log director(y|ies):.*cluster.id.*{CLUSTER}", kafka("storage", "info", "-c", node.properties, status=None))
    kafka("topics", *SERVER, "--create", "--topic", WRITER.topic, "--partitions", WRITER.partitions, "--replication-factor", 3)
    WRITER.start()
    READER.start()


def a_new_cluster_has_the_features_that_kafkas_tool_gives_it():
    made = []
    for words in (["-r", "3.9", "-f", "group.version=1"], ["-r", "4.1-IV0"]):
        for tool in (lambda *words: kafka("storage", *words), lambda *words: run([OTTLA, "storage", *words])):
            folder = FOLDER / f"features{len(made)}"
            folder.mkdir()
            properties = folder / "server.properties"
            properties.write_text(
                "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:1,CONTROLLER://127.0.0.1:2\n"
                f"controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:2\nlog.dirs={folder / 'data'}\n")
            tool("format", "-t", CLUSTER, "-c", properties, *words)
            made.append(max(folder.rglob("*.checkpoint"), key=lambda file: file.stat().st_size))
    told = kafka("dump-log", "--cluster-metadata-decoder", "--files", ",".join(map(str, made)))
    levels = [re.findall(r'"name":"([^"]+)","featureLevel":(\d+)', file) for file in told.split("Dumping ")[1:]]
    assert len(levels) == len(made) and all(levels), told
    assert levels[0] == levels[1] and levels[2] == levels[3], levels


def controllers_are_added_and_removed():
    quorum = ["metadata-quorum", *SERVER]
    for number in (2, 3):
        told = kafka("metadata-quorum", "--command-config", NODE[number].properties, *SERVER, "add-controller")
        expect(f"Added controller {number}", told)
    until(r"CurrentVoters:.*1.*2.*3", lambda: kafka(*quorum, "describe", "--status"))
    until(r"(?s)\n1\s.*(Leader|Follower).*\n2\s.*\n3\s", lambda: kafka(*quorum, "describe", "--replication"))
    named = ["--controller-id", 3, "--controller-directory-id", NODE[3].directory_id()]
    kafka(*quorum, "remove-controller", *named)
    until(r"CurrentObservers:.*3", lambda: kafka(*quorum, "describe", "--status"))
    expect("(?i)voter", kafka(*quorum, "remove-controller", *named, status=1))
    kafka("metadata-quorum", "--command-config", NODE[3].properties, *SERVER, "add-controller")


def topics_lie_where_they_are_assigned():
    kafka("topics", *SERVER, "--create", "--topic", "assigned", "--replica-assignment", "1:2,2:3,3:1")
    assert {at: held for at, (_, held) in replicas("assigned").items()} == {0: [1, 2], 1: [2, 3], 2: [3, 1]}
    kafka("topics", *SERVER, "--alter", "--topic", "assigned", "--partitions", 4, "--replica-assignment", "1:2,2:3,3:1,2:1")
    assert replicas("assigned")[3][1] == [2, 1]
    expect("(?i)replica", kafka("topics", *SERVER, "--create", "--topic", "nowhere", "--replica-assignment", "1:9", status=1))


def partitions_are_reassigned():
    kafka("topics", *SERVER, "--create", "--topic", "moves", "--replica-assignment", "1:2,1:2")
    wanted = {"version": 1, "partitions": [{"topic": "moves", "partition": at, "replicas": [3, 2]} for at in (0, 1)]}
    with written(wanted) as plan:
        at = ["--reassignment-json-file", plan.name]
        expect("Successfully started partition reassignments", reassign(*at, "--execute"))
        until(r"(?s)moves-0 is completed.*moves-1 is completed", lambda: reassign(*at, "--verify"))
    expect("No partition reassignments found", reassign("--list"))
    assert {tuple(held) for _, held in replicas("moves").values()} == {(3, 2)}


def partitions_move_between_log_directories_while_they_are_written():
    # There is no other replica that could make up for a loss.
    make = ["--create", "--topic", "moved", "--replica-assignment", "1,1", "--config", "min.insync.replicas=1"]
    kafka("topics", *SERVER, *make)
    writer = Writer(BOOTSTRAP, "moved", 2)
    writer.start()
    # They may lie where the first move goes; the second one is of both.
    for directory in reversed(NODE[1].log_dirs):
        wanted = [{"topic": "moved", "partition": at, "replicas": [1], "log_dirs": [str(directory)]} for at in (0, 1)]
        with written({"version": 1, "partitions": wanted}) as plan:
            named = ["--reassignment-json-file", plan.name]
            told = reassign(*named, "--execute", "--replica-alter-log-dirs-throttle", 1_000_000_000)
            for at in (0, 1):
                expect(f"Successfully started moving log directory to {directory} for replica moved-{at} with broker 1", told)
            until(r"(?s)moved-0-1 completed successfully.*moved-1-1 completed successfully", lambda: reassign(*named, "--verify"))
        assert all((directory / f"moved-{at}").is_dir() for at in (0, 1)), f"not all are in {directory}"
    writer.finish()
    writer.check_log()


def a_move_at_a_limited_rate_is_cancelled_and_begun_again():
    kafka("topics", *SERVER, "--create", "--topic", "heavy", "--replica-assignment", "1:2")
    kafka("producer-perf", "--topic", "heavy", "--num-records", 400, "--record-size", 50_000, "--throughput", -1,
          "--producer-props", f"bootstrap.servers={BOOTSTRAP}", "acks=all")
    with written({"version": 1, "topics": [{"topic": "heavy"}]}) as topics:
        told = reassign("--topics-to-move-json-file", topics.name, "--broker-list", "2,3", "--generate")
    now, proposed = (json.loads(line) for line in told.splitlines() if line.startswith("{"))
    assert now["partitions"][0]["replicas"] == [1, 2] and sorted(proposed["partitions"][0]["replicas"]) == [2, 3], told
    limits = lambda: [kafka("configs", *SERVER, "--entity-type", kind, "--entity-name", name, "--describe")
                      for kind, name in (("brokers", 1), ("topics", "heavy"))]
    with written(proposed) as plan:
        at = ["--reassignment-json-file", plan.name]
        expect("Successfully started partition reassignment for heavy-0", reassign(*at, "--execute", "--throttle", 20_000))
        expect(r"heavy-0: replicas: \S+ adding: 3\. removing: 1\.", reassign("--list"))
        expect("heavy-0 is still in progress", reassign(*at, "--verify"))
        for pattern, told in zip((r"leader\.replication\.throttled\.rate=20000", r"follower\.replication\.throttled\.replicas=0:3"), limits()):
            expect(pattern, told)
        expect("Successfully cancelled partition reassignment for: heavy-0", reassign(*at, "--cancel"))
        until(r"Replicas: (1,2|2,1)\s", lambda: kafka("topics", *SERVER, "--describe", "--topic", "heavy"))
        left = "".join(limits())
        assert "throttled" not in left, left
        reassign(*at, "--execute", "--throttle", 1_000_000_000)
        until("(?s)heavy-0 is completed.*Clearing topic-level throttles on topic heavy", lambda: reassign(*at, "--verify"))
    assert replicas("heavy")[0][1] == proposed["partitions"][0]["replicas"]


def preferred_leaders_are_elected():
    kafka("topics", *SERVER, "--create", "--topic", "led", "--replica-assignment", "2:1:3,2:3:1")
    NODE[2].end()
    until("Leader: [13]", lambda: kafka("topics", *SERVER, "--describe", "--topic", "led"))
    NODE[2].start()
    until(r"(?s)(Isr: \S*2\S*.*){2}", lambda: kafka("topics", *SERVER, "--describe", "--topic", "led"))
    named = ["--topic", "led", "--partition", 0]
    expect("Successfully completed leader election", elect("preferred", *named))
    assert replicas("led")[0][0] == "2"
    expect("Valid replica already elected", elect("preferred", *named))
    with written({"partitions": [{"topic": "led", "partition": at} for at in (0, 1)]}) as file:
        told = elect("preferred", "--path-to-json-file", file.name)
    expect(r"\(PREFERRED\) for partitions led-1\n", told)
    expect("already elected for partitions led-0", told)
    assert [leader for leader, _ in replicas("led").values()] == ["2", "2"]
    # None but those in sync can lead.
    in_sync_everywhere()
    elect("preferred", "--all-topic-partitions")

    def led_by_others():
        told = re.findall(r"Leader: (\d+)\s+Replicas: (\d+)", kafka("topics", *SERVER, "--describe"))
        return " ".join(leader for leader, preferred in told if leader != preferred)

    until(r"\A\Z", led_by_others)


def an_unclean_election_gives_up_what_the_dead_leader_alone_has():
    make = ["--create", "--topic", "risked", "--replica-assignment", "1:2", "--config", "min.insync.replicas=1"]
    kafka("topics", *SERVER, *make)
    kafka("console-producer", *SERVER, "--topic", "risked", stdin=b"both have it\n")
    with written({"partitions": [{"topic": "risked", "partition": 0}]}) as file:
        expect("Valid replica already elected for partitions risked-0", elect("unclean", "--path-to-json-file", file.name))
        NODE[2].end()
        kafka("console-producer", *SERVER, "--topic", "risked", stdin=b"one has it\n")
        assert kafka("get-offsets", *SERVER, "--topic", "risked").strip() == "risked:0:2"
        NODE[1].end("kill")
        NODE[2].start()
        until("Leader: none", lambda: kafka("topics", *SERVER, "--describe", "--topic", "risked", status=None))
        expect(r"\(UNCLEAN\) for partitions risked-0", elect("unclean", "--path-to-json-file", file.name))
    assert replicas("risked")[0][0] == "2"
    assert kafka("get-offsets", *SERVER, "--topic", "risked").strip() == "risked:0:1"
    NODE[1].start()
    in_sync_everywhere()


def configs_of_every_broker_change_at_any_of_them():
    for number in NODES:
        kind = ["--entity-type", "brokers", "--entity-name", number]
        kafka("configs", *SERVER, *kind, "--alter", "--add-config", f"log.retention.ms={number}000000")
    for number in NODES:
        told = kafka("configs", *SERVER, "--entity-type", "brokers", "--entity-name", number, "--describe")
        expect(f"log.retention.ms={number}000000", told)
        kafka("configs", *SERVER, "--entity-type", "brokers", "--entity-name", number, "--alter", "--delete-config", "log.retention.ms")


def features_log_dirs_and_the_cluster_are_described():
    expect(r"metadata\.version", kafka("features", *SERVER, "describe"))
    told = kafka("log-dirs", *SERVER, "--describe", "--topic-list", "assigned")
    brokers = json.loads(next(line for line in told.splitlines() if line.startswith("{")))["brokers"]
    assert sorted(broker["broker"] for broker in brokers) == list(NODES), brokers
    expect(f"Cluster ID: {CLUSTER}", kafka("cluster", "cluster-id", *SERVER))
    expect(r"(?s)\n1 .*\n2 .*\n3 ", kafka("cluster", "list-endpoints", *SERVER))


def controllers_answer_the_scripts_themselves():
    controllers = ["--bootstrap-controller", ",".join(f"127.0.0.1:{controllers}" for _, controllers in PORTS.values())]
    expect(r"LeaderId:\s+[123]", kafka("metadata-quorum", *controllers, "describe", "--status"))
    expect(r"metadata\.version", kafka("features", *controllers, "describe"))
    expect(f"Cluster ID: {CLUSTER}", kafka("cluster", "cluster-id", *controllers))
    expect(r"(?s)\n1 .*controller.*\n2 .*\n3 ", kafka("cluster", "list-endpoints", *controllers))
    brokers = ["--entity-type", "brokers", "--entity-name", 1]
    kafka("configs", *controllers, *brokers, "--alter", "--add-config", "log.retention.ms=4000000")
    expect("log.retention.ms=4000000", kafka("configs", *controllers, *brokers, "--describe"))
    kafka("configs", *controllers, *brokers, "--alter", "--delete-config", "log.retention.ms")
    expect("No partition reassignments found", kafka("reassign-partitions", *controllers, "--list"))


def features_go_down_and_up_again():
    features, elr = ["features", *SERVER], "eligible.leader.replicas.version"
    level = lambda: int(re.search(rf"Feature: {elr}\s.*FinalizedVersionLevel: (\d+)", kafka(*features, "describe"))[1])
    expect(f"{elr} can be downgraded to 0", kafka(*features, "downgrade", "--dry-run", "--feature", f"{elr}=0"))
    assert level() == 1, "a dry run has changed it"
    expect(f"{elr} was downgraded to 0", kafka(*features, "downgrade", "--feature", f"{elr}=0"))
    expect(f"{elr} can be upgraded to 1", kafka(*features, "upgrade", "--dry-run", "--feature", f"{elr}=1"))
    assert level() == 0, "it is still there, or a dry run has changed it"
    expect(f"{elr} was upgraded to 1", kafka(*features, "upgrade", "--feature", f"{elr}=1"))
    assert level() == 1
    told = kafka(*features, "downgrade", "--dry-run", "--feature", "metadata.version=7", status=1)
    expect("Can not downgrade metadata.version to 7.*might delete metadata", told)


def nodes_are_restarted_one_after_the_other():
    for node in NODE.values():
        node.end()
        node.start()
        in_sync_everywhere()


def a_node_whose_disk_is_replaced_copies_everything_and_votes_again():
    node = NODE[2]
    node.end("kill")
    shutil.rmtree(node.folder / "data")
    # Or it would pass for what it was.
    until("Topic: steady", lambda: kafka("topics", *SERVER, "--describe", "--under-replicated-partitions"))
    kafka("storage", "format", "-t", CLUSTER, "-c", node.properties, "--no-initial-controllers")
    node.start()
    in_sync_everywhere()
    told = kafka("metadata-quorum", *SERVER, "describe", "--status")
    former = re.search(r'CurrentVoters:.*"id": 2, "directoryId": "([^"]+)"', told)[1]
    assert former != node.directory_id()
    kafka("metadata-quorum", *SERVER, "remove-controller", "--controller-id", 2, "--controller-directory-id", former)
    expect("Added controller 2", kafka("metadata-quorum", "--command-config", node.properties, *SERVER, "add-controller"))


def a_broker_that_is_gone_is_unregistered():
    kafka("metadata-quorum", *SERVER, "remove-controller", "--controller-id", 3, "--controller-directory-id", NODE[3].directory_id())
    NODE[3].end()
    expect("no longer registered", until("no longer registered", lambda: kafka("cluster", "unregister", *SERVER, "--id", 3, status=None)))
    assert " 3 " not in kafka("cluster", "list-endpoints", *SERVER, "--include-fenced-brokers")


def writer_and_group_have_lost_nothing_and_were_refused_nothing():
    WRITER.finish()
    READER.finish()
    WRITER.check_log()


CHECKS = [
    controllers_are_added_and_removed, topics_lie_where_they_are_assigned, partitions_are_reassigned,
    partitions_move_between_log_directories_while_they_are_written,
    a_move_at_a_limited_rate_is_cancelled_and_begun_again, preferred_leaders_are_elected,
    an_unclean_election_gives_up_what_the_dead_leader_alone_has, configs_of_every_broker_change_at_any_of_them,
    features_log_dirs_and_the_cluster_are_described, controllers_answer_the_scripts_themselves, features_go_down_and_up_again,
    a_new_cluster_has_the_features_that_kafkas_tool_gives_it, nodes_are_restarted_one_after_the_other,
    a_node_whose_disk_is_replaced_copies_everything_and_votes_again, a_broker_that_is_gone_is_unregistered,
]

shutil.rmtree(FOLDER, ignore_errors=True)
NODE = {number: Node(number) for number in NODES}
WRITER = Writer(BOOTSTRAP, "steady", 3, pause=0.1)
READER = Reader(WRITER)
only = sys.argv[3] if len(sys.argv) > 3 else ""
try:
    chosen = [check for check in CHECKS if only in check.__name__]
    failed = play([kafkas_storage_tool_formats_what_the_nodes_start_on, *chosen, writer_and_group_have_lost_nothing_and_were_refused_nothing])
finally:
    for node in NODE.values():
        if node.process and node.process.poll() is None:
            node.process.kill()
sys.exit(failed)
