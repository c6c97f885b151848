"""Runs every procedure of docs/operations.md under load, on hosts that use the same ports.

usage: procedures.py OTTLA_BINARY FOLDER [PART_OF_A_NAME...]

Commands and files come from the page. A check fails if its section has a command, a file or a numbered
step that it does not run, or if an acknowledged record is not read back."""

import json
import re
import shutil
import signal
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition
from hosts import BOOTSTRAP, Cluster, Host, main, until

PAGE = Path(__file__).absolute().parents[3] / "docs/operations.md"
BLOCK = re.compile(r"(?ms)^ *```(\w*)\n(.*?)^ *```$")
HEALTHY = "ottla cluster health --wait"
RESTART = f"systemctl restart ottla\n{HEALTHY}"
JOINING = " --no-initial-controllers"
# The only setting that is not from the page. It saves time.
SMALL = "offsets.topic.num.partitions=3"


class Section:
    def __init__(self, text: str) -> None:
        self.blocks: list[tuple[str, str]] = BLOCK.findall(text)
        prose = BLOCK.sub("", text)
        self.spans = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", prose)]
        self.steps = len(re.findall(r"(?m)^\d+\. ", prose))
        self.used: set[str] = set()

    def block(self, index: int) -> str:
        self.used.add(self.blocks[index][1])
        return self.blocks[index][1]

    def span(self, part: str) -> str:
        """The first inline code that contains `part`."""
        return next(span for span in self.spans if part in span)

    def omitted(self, history: list[str]) -> list[str]:
        """What has not run. Inline code may give only the start of a command."""
        lines = [line for language, text in self.blocks if language == "sh" for line in text.splitlines()]
        inline = [span for span in self.spans if re.match(r"ottla |kafka-|systemctl ", span)]
        return ([text for _, text in self.blocks if text not in self.used] + [line for line in lines if line not in history]
                + [span for span in inline if not any(line.startswith(span) for line in history)])


PARTS = re.split(r"(?m)^##+ (.*)\n", PAGE.read_text())
SECTIONS = {heading: Section(text) for heading, text in zip(["", *PARTS[1::2]], PARTS[::2])}
START, ADD, QUORUM = (SECTIONS[name] for name in ("Start three nodes", "Add a node", "Add or remove a controller"))
CHECKS: dict[str, Callable[[Cluster], None]] = {}
COVERED: set[str] = set()
Procedure = Callable[[Cluster, Section], None]


def procedure(heading: str, steps: int = 0, variant: bool = False) -> Callable[[Procedure], None]:
    """Registers a check. Unless it is a variant, it must run all of its section."""
    def register(play: Procedure) -> None:
        def check(cluster: Cluster) -> None:
            section = SECTIONS[heading]
            assert variant or section.steps == steps, f"the section has {section.steps} steps, and the check {steps}"
            play(cluster, section)
            omitted = section.omitted([line for host in cluster.hosts for line in host.history])
            assert variant or not omitted, f"not run: {omitted}"
            assert cluster.writer.ident, "there was no load"
        CHECKS[play.__name__] = check
        if not variant:
            COVERED.add(heading)
    return register


def every_section_has_a_check(_: Cluster) -> None:
    for heading in SECTIONS.keys() - COVERED:
        section = SECTIONS[heading]
        assert heading in ("", "What to expect") and not section.blocks and not section.steps, f"nothing runs {heading!r}"


def start(cluster: Cluster, *settings: str, dynamic: bool = False) -> None:
    """Starts three nodes and the load. `{id}` in a setting is the node's id."""
    new_id, formatting, server = START.block(1).splitlines()
    cluster_id = cluster[1].run(new_id).strip()
    if dynamic:
        voters = ",".join(f"{host.id}@{host.name}:9093:{host.run(new_id).strip()}" for host in cluster.three)
        formatting += " " + QUORUM.span("--initial-controllers").replace("ID@HOST:PORT:DIRECTORY-ID,...", voters)
        settings += ("controller.quorum.voters", QUORUM.block(1).strip())
    for host in cluster.three:
        host.configure(START.block(0))
        host.set(SMALL, *(setting.format(id=host.id) for setting in settings))
        host.run(formatting.replace("node1", f"node{host.id}"), ID=cluster_id)
        host.start(server.replace("node1", f"node{host.id}"))
    cluster.await_brokers([1, 2, 3])
    cluster.start_load([1, 2, 3])


