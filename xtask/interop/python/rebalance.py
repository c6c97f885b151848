"""Changes the cluster while `ottla cluster rebalance` and `decommission` run.

usage: rebalance.py OTTLA_BINARY FOLDER [PART_OF_A_NAME...]

Hosts 1 to 4 are brokers, and host 5 is the controller. It also runs the checks of self_balancing.py."""

import signal
import subprocess

import self_balancing
from hosts import OTTLA_SERVER, Cluster, Host, main, until

PROPERTIES = """process.roles=broker
controller.quorum.voters=5@host5:9093
listeners=PLAINTEXT://host1:9092
controller.listener.names=CONTROLLER
log.dirs=/var/lib/ottla
"""
FORMAT = "ottla storage format --config server.properties --cluster-id MkU3OEVBNTcwNTJENDM2Qk"
LEADER, FOLLOWER = "leader.replication.throttled", "follower.replication.throttled"
FASTER = f"ottla config set {LEADER}.rate=900000000 {FOLLOWER}.rate=900000000"


def start(cluster: Cluster, brokers: int, replicas: list[list[int]], *settings: str, server: str = OTTLA_SERVER) -> Host:
    """Creates the topic `big`. Each partition needs several fetches, so a low rate holds its move."""
    for host in cluster.hosts:
        host.configure(PROPERTIES)
        host.set(*settings)
    cluster[5].set("process.roles=controller", "listeners=CONTROLLER://host5:9093")
    for host in [cluster[5], *cluster.hosts[:brokers]]:
        host.run(FORMAT if server == OTTLA_SERVER else FORMAT.replace("ottla storage", "kafka-storage.sh"))
        host.start(server)
    cluster.await_brokers(range(1, brokers + 1))
    cluster.create("big", replicas)
    for index in range(len(replicas)):
        cluster[1].run(f"seq -f %01000g 4000 | ottla produce big -p {index}")
    return cluster[1]


def begin(host: Host, command: str, rate: int = 1024) -> "subprocess.Popen[str]":
    process = host.spawn(f"exec ottla cluster {command} --throttle {rate} --yes")
    until(lambda: "big-" in host.run("ottla partition moves") and str(rate) in host.run("ottla config list"), "the first move")
    return process


def await_replicas(cluster: Cluster, topic: str, expected: list[list[int]]) -> None:
    until(lambda: [sorted(it) for it in cluster.replicas(topic)] == expected, f"{topic} on {expected}")


def restore_throttles(cluster: Cluster, server: str) -> None:
    host = start(cluster, 2, [[1], [1]], server=server)
    show = "ottla config list\nottla config list --topic big\nottla config list --broker 2"
    host.run(f"ottla config set {LEADER}.rate=70000000\nottla config set --broker 2 {LEADER}.rate=80000000")
    for entries, how, ending in (("*", signal.SIGINT, "--cancel"), ("0:1,7:7", signal.SIGKILL, "--throttle none")):
        host.run(f"ottla config set --topic big '{LEADER}.replicas={entries}'\nottla cluster rebalance --dry-run")
        before = host.run(show)
        for rate in (1024, 2048):
            process = begin(host, "rebalance", rate)
            process.send_signal(how)
            host.finish(process, None)
            assert host.run(f"ottla config get {LEADER}.rate") == f"{rate}\n"
        cluster[2].run(f"ottla cluster rebalance {ending} --yes\nottla cluster rebalance --cancel")
        assert host.run(show) == before


def operators_throttles_survive_killed_runs(cluster: Cluster) -> None:
    restore_throttles(cluster, OTTLA_SERVER)


def operators_throttles_survive_on_kafka(cluster: Cluster) -> None:
    restore_throttles(cluster, "kafka-server-start.sh server.properties")


def decommission_follows_topics_that_change(cluster: Cluster) -> None:
    host = start(cluster, 2, [[2]])
    for topic, broker in (("again", 1), ("grown", 1), ("moved", 1), ("gone", 2)):
        cluster.create(topic, [[broker]])
    process = begin(host, "decommission 2")
    host.run("ottla topic delete again gone\nottla topic alter grown --partitions 5\nottla partition reassign moved:0=2")
    cluster.create("again", [[2]])
    host.run(FASTER)
    assert "broker 2 has no replicas" in host.finish(process)
    for topic in ("big", "again", "grown", "moved"):
        assert {tuple(it) for it in cluster.replicas(topic)} == {(1,)}, topic
    assert host.run(f"ottla config get {LEADER}.rate") == "900000000\n"


