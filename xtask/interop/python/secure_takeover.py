"""Moves a Kafka cluster with SASL_SSL and ACLs on all listeners to Ottla, node by node under load.

usage: secure_takeover.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import pathlib
import shutil
import sys
import time

import load
from confluent_kafka.admin import AdminClient
from load import Reader, Writer, within
from secured import (
    AUTHORIZER,
    CLUSTER_ID,
    Authority,
    Node,
    free_ports,
    jaas,
    write_properties,
)
from suite import expect, kafka, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
IDS, TOPIC, PARTITIONS, PASSWORD = (1, 2, 3), "orders", 6, "s3cret"
PORTS = dict(zip(IDS, zip(*[iter(free_ports(6, 19700))] * 2)))
BOOTSTRAP = ",".join(f"localhost:{port}" for port, _ in PORTS.values())


def server_properties(node):
    """Brokers log in to each other with SCRAM, and to the controllers with PLAIN."""
    clients, controllers = PORTS[node]
    return STORES | {
        "process.roles": "broker,controller", "node.id": node, "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": ",".join(f"{voter}@localhost:{port}" for voter, (_, port) in PORTS.items()),
        "listeners": f"SASL_SSL://localhost:{clients},CONTROLLER://localhost:{controllers}",
        "listener.security.protocol.map": "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL", "security.inter.broker.protocol": "SASL_SSL",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512", "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": jaas("SCRAM", username="admin", password=PASSWORD),
        "listener.name.controller.sasl.enabled.mechanisms": "PLAIN", "sasl.mechanism.controller.protocol": "PLAIN",
        "listener.name.controller.plain.sasl.jaas.config": jaas("PLAIN", username="admin", password=PASSWORD, user_admin=PASSWORD),
        "authorizer.class.name": AUTHORIZER, "super.users": "User:admin", "delegation.token.secret.key": PASSWORD,
        "offsets.topic.replication.factor": 3, "offsets.topic.num.partitions": 5, "min.insync.replicas": 2, "group.initial.rebalance.delay.ms": 0}


def client_options(user="admin", servers=BOOTSTRAP, **login):
    login = {"username": user, "password": PASSWORD} | login
    properties = TRUST | {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.jaas.config": jaas("SCRAM", **login)}
    return ["--bootstrap-server", servers, "--command-config", write_properties(FOLDER / f"{user}.properties", properties)]


def isr_is_full():
    settings = load.SECURITY | {"bootstrap.servers": BOOTSTRAP, "sasl.username": "admin", "log_level": 0}
    cluster = AdminClient(settings).list_topics(timeout=10)
    assert sorted(cluster.brokers) == list(IDS) and TOPIC in cluster.topics
    assert all(sorted(it.isrs) == list(IDS) for topic in cluster.topics.values() for it in topic.partitions.values())


def load_advances():
    last = max(WRITER.acknowledged, default=0)
    time.sleep(1)
    assert max(READER.seen, default=0) > last, f"{len(WRITER.acknowledged)} written, {len(READER.seen)} read"


def kafka_runs_with_users_acls_quotas_and_a_token():
    for node in NODES.values():
        kafka("storage", "format", "-t", CLUSTER_ID, "-c", node.properties, "--add-scram", f"SCRAM-SHA-512=[name=admin,password={PASSWORD}]")
        node.start_kafka()
    within(lambda: kafka("topics", *client_options(), "--create", "--if-not-exists", "--topic", TOPIC, "--partitions", PARTITIONS, "--replication-factor", 3))
    kafka("configs", *client_options(), "--alter", "--user", "ann", "--add-config", f"SCRAM-SHA-512=[password={PASSWORD}]")
    kafka("configs", *client_options(), "--alter", "--user", "ann", "--add-config", "producer_byte_rate=5000000")
    kafka("acls", *client_options(), "--add", "--allow-principal", "User:ann", "--producer", "--consumer", "--topic", TOPIC, "--group", "*")
    created = kafka("delegation-tokens", *client_options("ann"), "--create", "--max-life-time-period", -1)
    TOKEN.update(zip(("username", "password"), created.strip().splitlines()[-1].split()))
    within(isr_is_full)
    WRITER.start()
    READER.start()
    within(load_advances)


def check_every_broker(step):
    """Each broker forwards with the caller's principal, whichever program the controller runs."""
    for node, (port, _) in PORTS.items():
        server, topic = f"localhost:{port}", f"{step}-{node}"
        denied = run([OTTLA, "topic", "create", topic, *client_options("ann", server)], status=1)
        expect("(?i)authoriz", denied)
        within(lambda server=server, topic=topic: run([OTTLA, "acl", "create", "--allow-principal", "ann", "--operation", "Create", "--topic", topic, *client_options("admin", server)]))
        run([OTTLA, "topic", "create", topic, "--replication-factor", 3, *client_options("token", server, tokenauth="true", **TOKEN)])


def each_node_becomes_ottla_with_the_same_files():
    for number, node in NODES.items():
        node.stop()
        node.start(OTTLA, "server")
        within(load_advances)
        within(isr_is_full)
        check_every_broker(f"ottla{number}")


def kafka_reads_what_the_ottla_controller_wrote():
    run([OTTLA, "user", "create", "bob", "--password", PASSWORD, *client_options()])
    run([OTTLA, "quota", "set", "--user", "bob", "request_percentage=50", *client_options()])
    NODES[2].stop()
    NODES[2].start_kafka()
    within(load_advances)
    within(isr_is_full)
    check_every_broker("kafka")
    server = f"localhost:{PORTS[2][0]}"
    kafka("topics", *client_options("bob", server), "--list")
    expect("(?s)ann.*producer_byte_rate.*bob.*request_percentage", run([OTTLA, "quota", "list", *client_options("admin", server)]))


def every_record_is_stored_once_and_in_order():
    WRITER.finish()
    READER.finish()
    WRITER.check_log()


shutil.rmtree(FOLDER, ignore_errors=True)
CA, TOKEN = Authority(FOLDER / "authority"), {}
TRUST = CA.trust_store("JKS")
STORES = TRUST | CA.issue_with_keytool("node", "CN=localhost", "JKS")
load.SECURITY.update({
    "security.protocol": "SASL_SSL", "ssl.ca.location": str(CA.folder / "ca.pem"), "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "ann", "sasl.password": PASSWORD})
NODES = {node: Node(FOLDER / f"node{node}", server_properties(node)) for node in IDS}
WRITER = Writer(BOOTSTRAP, TOPIC, PARTITIONS)
READER = Reader(WRITER)
try:
    failed = play([
        kafka_runs_with_users_acls_quotas_and_a_token, each_node_becomes_ottla_with_the_same_files,
        kafka_reads_what_the_ottla_controller_wrote, every_record_is_stored_once_and_in_order])
finally:
    for node in NODES.values():
        node.kill()
sys.exit(failed)