def add_broker(cluster: Cluster, host: Host) -> None:
    quorum = next(line for line in cluster[1].file.read_text().splitlines() if line.startswith("controller.quorum."))
    host.configure(ADD.block(0), controller=False)
    host.set("controller.quorum.bootstrap.servers", quorum)
    host.run(ADD.block(1).replace(JOINING, "") if ".voters" in quorum else ADD.block(1))
    cluster.await_brokers([it.id for it in cluster.hosts if it.node])


def await_voters(host: Host, ids: list[int]) -> None:
    def voters() -> list[int]:
        quorum = json.loads(host.run("ottla cluster describe --json"))["quorum"]
        return sorted(it["id"] for it in quorum["replicas"] if it["votes"]) if quorum else []
    until(lambda: voters() == ids, f"voters {ids}")


def lose_disk(host: Host, name: str = "ottla") -> None:
    host.stop(signal.SIGKILL)
    shutil.rmtree(host.folder / name)
    (host.folder / name).mkdir()


def lead(cluster: Cluster, first: int, *others: int) -> None:
    """Makes a broker the leader of `orders`, so that the final check reads its copy."""
    replicas = ",".join(map(str, (first, *others)))
    cluster[first].run(f"ottla partition reassign orders:0={replicas} orders:1={replicas}\nottla partition elect")
    await_leaders(cluster, [first, first])


def await_leaders(cluster: Cluster, ids: list[int]) -> None:
    def leaders() -> list[int]:
        return [it.leader for _, it in sorted(cluster.admin().list_topics(timeout=10).topics["orders"].partitions.items())]
    until(lambda: leaders() == ids, f"leaders {ids}")


@procedure("Start three nodes", steps=3)
def start_three_nodes(cluster: Cluster, page: Section) -> None:
    start(cluster)
    cluster[1].run(page.span("health"))
    cluster[1].run(page.span("doctor"))


@procedure("Add a node", steps=4)
def add_a_node(cluster: Cluster, page: Section) -> None:
    first = cluster[1]
    first.configure(page.block(0))
    first.set(SMALL)
    first.run(f'ottla storage format --config server.properties --cluster-id "$(ottla storage random-uuid)" {page.span("--standalone")}')
    first.start()
    cluster.await_brokers([1])
    cluster.start_load([1])
    for host in cluster.three[1:]:
        host.configure(page.block(0))
        host.run(page.block(1))
        host.run(page.span("add-controller"))
    for host in cluster.three:
        host.set(QUORUM.block(1).strip())
    add_broker(cluster, cluster[4])
    await_voters(first, [1, 2, 3])
    moves = [f"{topic}:{index}=2,3,4" for topic in ("orders", "__consumer_offsets") for index in range(len(cluster.replicas(topic)))]
    first.run(" ".join([page.span("reassign"), *moves]))
    until(lambda: "no reassignment" in first.run("ottla partition moves"), "the moves")
    first.run(RESTART)