def later_wave_keeps_a_new_replication_factor(cluster: Cluster) -> None:
    host = start(cluster, 3, [[2]])
    cluster.create("many", [[2]] * 200)
    cluster.create("tail", [[2]])
    process = begin(host, "decommission 2")
    host.run(f"ottla partition reassign tail:0=2,1\n{FASTER}")
    host.finish(process)
    await_replicas(cluster, "tail", [[1, 3]])


def moves_leave_targets_that_die_or_are_cordoned(cluster: Cluster) -> None:
    host = start(cluster, 4, [[2]] * 3)
    process = begin(host, "decommission 2")
    cluster[3].stop(signal.SIGKILL)
    cluster[4].set("cordoned.log.dirs=/var/lib/ottla")
    cluster[4].run("systemctl restart ottla")
    await_replicas(cluster, "big", [[1, 2]] * 3)
    host.run(FASTER)
    host.finish(process)
    await_replicas(cluster, "big", [[1]] * 3)


def run_fails_when_the_only_source_dies(cluster: Cluster) -> None:
    host = start(cluster, 2, [[2]])
    process = begin(host, "decommission 2")
    cluster[2].stop(signal.SIGKILL)
    assert "has no leader" in host.finish(process, 1)


def run_survives_restarts_and_yields_to_a_cancellation(cluster: Cluster) -> None:
    host = start(cluster, 2, [[2]])
    process = begin(host, "decommission 2")
    for number in (5, 1):
        cluster[number].run("systemctl restart ottla\nottla cluster health --wait")
    host.run("ottla cluster rebalance --cancel --yes")
    assert "another client cancelled" in host.finish(process, 1)
    await_replicas(cluster, "big", [[2]])


def decommission_ignores_a_broker_with_stale_metadata(cluster: Cluster) -> None:
    host = start(cluster, 3, [[2]], "broker.session.timeout.ms=600000")
    host.run(f"ip route add blackhole {cluster[5].address}")
    cluster[2].run("ottla partition reassign big:0=3 -b host2:9092")
    until(lambda: "no reassignment" in host.run("ottla partition moves -b host2:9092"), "the move")
    output = host.run("ottla cluster decommission 3 --yes -b host1:9092")
    assert "behind on metadata" in output and "reassigned 1 partition" in output, output


def decommission_fails_on_a_topic_that_it_may_not_see(cluster: Cluster) -> None:
    authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    host = start(cluster, 2, [[2]], authorizer, "allow.everyone.if.no.acl.found=true")
    host.run("ottla acl add --allow-principal User:alice --operation Read --topic big")
    assert "cannot see" in host.run("ottla cluster decommission 2 --yes", status=1)


def decommission_ignores_a_successor_and_unrelated_moves(cluster: Cluster) -> None:
    host = start(cluster, 4, [[1, 3]])
    cluster.create("stuck", [[1]])
    cluster[4].stop()
    host.run("ottla partition reassign stuck:0=4")
    cluster[3].stop(signal.SIGKILL)
    cluster.await_brokers([1, 2])
    cluster[3].set("node.id=6", "log.dirs=/var/lib/new")
    cluster[3].run(f"{FORMAT}\nsystemctl start ottla")
    cluster.await_brokers([1, 2, 6])
    assert "broker 3 is unregistered" in host.run("ottla cluster decommission 3 --yes")
    await_replicas(cluster, "stuck", [[1, 4]])


main({check.__name__: check for check in (
    operators_throttles_survive_killed_runs, operators_throttles_survive_on_kafka, decommission_follows_topics_that_change,
    later_wave_keeps_a_new_replication_factor, moves_leave_targets_that_die_or_are_cordoned, run_fails_when_the_only_source_dies,
    run_survives_restarts_and_yields_to_a_cancellation, decommission_ignores_a_broker_with_stale_metadata,
    decommission_fails_on_a_topic_that_it_may_not_see, decommission_ignores_a_successor_and_unrelated_moves, *self_balancing.CHECKS)})
