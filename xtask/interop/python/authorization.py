"""Sends every API that Ottla serves to Ottla and to Apache Kafka, as principals with different rights.

usage: authorization.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import pathlib
import shutil
import struct
import sys

from schema_wire import Connection, encode_request
from secured import AUTHORIZER, CLUSTER_ID, Node, eventually, free_ports, jaas
from suite import kafka, play

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
RESOURCES = {"Topic": (2, "orders"), "Group": (3, "readers"), "Cluster": (4, "kafka-cluster"), "TransactionalId": (5, "tx"), "User": (7, "User:ann")}
OPERATIONS = {
    "All": 2, "Read": 3, "Write": 4, "Create": 5, "Delete": 6, "Alter": 7, "Describe": 8, "ClusterAction": 9, "DescribeConfigs": 10,
    "AlterConfigs": 11, "IdempotentWrite": 12, "CreateTokens": 13}
DENIALS = {29, 30, 31, 53, 65}
PASSWORD = "s3cret"


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def record_batch():
    checked = struct.pack(">hiqqqhii", 0, 0, -1, -1, -1, -1, -1, 1) + b"\x0e\0\0\0\x01\x02v\0"
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


# The values of all requests, by field name. Node 9 does not exist.
VALUES = {
    "Name": "orders", "Topic": "orders", "TopicName": "orders", "GroupId": "readers", "MemberId": "absent", "TimeoutMs": 10_000,
    "timeoutMs": 10_000, "ReplicaId": -1, "BrokerId": 9, "VoterId": 9, "PartitionIndexes": [0], "ValidateOnly": True, "TransactionalId": None}
ACL = {"ResourceType": 2, "ResourceName": "other", "ResourcePatternType": 3, "Principal": "User:other", "Host": "*", "Operation": 3, "PermissionType": 3}
ACL_FILTER = {
    "ResourceTypeFilter": 2, "ResourceNameFilter": "unused", "PatternTypeFilter": 3, "PrincipalFilter": None, "HostFilter": None,
    "Operation": 1, "PermissionType": 1}
TOPIC_CONFIG = {"ResourceType": 2, "ResourceName": "orders", "ConfigurationKeys": ["retention.ms"], "Name": "retention.ms", "Value": "99999"}
GROUP_CONFIG = {"ResourceType": 32, "ResourceName": "readers", "ConfigurationKeys": ["absent"], "Configs": []}
BROKER_CONFIG = {"ResourceType": 4, "ResourceName": "1", "ConfigurationKeys": ["node.id"], "Configs": []}
# An allowed request with these values is rejected before it affects the quorum.
FOREIGN = {"ClusterId": "AAAAAAAAAAAAAAAAAAAAAQ", "Name": "__cluster_metadata", "TopicName": "__cluster_metadata"}
ENDPOINT = {"Listeners": [{"Name": "CONTROLLER", "Host": "localhost", "Port": 1}], "VoterDirectoryId": b"d" * 16}
# The transactional id has no producer.
TRANSACTION = {"TransactionalId": "tx", "V3AndBelowTransactionalId": "tx"}
# The member does not exist.
HEARTBEAT = {"GroupId": "absent", "MemberEpoch": 5, "SubscribedTopicNames": ["orders"], "TopicPartitions": None}
NO_TASKS = dict.fromkeys(("ActiveTasks", "StandbyTasks", "WarmupTasks", "TaskOffsets", "TaskEndOffsets"))
SESSION = {"MemberId": "A" * 22, "ShareSessionEpoch": 5}
FETCH = {"MaxBytes": 1000, "PartitionMaxBytes": 1000}

# An API, the rights that the request needs, and its values. `None` as rights: no ACL affects the result.
ROWS = [
    ("Produce", "Write:Topic", {"Acks": -1, "Records": record_batch()}),
    ("Fetch", "Read:Topic", FETCH),
    ("Fetch", "ClusterAction:Cluster", FETCH | {"ReplicaId": 9, "ReplicaState": {}}),
    ("ListOffsets", "Describe:Topic", {"Timestamp": -1}),
    ("Metadata", "Describe:Topic", {"AllowAutoTopicCreation": False, "IncludeTopicAuthorizedOperations": True, "IncludeClusterAuthorizedOperations": True}),
    ("OffsetCommit", "Read:Group Read:Topic", {"MemberId": ""}),
    ("OffsetFetch", "Describe:Group Describe:Topic", {"MemberId": None}),
    ("FindCoordinator", "Describe:Group", {"Key": "readers", "CoordinatorKeys": ["readers"]}),
    ("JoinGroup", "Read:Group", {"SessionTimeoutMs": 10_000, "ProtocolType": "consumer"}),
    ("Heartbeat", "Read:Group", {}),
    ("LeaveGroup", "Read:Group", {}),
    ("SyncGroup", "Read:Group", {"ProtocolType": "consumer", "ProtocolName": "range"}),
    ("DescribeGroups", "Describe:Group", {"Groups": ["readers"], "IncludeAuthorizedOperations": True}),
    ("ListGroups", "Describe:Group", {}),
    ("SaslHandshake", None, {"Mechanism": "PLAIN"}),
    ("SaslAuthenticate", None, {}),
    ("ApiVersions", None, {"ClientSoftwareName": "test", "ClientSoftwareVersion": "1"}),
    ("CreateTopics", "Create:Topic", {"NumPartitions": 1, "ReplicationFactor": 1, "Assignments": [], "Configs": [], "validateOnly": True}),
    ("DeleteTopics", "Delete:Topic", {"Topics": [{"Name": "absent", "TopicId": None}], "TopicNames": ["absent"]}),
    ("DeleteRecords", "Delete:Topic", {}),
    ("InitProducerId", "Write:Topic", {}),
    ("InitProducerId", "Write:TransactionalId", {"TransactionalId": "tx", "TransactionTimeoutMs": 10**9}),
    ("FindCoordinator", "Describe:TransactionalId", {"Key": "tx", "CoordinatorKeys": ["tx"], "KeyType": 1}),
    ("AddPartitionsToTxn", "ClusterAction:Cluster", TRANSACTION | {"Partitions": [0]}),
    ("AddPartitionsToTxn", "Write:TransactionalId Write:Topic", TRANSACTION | {"Partitions": [0]}),
    ("AddOffsetsToTxn", "Write:TransactionalId Read:Group", TRANSACTION),
    ("EndTxn", "Write:TransactionalId", TRANSACTION),
    ("TxnOffsetCommit", "Write:TransactionalId Read:Group Read:Topic", TRANSACTION),
    ("OffsetForLeaderEpoch", "Describe:Topic", {}),
    ("WriteTxnMarkers", "ClusterAction:Cluster", {"Name": "absent"}),
    ("DescribeAcls", "Describe:Cluster", ACL_FILTER),
    ("CreateAcls", "Alter:Cluster", ACL),
    ("DeleteAcls", "Alter:Cluster", ACL_FILTER),
    ("DescribeConfigs", "DescribeConfigs:Topic", TOPIC_CONFIG),
    ("DescribeConfigs", "DescribeConfigs:Group", GROUP_CONFIG),
    ("DescribeConfigs", "DescribeConfigs:Cluster", BROKER_CONFIG),
    ("AlterConfigs", "AlterConfigs:Topic", TOPIC_CONFIG),
    ("AlterConfigs", "AlterConfigs:Cluster", BROKER_CONFIG),
    ("IncrementalAlterConfigs", "AlterConfigs:Topic", TOPIC_CONFIG),
    ("IncrementalAlterConfigs", "AlterConfigs:Group", GROUP_CONFIG),
    ("IncrementalAlterConfigs", "AlterConfigs:Cluster", BROKER_CONFIG),
    ("AlterReplicaLogDirs", "Alter:Cluster", {"Path": "/absent", "Partitions": [0]}),
    ("DescribeLogDirs", "Describe:Cluster", {"Partitions": [0]}),
    ("CreatePartitions", "Alter:Topic", {"Count": 2, "Assignments": None}),
    ("CreateDelegationToken", "CreateTokens:User", {"OwnerPrincipalType": "User", "OwnerPrincipalName": "ann", "Renewers": []}),
    ("RenewDelegationToken", None, {"Hmac": b"absent"}),
    ("ExpireDelegationToken", None, {"Hmac": b"absent"}),
    ("DescribeDelegationToken", None, {"PrincipalType": "User", "PrincipalName": "absent"}),
    ("DeleteGroups", "Delete:Group", {"GroupsNames": ["absent"]}),
    ("ElectLeaders", "Alter:Cluster", {"Partitions": [0]}),
    ("AlterPartitionReassignments", "Alter:Cluster", {"Replicas": None}),
    ("ListPartitionReassignments", "Describe:Cluster", {}),
    ("ConsumerGroupHeartbeat", "Read:Group Describe:Topic", HEARTBEAT),
    ("ShareGroupHeartbeat", "Read:Group Describe:Topic", HEARTBEAT),
    ("StreamsGroupHeartbeat", "Read:Group", HEARTBEAT | NO_TASKS),
    ("StreamsGroupTopologyDescriptionUpdate", "Read:Group", {"GroupId": "absent"}),
    *((f"{kind}GroupDescribe", "Describe:Group", {"GroupIds": ["absent"]}) for kind in ("Consumer", "Share", "Streams")),
    ("ShareFetch", "Read:Group", SESSION),
    ("ShareAcknowledge", "Read:Group", SESSION),
    ("DescribeShareGroupOffsets", "Describe:Group", {"GroupId": "absent", "Topics": None}),
    ("AlterShareGroupOffsets", "Read:Group Read:Topic", {}),
    ("DeleteShareGroupOffsets", "Delete:Group Read:Topic", {"GroupId": "absent"}),
    *((api, "ClusterAction:Cluster", {}) for api in (
        "InitializeShareGroupState", "ReadShareGroupState", "WriteShareGroupState", "DeleteShareGroupState", "ReadShareGroupStateSummary")),
    ("OffsetDelete", "Delete:Group Read:Topic", {"PartitionIndex": 5}),
    ("DescribeClientQuotas", "DescribeConfigs:Cluster", {"Components": []}),
    ("AlterClientQuotas", "AlterConfigs:Cluster", {"EntityType": "user", "EntityName": "ann", "Key": "producer_byte_rate", "Value": 9}),
    ("DescribeUserScramCredentials", "Describe:Cluster", {"Name": "absent"}),
    ("AlterUserScramCredentials", "Alter:Cluster", {"Name": "absent", "Mechanism": 1, "Upsertions": []}),
    ("Vote", "ClusterAction:Cluster", FOREIGN),
    ("BeginQuorumEpoch", "ClusterAction:Cluster", FOREIGN),
    ("EndQuorumEpoch", "ClusterAction:Cluster", FOREIGN),
    ("FetchSnapshot", "ClusterAction:Cluster", FOREIGN),
    ("DescribeQuorum", "Describe:Cluster", FOREIGN),
    ("AlterPartition", "ClusterAction:Cluster", {}),
    ("UpdateFeatures", "Alter:Cluster", {"FeatureUpdates": []}),
    ("Envelope", "ClusterAction:Cluster", {
        "RequestData": encode_request("DescribeAcls", 1, ACL_FILTER), "RequestPrincipal": b"\0\0\x05User\x04ann\0\0", "ClientHostAddress": b"\x7f\0\0\1"}),
    ("DescribeCluster", None, {"IncludeClusterAuthorizedOperations": True}),
    ("DescribeProducers", "Read:Topic", {}),
    ("BrokerRegistration", "ClusterAction:Cluster", FOREIGN),
    ("BrokerHeartbeat", "ClusterAction:Cluster", {}),
    ("UnregisterBroker", "Alter:Cluster", {}),
    ("UnregisterController", "Alter:Cluster", {"ControllerId": 9}),
    ("DescribeTransactions", "Describe:TransactionalId", {"TransactionalIds": ["tx"]}),
    ("ListTransactions", None, {}),
    ("AllocateProducerIds", "ClusterAction:Cluster", {}),
    ("ControllerRegistration", "ClusterAction:Cluster", {"ControllerId": 9, "Listeners": [], "Features": []}),
    ("AssignReplicasToDirs", "ClusterAction:Cluster", {}),
    ("ListConfigResources", "DescribeConfigs:Cluster", {"ResourceTypes": [16]}),
    ("DescribeTopicPartitions", "Describe:Topic", {}),
    ("AddRaftVoter", "Alter:Cluster", FOREIGN | ENDPOINT),
    ("RemoveRaftVoter", "Alter:Cluster", FOREIGN | ENDPOINT),
    ("UpdateRaftVoter", "ClusterAction:Cluster", FOREIGN | ENDPOINT),
]

# Kafka's controller advertises these APIs, but fails them with UNKNOWN_SERVER_ERROR.
BROKEN_ON_KAFKA_CONTROLLER = {"DescribeDelegationToken", "DescribeUserScramCredentials"}

# A user's name lists its rights.
NO_RIGHTS = "none"
SINGLE_RIGHTS = [f"{operation}:{resource}" for operation in OPERATIONS for resource in RESOURCES]
USERS = sorted({NO_RIGHTS, *SINGLE_RIGHTS, *(rights for _, rights, _ in ROWS if rights)})


def user_name(rights):
    return rights.replace(":", "-").replace(" ", "_")


class Peer:
    """A single node with an authorizer, the topic `orders`, the group `readers` and all users."""

    def __init__(self, name, ports):
        self.name, self.ports, self.connections, self.topic_id = name, dict(zip(("broker", "controller"), ports)), {}, None
        login = jaas("PLAIN", username="admin", password=PASSWORD, **{f"user_{user_name(it)}": PASSWORD for it in ["admin", *USERS]})
        self.node = Node(FOLDER / name, {
            "process.roles": "broker,controller", "node.id": 1, "controller.quorum.bootstrap.servers": f"127.0.0.1:{ports[1]}",
            "listeners": f"BROKER://127.0.0.1:{ports[0]},CONTROLLER://127.0.0.1:{ports[1]}", "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "BROKER:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT", "inter.broker.listener.name": "BROKER",
            "sasl.enabled.mechanisms": "PLAIN", "sasl.mechanism.inter.broker.protocol": "PLAIN", "sasl.mechanism.controller.protocol": "PLAIN",
            "listener.name.broker.plain.sasl.jaas.config": login, "listener.name.controller.plain.sasl.jaas.config": login,
            "authorizer.class.name": AUTHORIZER, "super.users": "User:admin", "delegation.token.secret.key": PASSWORD,
            "offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1, "transaction.state.log.min.isr": 1, "auto.create.topics.enable": "false"})
        kafka("storage", "format", "--standalone", "-t", CLUSTER_ID, "-c", self.node.properties)

    def connect(self, user, listener="broker"):
        return Connection(self.ports[listener], (user_name(user), PASSWORD))

    def prepare(self):
        admin = eventually(lambda: self.connect("admin"))

        def succeed(api, version, values):
            def attempt():
                response = admin.call(api, version, VALUES | values)
                assert not any(error_codes(response)), f"{self.name}: {response}"
                return response
            return eventually(attempt)

        acls = [
            {"Principal": f"User:{user_name(user)}", "Operation": OPERATIONS[operation], "ResourceType": RESOURCES[kind][0], "ResourceName": name}
            for user in USERS if user != NO_RIGHTS
            for operation, kind in (right.split(":") for right in user.split())
            for name in [RESOURCES[kind][1], *(["absent"] if kind in ("Topic", "Group") else [])]]
        succeed("CreateAcls", 3, ACL | {"Creations": acls})
        created = succeed("CreateTopics", 7, {"NumPartitions": 1, "ReplicationFactor": 1, "Assignments": [], "Configs": []})
        self.topic_id = created["Topics"][0]["TopicId"]
        succeed("FindCoordinator", 3, {"Key": "readers"})
        succeed("InitProducerId", 4, {})
        succeed("FindCoordinator", 3, {"Key": "other", "KeyType": 1})
        succeed("InitProducerId", 2, {"TransactionalId": "other", "TransactionTimeoutMs": 1000})
        succeed("OffsetCommit", 8, {"MemberId": ""})

    def outcome(self, listener, user, api, version, values):
        """The error codes, the authorized operations, and what a listing shows."""
        key = listener, user
        if key not in self.connections:
            self.connections[key] = self.connect(user, listener)
        by_id = {} if api == "Metadata" else {"TopicId": self.topic_id}
        if TRANSACTION.items() <= values.items():
            # Each user is a separate producer, because Ottla closes a connection that its producer has left for a newer one.
            values = values | dict.fromkeys(("ProducerId", "V3AndBelowProducerId"), 77 + USERS.index(user))
        try:
            response = self.connections[key].call(api, version, VALUES | by_id | values)
        except ConnectionError:
            self.connections.pop(key).close()
            return ["closed"]
        if api.startswith("Sasl"):
            self.connections.pop(key).close()
        listed = [it["GroupId"] for it in response["Groups"]] if api == "ListGroups" else []
        return error_codes(response) + [f"operations {it:b}" for it in find(response, "AuthorizedOperations") if it >= 0] + listed


def find(value, suffix):
    if isinstance(value, list):
        return [found for item in value for found in find(item, suffix)]
    if isinstance(value, dict):
        return [found for name, item in value.items() for found in ([item] if name.endswith(suffix) else find(item, suffix))]
    return []


def error_codes(response):
    return find(response, "ErrorCode")


def requests():
    """Each row on each listener that serves it, with the versions."""
    for listener in ("broker", "controller"):
        served = OURS.connect("admin", listener).versions()
        missing = served.keys() - {api for api, _, _ in ROWS}
        assert not missing, f"ROWS lacks {sorted(missing)}"
        for api, rights, values in ROWS:
            if api == "Fetch" and listener == "controller":
                rights, values = "ClusterAction:Cluster", values | FOREIGN
            if api in served and not (listener == "controller" and api in BROKEN_ON_KAFKA_CONTROLLER):
                # Clients send versions 0 to 3, and brokers the later ones.
                is_clients = api == "AddPartitionsToTxn" and "Cluster" not in rights
                yield listener, api, rights, values, served[api][:4] if is_clients else served[api]


def compare(cases):
    differences, count = [], 0
    for count, case in enumerate(cases, 1):
        ours, theirs = OURS.outcome(*case), THEIRS.outcome(*case)
        if ours != theirs:
            differences.append(f"{case[2]} v{case[3]} on the {case[0]} as {case[1]}: Ottla {ours}, Kafka {theirs}")
    print(f"  {count} requests compared", flush=True)
    assert count and not differences, f"{len(differences)} differ:\n  " + "\n  ".join(differences)


def both_nodes_start_with_the_same_acls():
    OURS.node.start(OTTLA, "server")
    THEIRS.node.start_kafka()
    OURS.prepare()
    THEIRS.prepare()


def every_version_without_rights_gets_kafkas_error_codes():
    compare((listener, NO_RIGHTS, api, version, values) for listener, api, _, values, versions in requests() for version in versions)


def every_version_with_the_needed_rights_gets_kafkas_error_codes():
    compare((listener, rights or NO_RIGHTS, api, version, values) for listener, api, rights, values, versions in requests() for version in versions)


def the_rights_in_the_table_are_needed_and_sufficient():
    for listener, api, rights, values, versions in requests():
        if rights:
            denied, allowed = (OURS.outcome(listener, user, api, versions[-1], values) for user in (NO_RIGHTS, rights))
            assert denied != allowed and not DENIALS & set(allowed), f"{api} on the {listener}: {denied} and {allowed}"


def every_single_right_gets_kafkas_error_codes_for_every_api():
    compare(
        (listener, user, api, versions[-1], values)
        for listener, api, _, values, versions in requests() if not api.startswith("Sasl") for user in SINGLE_RIGHTS)


shutil.rmtree(FOLDER, ignore_errors=True)
PORTS = free_ports(4, 19100)
OURS, THEIRS = Peer("ottla", PORTS[:2]), Peer("kafka", PORTS[2:])
try:
    failed = play([
        both_nodes_start_with_the_same_acls, every_version_without_rights_gets_kafkas_error_codes,
        every_version_with_the_needed_rights_gets_kafkas_error_codes, the_rights_in_the_table_are_needed_and_sufficient,
        every_single_right_gets_kafkas_error_codes_for_every_api])
finally:
    OURS.node.kill()
    THEIRS.node.kill()
sys.exit(failed)