@procedure("From Apache Kafka to Ottla, node by node", steps=5)
def migrate_from_kafka(cluster: Cluster, page: Section) -> None:
    kafka, ottla = "kafka-server-start.sh server.properties", f"{page.span('ottla server')} {page.span('.properties')}"
    for host in cluster.three:
        host.configure(START.block(0))
        host.set(SMALL, "num.io.threads=2", "background.threads=2")
        host.run("kafka-storage.sh format -t MkU3OEVBNTcwNTJENDM2Qk -c server.properties --release-version 4.0")
        host.start(kafka)
    cluster.await_brokers([1, 2, 3])
    cluster.start_load([1, 2, 3])
    for number, server in ((1, ottla), (2, ottla), (1, kafka), (3, ottla), (1, ottla)):
        cluster[number].stop()
        cluster[number].start(server)
        cluster[number].run(page.span("health"))
        cluster.await_traffic()
    for host in cluster.three:
        assert re.search(r"(?i)warn.*background\.threads", (host.folder / "node.log").read_text())
        host.set("num.io.threads", "background.threads")
    cluster[1].run(page.span("kafka-features.sh"))
    # Only a voter set in the metadata log can change.
    cluster[3].run("ottla cluster remove-controller 3\nottla cluster add-controller --config server.properties")


@procedure("Add or remove a controller", steps=3)
def add_or_remove_a_controller(cluster: Cluster, page: Section) -> None:
    start(cluster)
    second, fourth = cluster[2], cluster[4]
    second.run(page.block(0))
    for host in cluster.three:
        host.set("controller.quorum.voters", page.block(1).strip())
        host.run(RESTART)
    add, remove = page.block(2).splitlines()
    replicas = json.loads(second.run(page.span("describe")))["quorum"]["replicas"]
    directory = next(it["directoryId"] for it in replicas if it["id"] == 2)
    for command, argument, voters in ((remove, directory, [1, 3]), (add, "", [1, 2, 3]),
                                      (page.span("remove-controller"), "2", [1, 3]), (page.span("add-controller"), "", [1, 2, 3])):
        second.run(command, ID=argument, FILE="server.properties")
        await_voters(second, voters)
        cluster.await_traffic()
    fourth.configure(ADD.block(0))
    fourth.set(page.block(1).strip(), page.span("auto.join"))
    fourth.run(ADD.block(1))
    await_voters(second, [1, 2, 3, 4])
    fourth.stop()
    second.run(page.span("remove-controller"), ID=4)
    assert "no longer registered" in second.run(page.span("unregister-controller"), ID=4)
    fourth.configure(ADD.block(0), controller=False)
    fourth.start()
    cluster.await_brokers([1, 2, 3, 4])
    await_voters(second, [1, 2, 3])


@procedure("Rolling restart")
def rolling_restart(cluster: Cluster, page: Section) -> None:
    start(cluster)
    for host in cluster.three:
        host.run(page.block(0))
    cluster[3].run(page.block(1))
    await_leaders(cluster, [1, 3])


def without_add_controller(block: str) -> str:
    return re.sub(r".*add-controller.*\n", "", block)


@procedure("Replace a broker or its disk")
def replace_a_disk(cluster: Cluster, page: Section) -> None:
    start(cluster, dynamic=True)
    for host in cluster.three:
        lose_disk(host)
        host.run(page.block(0))
    await_voters(cluster[1], [1, 2, 3])
    add_broker(cluster, cluster[4])
    cluster[4].run("ottla partition reassign orders:0=1,2,4 orders:1=1,2,4")
    until(lambda: cluster.replicas("orders") == [[1, 2, 4]] * 2, "the moves")
    lose_disk(cluster[4])
    cluster[4].run(without_add_controller(page.block(0)))
    cluster.create("single", [[4]])
    lose_disk(cluster[4])
    *replace, health = without_add_controller(page.block(0)).splitlines()
    cluster[4].run("\n".join(replace))
    cluster[4].run(f"{HEALTHY} 3s", status=1)
    cluster.await_brokers([1, 2, 3, 4])
    cluster[4].run(f"{page.span('--unclean')} single:0\n{health}")
    lead(cluster, 4, 1, 2)


@procedure("Replace a broker or its disk", variant=True)
def replace_a_disk_of_a_static_voter(cluster: Cluster, page: Section) -> None:
    start(cluster)
    for host in cluster.three:
        lose_disk(host)
        host.run(without_add_controller(page.block(0)).replace(JOINING, ""))


