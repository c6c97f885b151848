"""Checks of self-balancing, for rebalance.py. Hosts 1 to 3 are the voters, and host 4 is a broker."""

import json
import signal
from collections import Counter
from typing import Any

from hosts import Cluster, Host, shell, until

PROPERTIES = """process.roles=broker,controller
controller.quorum.voters=1@host1:9093,2@host2:9093,3@host3:9093
listeners=PLAINTEXT://host1:9092,CONTROLLER://host1:9093
controller.listener.names=CONTROLLER
log.dirs=/var/lib/disk/ottla
broker.heartbeat.interval.ms=500
ottla.recorder.bytes=0
"""
FORMAT = "ottla storage format --config server.properties --cluster-id MkU3OEVBNTcwNTJENDM2Qk"
ENABLE = "ottla config set ottla.balancer.enable=true ottla.balancer.interval.ms=500"
REASSIGN = "kafka-reassign-partitions.sh --bootstrap-server host1:9092"


def start(cluster: Cluster) -> None:
    """Starts three nodes under load, with 12 partitions of 4 MB. Each host has a disk of 1,000 MiB."""
    for host in cluster.hosts[:4]:
        shell(f'mkdir "{host.folder}/disk"; mount -t tmpfs -o size=1000m tmpfs "{host.folder}/disk"')
        host.configure(PROPERTIES, controller=host.id < 4)
        host.run(FORMAT)
    for host in cluster.three:
        host.start()
    cluster.await_brokers([1, 2, 3])
    cluster.create("big", [[1 + (index + at) % 3 for at in range(3)] for index in range(12)])
    for index in range(12):
        cluster[1].run(f"seq -f %01000g 4000 | ottla produce big -p {index}")
    cluster.start_load([1, 2, 3])


def status(host: Host) -> Any:
    return json.loads(host.run("ottla cluster balancer --json"))


def await_move(host: Host, reason: str) -> None:
    until(lambda: any(it["reason"] == reason and it["topic"] == "big" for it in status(host)["moves"]), f"a move for {reason}")


def counts(cluster: Cluster) -> Counter[int]:
    topics = cluster.admin().list_topics(timeout=10).topics.values()
    return Counter(broker for topic in topics for partition in topic.partitions.values() for broker in partition.replicas)


def await_rest(host: Host) -> None:
    until(lambda: "throttled" not in host.run("ottla config list\nottla config list --topic big"), "the end of the throttle")


def kill_controller(cluster: Cluster) -> None:
    leader = cluster[json.loads(cluster[1].run("ottla cluster describe --json"))["quorum"]["leader"]]
    leader.stop(signal.SIGKILL)
    cluster.await_brokers([it for it in range(1, 5) if it != leader.id])
    leader.start()
    cluster.await_brokers(range(1, 5))


def balancer_fills_a_new_broker_and_empties_a_cordoned_one(cluster: Cluster) -> None:
    start(cluster)
    host = cluster[1]
    assert "expected true or false" in host.run("ottla config set ottla.balancer.enable=yes", status=1)
    assert "The balancer's keys are" in host.run("ottla config set ottla.balancer.enabled=true", status=1)
    assert "name no broker" in host.run("ottla config set ottla.balancer.enable=true --broker 1", status=1)
    assert "controllers' files" in host.run("ottla config set ottla.max.partitions.per.broker=20", status=1)
    host.run(f"{ENABLE} ottla.balancer.throttle.rate=2000000")
    cluster[4].start()
    await_move(host, "load")
    assert "would move replicas back" in host.run("ottla cluster decommission 2 --yes", status=1)
    kill_controller(cluster)
    until(lambda: (it := counts(cluster)) and it[4] >= 0.8 * max(it.values()) and not status(host)["moves"], "broker 4's share")
    await_rest(host)
    assert sum(4 in it for it in cluster.replicas("big")) >= 6, cluster.replicas("big")
    host.run("ottla config set 'cordoned.log.dirs=*' --broker 2")
    await_move(host, "cordoned")
    kill_controller(cluster)
    until(lambda: counts(cluster)[2] == 0, "an empty broker 2")
    await_rest(host)
    assert all(len(it) == 3 for it in cluster.replicas("big"))
    assert len(host.run("ottla consume big --from-beginning -e").splitlines()) == 12 * 4000
    host.run("ottla config set 'cordoned.log.dirs=*' --broker 3")
    until(lambda: "blocked: broker 3 cannot be emptied" in host.run("ottla cluster balancer"), "the obstacle")
    host.run("ottla config delete ottla.balancer.enable")
    until(lambda: "ottla.rebalance" not in host.run("ottla config list"), "the removal of the notes")
    logs = "".join((it.folder / "node.log").read_text() for it in cluster.three)
    assert logs.count("self-balancing is blocked") == 1, logs


def balancer_relieves_a_disk_and_yields_to_kafkas_tool(cluster: Cluster) -> None:
    start(cluster)
    host = cluster[1]
    cluster[4].start()
    cluster.await_brokers(range(1, 5))
    cluster[3].run("fallocate -l $(($(df -B1 --output=avail disk | tail -1) - 140 * 1024 * 1024)) disk/other")
    host.run(f"{ENABLE} ottla.balancer.throttle.rate=100000")
    # Two partitions take a minute at this rate, so no further move starts.
    until(lambda: sum(it["reason"] == "disk" and it["topic"] == "big" for it in status(host)["moves"]) == 2, "the moves")
    moves = status(host)["moves"]
    assert all((it["from"], it["to"]) == (3, 4) for it in moves), moves
    assert host.run(f"{REASSIGN} --list").count("big-") == 2
    partitions = [{"topic": it["topic"], "partition": it["partition"], "replicas": [1, 2, 4]} for it in moves]
    host.write("moves.json", json.dumps({"version": 1, "partitions": partitions}))
    host.run(f"{REASSIGN} --cancel --reassignment-json-file moves.json")
    until(lambda: status(host) == {"state": "paused", "moves": [], "blocked": []}, "the pause")
    await_rest(host)
    assert all(3 in it for it in cluster.replicas("big"))
    host.run("ottla config set ottla.balancer.throttle.rate=100000000\nottla config delete ottla.rebalance.auto.paused")
    until(lambda: any(3 not in it for it in cluster.replicas("big")), "the relief")


CHECKS = (balancer_fills_a_new_broker_and_empties_a_cordoned_one, balancer_relieves_a_disk_and_yields_to_kafkas_tool)
