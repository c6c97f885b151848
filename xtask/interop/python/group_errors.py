"""Sends the same valid and invalid requests of the new group protocols to Ottla and to Apache Kafka, and compares.

usage: group_errors.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import pathlib
import shutil
import sys
import time

from members import fast_groups
from records import configure, create, single_node, write
from schema_wire import Connection
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import kafka, play

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
PORTS = free_ports(4, 20800)
JOIN = {"MemberEpoch": 0, "RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": ["orders"], "TopicPartitions": []}
# Kafka reports these until it has created and loaded its topics.
LOADING = {14, 15, 16}


def codes(value):
    if isinstance(value, list):
        return [code for item in value for code in codes(item)]
    if isinstance(value, dict):
        return [code for name, item in value.items() for code in ([item] if name.endswith("ErrorCode") else codes(item))]
    return []


class Broker:
    """Keeps a transcript of the error codes of its responses, and of what the checks note."""

    def __init__(self, name, port, controller_port):
        interval = {f"group.{kind}.assignment.interval.ms": 0 for kind in ("consumer", "share", "streams")}
        properties = single_node(port, controller_port) | fast_groups(60_000) | interval | {"group.consumer.max.size": 2}
        self.node, self.port, self.address, self.transcript = Node(FOLDER / name, properties), port, f"127.0.0.1:{port}", []
        self.connection = self.topic_id = None

    def connect(self):
        self.connection = eventually(lambda: Connection(self.port))
        create(self.address, ["orders"], 2)
        write(self.address, "orders", [{"value": b"%d" % number, "partition": 0} for number in range(10)], linger_ms=200)
        self.topic_id = self.connection.call("Metadata", 12, {"Name": "orders"})["Topics"][0]["TopicId"]
        self.connection.call("FindCoordinator", 4, {"CoordinatorKeys": ["any"]})

    def send(self, api, version, values):
        def attempt():
            response = self.connection.call(api, version, {"TopicId": self.topic_id} | values)
            assert not LOADING & set(codes(response)), response
            return response
        return eventually(attempt)

    def call(self, label, api, version, values):
        response = self.send(api, version, values)
        self.note(label, codes(response))
        return response

    def note(self, label, value):
        self.transcript.append((label, value))

    def heartbeat(self, label, group, member, **values):
        absent = {"SubscribedTopicNames": None, "TopicPartitions": None}
        response = self.call(label, "ConsumerGroupHeartbeat", 1, absent | {"GroupId": group, "MemberId": member} | values)
        assigned = response["Assignment"] and [len(it["Partitions"]) for it in response["Assignment"]["TopicPartitions"]]
        self.note(f"{label}: epoch and partition counts", (response["MemberEpoch"], assigned))
        return response

    def commit(self, label, group, member, epoch, version=9, partition=0):
        values = {"GroupId": group, "MemberId": member, "GenerationIdOrMemberEpoch": epoch, "Name": "orders", "PartitionIndex": partition}
        self.call(label, "OffsetCommit", version, values)


def compared(script):
    def check():
        for broker in BROKERS:
            broker.transcript = []
            script(broker)
        pairs = zip(*(it.transcript for it in BROKERS), strict=True)
        differences = [f"{ours[0]}: Ottla {ours[1]}, Kafka {theirs[1]}" for ours, theirs in pairs if ours != theirs]
        assert BROKERS[0].transcript and not differences, "\n  " + "\n  ".join(differences)
    check.__name__ = script.__name__
    return check


def both_brokers_start():
    for broker in BROKERS:
        kafka("storage", "format", "-t", CLUSTER_ID, "-c", broker.node.properties, "--standalone")
    BROKERS[0].node.start(OTTLA, "server")
    BROKERS[1].node.start_kafka()
    for broker in BROKERS:
        broker.connect()


@compared
def invalid_consumer_heartbeats_create_no_group(broker):
    for change in (
            {"RebalanceTimeoutMs": -1}, {"TopicPartitions": None}, {"TopicPartitions": [{"Partitions": [0]}]}, {"SubscribedTopicNames": None},
            {"ServerAssignor": "absent"}, {"InstanceId": ""}, {"RackId": ""}, {"MemberId": ""}, {"GroupId": ""}, {"MemberEpoch": -3},
            {"MemberEpoch": -2}, {"MemberEpoch": -1}, {"MemberEpoch": 7}, {"SubscribedTopicRegex": "("}, {"SubscribedTopicRegex": "(?=a)"}):
        broker.heartbeat(str(change), "invalid", "a", **JOIN | change)
    broker.call("describe", "ConsumerGroupDescribe", 1, {"GroupIds": ["invalid"]})


@compared
def partition_moves_after_its_revocation_and_stale_epochs_are_rejected(broker):
    first = broker.heartbeat("a joins", "moves", "a", **JOIN)["MemberEpoch"]
    second = broker.heartbeat("b joins", "moves", "b", **JOIN)["MemberEpoch"]
    broker.heartbeat("the group is full", "moves", "c", **JOIN)
    (kept,) = broker.heartbeat("a must revoke", "moves", "a", MemberEpoch=first)["Assignment"]["TopicPartitions"][0]["Partitions"]
    broker.heartbeat("b waits", "moves", "b", MemberEpoch=second)
    broker.commit("a commits what it revokes", "moves", "a", first, partition=1 - kept)
    broker.heartbeat("a has revoked", "moves", "a", MemberEpoch=first, TopicPartitions=[{"Partitions": [kept]}])
    broker.heartbeat("b gets the partition", "moves", "b", MemberEpoch=second)
    broker.commit("an old epoch for a kept partition", "moves", "a", first, partition=kept)
    broker.commit("an old epoch for a moved partition", "moves", "a", first, partition=1 - kept)
    for label, member, epoch, version in (("future", "a", 99, 9), ("unknown", "x", second, 9), ("admin", "", -1, 9), ("version 8", "a", second, 8)):
        broker.commit(f"commit: {label}", "moves", member, epoch, version)
        broker.call(f"fetch: {label}", "OffsetFetch", 9, {"GroupId": "moves", "MemberId": member or None, "MemberEpoch": epoch, "Topics": []})
    broker.heartbeat("the previous epoch with too much", "moves", "a", MemberEpoch=first, TopicPartitions=[{"Partitions": [0, 1]}])
    broker.heartbeat("a future epoch", "moves", "a", MemberEpoch=99)
    broker.heartbeat("an unknown member", "moves", "x", MemberEpoch=-1)
    broker.call("delete", "DeleteGroups", 2, {"GroupsNames": ["moves"]})
    broker.call("delete offsets", "OffsetDelete", 0, {"GroupId": "moves", "Name": "orders"})
    for member in "ab":
        broker.heartbeat(f"{member} leaves", "moves", member, MemberEpoch=-1)
    broker.call("delete when empty", "DeleteGroups", 2, {"GroupsNames": ["moves"]})


@compared
def static_member_keeps_its_partitions(broker):
    epoch = broker.heartbeat("joins", "static", "a", **JOIN, InstanceId="i")["MemberEpoch"]
    broker.heartbeat("a second instance", "static", "b", **JOIN, InstanceId="i")
    broker.heartbeat("another member id", "static", "b", MemberEpoch=epoch, InstanceId="i")
    broker.heartbeat("an unknown instance", "static", "a", MemberEpoch=epoch, InstanceId="j")
    broker.heartbeat("pauses", "static", "a", MemberEpoch=-2, InstanceId="i")
    broker.heartbeat("returns", "static", "b", **JOIN, InstanceId="i")
    broker.heartbeat("the old member", "static", "a", MemberEpoch=epoch, InstanceId="i")


def join_share_group(broker, group):
    configure(broker.address, "group", group, {"share.auto.offset.reset": "earliest"})
    values = {"GroupId": group, "MemberId": "a", "MemberEpoch": 0, "SubscribedTopicNames": ["orders"]}
    while True:
        response = broker.send("ShareGroupHeartbeat", 1, values)
        values["MemberEpoch"] = response["MemberEpoch"]
        if response["Assignment"]["TopicPartitions"]:
            return
        time.sleep(0.1)


@compared
def group_of_another_type_is_not_found(broker):
    join_share_group(broker, "queue")
    broker.heartbeat("consumer", "queue", "b", **JOIN)
    broker.call("share", "ShareGroupHeartbeat", 1, {"GroupId": "static", "MemberId": "b", "SubscribedTopicNames": ["orders"]})
    join = {"GroupId": "queue", "SessionTimeoutMs": 10_000, "ProtocolType": "consumer", "Name": "range", "Metadata": b""}
    broker.call("classic", "JoinGroup", 5, join)
    broker.commit("commit", "queue", "", -1)
    broker.call("fetch", "OffsetFetch", 9, {"GroupId": "queue", "Topics": []})
    broker.call("alter", "AlterShareGroupOffsets", 0, {"GroupId": "static", "TopicName": "orders"})
    broker.call("alter with members", "AlterShareGroupOffsets", 0, {"GroupId": "queue", "TopicName": "orders"})
    broker.call("delete offsets with members", "DeleteShareGroupOffsets", 0, {"GroupId": "queue", "TopicName": "orders"})
    broker.call("delete offsets of no group", "DeleteShareGroupOffsets", 0, {"GroupId": "absent", "TopicName": "orders"})
    broker.call("offsets of no group", "DescribeShareGroupOffsets", 1, {"GroupId": "absent", "Topics": None})
    for api, version in (("ConsumerGroupDescribe", 1), ("ShareGroupDescribe", 1), ("StreamsGroupDescribe", 0), ("DescribeGroups", 6)):
        for group in ("queue", "static", "absent"):
            broker.call(f"{api} {group}", api, version, {"GroupIds": [group], **({"Groups": [group]} if api == "DescribeGroups" else {})})


@compared
def records_that_a_member_does_not_hold_cannot_be_acknowledged(broker):
    join_share_group(broker, "jobs")
    epochs = {}

    def request(api, member, **values):
        defaults = {"MaxWaitMs": 5000, "MinBytes": 1, "MaxRecords": 4, "BatchSize": 4, "ShareAcquireMode": 1, "AcknowledgementBatches": []}
        session = {"GroupId": "jobs", "MemberId": member * 21 + "A", "ShareSessionEpoch": epochs.get(member, 0), "ForgottenTopicsData": []}
        response = broker.call(f"{api} {member} {values}", api, 2, defaults | session | values)
        epochs[member] = epochs.get(member, 0) + (response["ErrorCode"] == 0)
        acquired = [it.get("AcquiredRecords") for topic in response["Responses"] for it in topic["Partitions"]]
        offsets = [(offset, it["DeliveryCount"]) for part in acquired for it in part or [] for offset in range(it["FirstOffset"], it["LastOffset"] + 1)]
        broker.note("acquired", offsets)

    def acknowledge(member, *batches, **values):
        listed = [{"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": types} for first, last, types in batches]
        request("ShareAcknowledge", member, AcknowledgementBatches=listed, **values)
    request("ShareFetch", "a", ShareSessionEpoch=3)
    acknowledge("a", (0, 0, [1]))
    request("ShareFetch", "a")
    request("ShareFetch", "b")
    request("ShareFetch", "a", ShareSessionEpoch=9)
    for batches in ([(4, 4, [1])], [(3, 4, [1])], [(50, 60, [1])], [(1, 0, [1])], [(0, 1, [9])], [(0, 2, [1, 1])], [(0, 0, [])], [(0, 0, [4])]):
        acknowledge("a", *batches)
    acknowledge("a", (0, 3, [4]), IsRenewAck=True)
    acknowledge("a", (0, 3, [1, 2, 3, 1]))
    acknowledge("a", (2, 2, [1]))
    request("ShareFetch", "a")
    acknowledge("b", ShareSessionEpoch=-1)
    request("ShareFetch", "a", MaxWaitMs=2000)
    offsets = broker.send("DescribeShareGroupOffsets", 1, {"GroupId": "jobs", "TopicName": "orders", "Partitions": [0]})
    broker.note("offsets", [(it["StartOffset"], it["Lag"]) for it in offsets["Groups"][0]["Topics"][0]["Partitions"]])


@compared
def streams_group_reports_what_it_waits_for(broker):
    def heartbeat(label, group, subtopology, **values):
        lists = {"SourceTopics": ["orders"], "StateChangelogTopics": [], "RepartitionSourceTopics": [], "CopartitionGroups": [], "TopicConfigs": []}
        tasks = {"ActiveTasks": [], "StandbyTasks": [], "WarmupTasks": [], "ClientTags": [], "TaskOffsets": None, "TaskEndOffsets": None}
        topology = {"Topology": lists | {"SubtopologyId": "0"} | subtopology, "ProcessId": "p"}
        response = broker.call(label, "StreamsGroupHeartbeat", 0, JOIN | tasks | topology | {"GroupId": group, "MemberId": "a"} | values)
        broker.note(f"{label}: status", [it["StatusCode"] for it in response["Status"] or []])
        broker.note(f"{label}: tasks", [(it["SubtopologyId"], sorted(it["Partitions"])) for it in response["ActiveTasks"] or []])
    create(broker.address, ["wide"], 3)
    heartbeat("ready", "s1", {})
    heartbeat("changed topology", "s1", {"SourceTopics": ["wide"]})
    heartbeat("shutdown", "s1", {}, ShutdownApplication=True)
    heartbeat("missing source", "s2", {"SourceTopics": ["absent"]})
    heartbeat("not copartitioned", "s3", {"SourceTopics": ["orders", "wide"], "CopartitionGroups": [{"SourceTopics": [0, 1]}]})
    heartbeat("missing changelog", "s4", {"StateChangelogTopics": [{"Name": "s4-changelog"}]})
    heartbeat("sized changelog", "s5", {"StateChangelogTopics": [{"Name": "s5-changelog", "Partitions": 2}]})
    heartbeat("no writer", "s5", {"RepartitionSourceTopics": [{"Name": "s5-repartition"}]})
    heartbeat("internal source", "s5", {"SourceTopics": ["__consumer_offsets"]})
    heartbeat("expression", "s5", {"SourceTopicRegex": ["a.*"]})
    heartbeat("static", "s5", {}, InstanceId="i")
    heartbeat("instance in use", "s5", {}, InstanceId="i", MemberId="b")
    heartbeat("fenced instance", "s5", {}, InstanceId="i", MemberId="b", MemberEpoch=2, Topology=None)
    heartbeat("static leaves", "s5", {}, InstanceId="i", MemberEpoch=-2, Topology=None)
    heartbeat("static returns", "s5", {}, InstanceId="i", MemberId="b")
    heartbeat("task offsets", "s6", {}, TaskOffsets=[{"SubtopologyId": "0", "Partition": 0, "Offset": 5}], TaskEndOffsets=[])
    heartbeat("no topology", "s5", {}, Topology=None)
    heartbeat("another type", "static", {})


shutil.rmtree(FOLDER, ignore_errors=True)
BROKERS = [Broker("ottla", *PORTS[:2]), Broker("kafka", *PORTS[2:])]
try:
    failed = play([
        both_brokers_start, invalid_consumer_heartbeats_create_no_group, partition_moves_after_its_revocation_and_stale_epochs_are_rejected,
        static_member_keeps_its_partitions, group_of_another_type_is_not_found, records_that_a_member_does_not_hold_cannot_be_acknowledged,
        streams_group_reports_what_it_waits_for])
finally:
    for started in BROKERS:
        started.node.kill()
sys.exit(failed)