@procedure("Replace a broker or its disk", variant=True)
def replace_one_of_two_disks(cluster: Cluster, page: Section) -> None:
    start(cluster, "log.dirs=/var/lib/ottla,/var/lib/ottla2", dynamic=True)
    for name in ("ottla2", "ottla"):
        lose_disk(cluster[2], name)
        cluster[2].run(page.block(0).replace(JOINING, f"{JOINING} {page.span('--ignore')}"))
    lead(cluster, 2, 1, 3)


def add_disk(cluster: Cluster, page: Section, block: str) -> None:
    host = cluster[1]
    host.set("log.dirs=/var/lib/ottla,/var/lib/ottla2")
    host.run(block, ID=host.run(page.span("cluster id")).strip())
    cluster.create("new", [[1, 2, 3]])
    until((host.folder / "ottla2/new-0").is_dir, "a partition on the new disk")


@procedure("Add a disk")
def add_a_disk(cluster: Cluster, page: Section) -> None:
    start(cluster, dynamic=True)
    add_disk(cluster, page, page.block(0))


@procedure("Add a disk", variant=True)
def add_a_disk_to_a_static_voter(cluster: Cluster, page: Section) -> None:
    start(cluster)
    add_disk(cluster, page, page.block(0).replace(JOINING, ""))


@procedure("Remove a broker")
def remove_a_broker(cluster: Cluster, page: Section) -> None:
    start(cluster, dynamic=True)
    add_broker(cluster, cluster[4])
    cordon = page.span("config set cordoned")
    cluster[3].run(cordon.replace("/var/lib", str(cluster[3].folder)))
    cluster[3].history.append(cordon)
    cluster[3].run("ottla topic create new --partitions 4")
    until(lambda: [sorted(it) for it in cluster.replicas("new")] == [[1, 2, 4]] * 4, "a topic that avoids broker 3")
    assert "broker 3 is unregistered" in cluster[3].run(page.block(0))
    await_voters(cluster[1], [1, 2])
    lead(cluster, 4, 1, 2)


@procedure("Remove a broker", variant=True)
def remove_a_dead_broker(cluster: Cluster, page: Section) -> None:
    start(cluster, dynamic=True)
    add_broker(cluster, cluster[4])
    lose_disk(cluster[3])
    assert "broker 3 is unregistered" in cluster[1].run(page.block(0).split("systemctl stop ottla\n")[1])
    await_voters(cluster[1], [1, 2])


@procedure("Rebalance")
def rebalance(cluster: Cluster, page: Section) -> None:
    start(cluster)
    add_broker(cluster, cluster[4])
    cluster[4].run(page.block(0))
    nodes = json.loads(cluster[4].run(f"{HEALTHY} --json"))["nodes"]
    assert sorted(node["replicas"] for node in nodes) == [3, 4, 4, 4], nodes
    lose_disk(cluster[3])
    cluster.await_brokers([1, 2, 4])
    cluster[1].run(page.block(1))
    until(lambda: cluster.replicas("orders") == [[1, 2, 4], [2, 4, 1]], "the moves")


@procedure("Racks, throttles and log directories")
def racks_throttles_and_log_directories(cluster: Cluster, page: Section) -> None:
    start(cluster, page.span("broker.rack") + "=rack{id}", page.span("replica.selector"))
    first, fourth, disk = cluster[1], cluster[4], SECTIONS["Add a disk"]
    fourth.configure(START.block(0), controller=False)
    fourth.set(page.span("broker.rack") + "=rack3")
    fourth.run(ADD.block(1).replace(JOINING, ""))
    cluster.await_brokers([1, 2, 3, 4])
    first.run("ottla topic create spread --partitions 4")
    until(lambda: [sorted(it)[:2] for it in cluster.replicas("spread")] == [[1, 2]] * 4, "a replica in each rack")
    statistics: list[str] = []
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "near", page.span("client.rack"): "rack2",
                         "statistics.interval.ms": 200, "stats_cb": statistics.append})
    consumer.assign([TopicPartition("orders", 0, 0)])
    until(lambda: consumer.consume(1000, 0.3) and statistics
          and json.loads(statistics[-1])["topics"]["orders"]["partitions"]["0"]["broker"] == 2, "a fetch from the follower")
    consumer.close()
    add_disk(cluster, disk, disk.block(0).replace(JOINING, ""))
    first.write(page.span(".json"), page.block(0))
    *moving, verify = page.block(1).splitlines()
    assert page.span("isFuture") in first.run("\n".join(moving))
    until(lambda: "Clearing broker-level throttles" in first.run(verify), "the move")
    assert (first.folder / "ottla2/orders-0").is_dir()
    until(lambda: "50000000" not in first.run("ottla config list --broker 1"), "the removal of the throttles")
    lead(cluster, 1, 2, 3)


@procedure("Recover after a power loss")
def recover_after_a_power_loss(cluster: Cluster, page: Section) -> None:
    """The page cache survives here. The suite `power-loss` also discards unsynced writes."""
    start(cluster)
    boot, wait = page.block(0).splitlines()
    for returning in ([3, 1, 2], [2, 3]):
        for host in cluster.three:
            assert host.node
            host.node.send_signal(signal.SIGSTOP)
        for host in cluster.three:
            host.stop(signal.SIGKILL)
        for number in returning:
            cluster[number].run(boot)
        if 1 not in returning:
            cluster.await_brokers(returning)
            cluster[2].run(page.block(1))
            cluster.await_traffic()
            cluster[1].run(boot)
        cluster[1].run(wait)
        cluster.await_traffic()


@procedure("Recover a journal")
def recover_a_journal(cluster: Cluster, page: Section) -> None:
    start(cluster)
    host = cluster[1]
    journal = host.folder / "ottla" / "ottla-journal"
    for is_lost in (False, True):
        cluster.await_traffic()
        until(journal.exists, "the journal")
        host.stop(signal.SIGKILL)
        if is_lost:
            journal.unlink()
            host.run(f"{page.span('storage verify')} {journal.parent}", status=1)
        else:
            host.run(page.block(0))
            assert not journal.with_name("ottla-journal-needed").exists()
        host.run(f"systemctl start ottla\n{HEALTHY}")
    # Every partition has a leader, so this must lose nothing.
    host.run(page.span("--unclean"))


@procedure("Restore a node from a backup")
def restore_a_node(cluster: Cluster, page: Section) -> None:
    start(cluster)
    host = cluster[1]
    volume, backup = host.folder / "ottla", host.folder / "backup"
    host.stop(signal.SIGTERM)
    shutil.copytree(volume, backup)
    host.run(f"systemctl start ottla\n{HEALTHY}")
    cluster.await_traffic()
    host.stop(signal.SIGKILL)
    shutil.rmtree(volume)
    backup.rename(volume)
    host.run(page.block(0))
    lead(cluster, 1, 2, 3)
    for number in (3, 1, 2):
        cluster[number].stop(signal.SIGTERM)
    host.run("\n".join(page.block(0).splitlines()[:2]))
    cluster[2].run("systemctl start ottla")
    host.run(page.block(1))
    cluster.await_traffic()
    cluster[3].run(f"systemctl start ottla\n{HEALTHY}")


@procedure("Recover from a per-address ban", steps=3)
def recover_from_a_ban(cluster: Cluster, page: Section) -> None:
    start(cluster)
    host = cluster[1]
    host.run("ottla config set max.connections.per.ip=0 max.connections.per.ip.overrides=192.0.2.99:1")
    until(lambda: host.run("ottla topic list", status=1), "the ban")
    stop, server = page.block(0).splitlines()
    host.run(stop)
    host.start(server)
    until(lambda: host.run(page.block(1)), "the broker")
    host.stop(signal.SIGINT)
    host.run(f"{page.span('systemctl')}\n{HEALTHY}")


main({"every_section_has_a_check": every_section_has_a_check, **CHECKS})
