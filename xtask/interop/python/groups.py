"""Runs consumer, share and streams groups with real clients and tools, and moves live groups between Kafka and Ottla.

usage: groups.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import itertools
import json
import pathlib
import re
import shutil
import signal
import sys
import time

from members import PROGRAMS, Member, deliveries, fast_groups, is_balanced
from records import (
    configure,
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
PORTS = free_ports(3, 20600)
ADDRESS = ",".join(f"127.0.0.1:{port}" for port in PORTS[:2])
SERVER = ["--bootstrap-server", ADDRESS]
PARTITIONS = 6
CONSUMER_GROUPS = "consumer.group.ConsumerGroupCommand"
NUMBERS = itertools.count()
PROCESSES = []
# The members and applications that stay up while the brokers change.
LIVE = {}


def join(program, kind, group, topic=None):
    member = Member(program, [kind, ADDRESS, group, topic or group], FOLDER / f"{program}.log")
    PROCESSES.append(member.process)
    return member


def send(topic, prefixes=("accept",), count=30):
    values = [f"{prefix}{next(NUMBERS)}" for _ in range(count) for prefix in prefixes]
    write(ADDRESS, topic, [{"value": value, "partition": index // len(prefixes) % PARTITIONS} for index, value in enumerate(values)])
    return values


def consume_once(members, topic):
    values = send(topic)

    def attempt():
        seen = deliveries(members)
        assert [len(seen.get(value, [])) for value in values] == [1] * len(values), seen
    eventually(attempt)


def ottla_group(*words):
    return json.loads(run([OTTLA, "group", *SERVER, *words, "--json"]))


def has_type(group, kind):
    eventually(lambda: expect(rf"^\[\('{kind}', 'Stable'\)\]$", str([(it["type"].lower(), it["state"]) for it in ottla_group("list") if it["group"] == group])))


def has_no_lag(group):
    eventually(lambda: expect(r"^\{0\}$", str({it["lag"] for it in ottla_group("describe", group)["partitions"]})))


def create_queue(group):
    configure(ADDRESS, "group", group, {"share.auto.offset.reset": "earliest"})
    create(ADDRESS, [group], PARTITIONS)


def process_queue(members, topic):
    values = send(topic, ("accept", "release", "reject"), 12) + send(topic, ("poison",), 1)
    expected = {"accept": [1], "reject": [1], "release": [1, 2], "poison": [1, 2, 3, 4, 5]}

    def attempt():
        seen = deliveries(members)
        wrong = {value: seen.get(value) for value in values if seen.get(value) != expected[value.rstrip("0123456789")]}
        assert not wrong, wrong
    eventually(attempt)
    has_no_lag(topic)
    attempt()


class Sums:
    """A Streams application in a streams group, and the result that it must compute."""

    def __init__(self, name, guarantee):
        self.name, self.guarantee, self.sums = name, guarantee, {}
        create(ADDRESS, [f"{name}-in", f"{name}-out"], PARTITIONS)

    def start(self, instance):
        settings = {
            "bootstrap.servers": ADDRESS, "application.id": self.name, "group.protocol": "streams", "processing.guarantee": self.guarantee,
            "state.dir": FOLDER / f"state{instance}", "statestore.cache.max.bytes": 0, "commit.interval.ms": 300,
            "application.server": f"127.0.0.1:{7000 + instance}"}
        words = (f"{key}={value}" for key, value in settings.items())
        PROCESSES.append(start_java("streams", "Sums.java", FOLDER / "streams.log", f"{self.name}-in", f"{self.name}-out", *words))
        return PROCESSES[-1]

    def feed(self):
        records = [{"key": b"key%d" % (number % 20), "value": str(number)} for number in range(200)]
        write(ADDRESS, f"{self.name}-in", records)
        for record in records:
            self.sums[record["key"]] = self.sums.get(record["key"], 0) + int(record["value"])

    def verify(self):
        def attempt():
            assert fold(read(ADDRESS, f"{self.name}-out", PARTITIONS)) == {key: b"%d" % total for key, total in self.sums.items()}
        self.feed()
        eventually(attempt, 150)


def verify_live_groups():
    consume_once(LIVE["consumers"], "live")
    eventually(lambda: is_balanced(LIVE["consumers"], PARTITIONS))
    assert not any("lost" in it.events for it in LIVE["consumers"]), "a member was fenced"
    has_no_lag("live")
    for group in ("queue0", "queue1"):
        process_queue(LIVE[group], group)
        assert not any(len(set(counts)) < len(counts) for counts in deliveries(LIVE[group]).values()), "a delivery was repeated"
    LIVE["sums"].verify()
    has_type("live", "consumer")
    has_type("live-sums", "streams")


def compact_offsets():
    """Waits until the cleaner has passed everything that the groups have written so far."""
    def ends(node):
        return {it.name: max(int(log.stem) for log in it.glob("*.log")) for it in (node.properties.parent / "data").glob("__consumer_offsets-*")}

    def attempt():
        for node, before in bases:
            lines = (node.properties.parent / "data/cleaner-offset-checkpoint").read_text()
            cleaned = {f"{topic}-{index}": int(offset) for topic, index, offset in re.findall(r"(\S+) (\d+) (\d+)", lines)}
            assert all(cleaned.get(name, 0) > base for name, base in before.items()), (cleaned, before)
        return True
    configure(ADDRESS, "topic", "__consumer_offsets", {"segment.ms": 500, "min.cleanable.dirty.ratio": 0, "delete.retention.ms": 100})
    bases = [(node, ends(node)) for node in (FIRST, SECOND)]

    def roll_and_attempt():
        for group in ("roll0", "roll1"):
            run([OTTLA, "group", *SERVER, "reset-offsets", group, "-t", "live", "--to-earliest"])
        return attempt()
    eventually(roll_and_attempt)


def stop_last_broker(node: Node) -> None:
    """Pauses the librdkafka members while a Kafka broker shuts down.

    Once Kafka's last broker is fenced, its Metadata responses list no brokers. librdkafka 2.16 then
    discards all its broker handles, and sometimes never bootstraps again. The member keeps its partitions, but sends no
    heartbeats. See https://github.com/confluentinc/librdkafka/issues/5301."""
    members = [it for it in PROCESSES if PROGRAMS["librdkafka"][-1] in it.args and OTTLA not in node.process.args]
    for member in members:
        member.send_signal(signal.SIGSTOP)
    try:
        node.stop()
    finally:
        for member in members:
            member.send_signal(signal.SIGCONT)


def replace_brokers(start):
    SECOND.stop()
    stop_last_broker(FIRST)
    for node in (FIRST, SECOND):
        start(node)
    wait_for_brokers(ADDRESS, 2)


def groups_of_a_mixed_cluster_work():
    for node in (FIRST, SECOND):
        kafka("storage", "format", "-t", CLUSTER_ID, "-c", node.properties, *(["--standalone"] if node is FIRST else []))
    FIRST.start_kafka()
    SECOND.start(OTTLA, "server")
    wait_for_brokers(ADDRESS, 2)
    create(ADDRESS, ["live"], PARTITIONS)
    # Consecutive names have different coordinators.
    for group, program in (("queue0", "librdkafka"), ("queue1", "franz-go")):
        create_queue(group)
        LIVE[group] = [join(program, "share", group)]
    for group, kind in (("live", "consumer"), ("live-sums", "streams")):
        configure(ADDRESS, "group", group, {f"{kind}.session.timeout.ms": 60_000})
    LIVE["consumers"] = [join("librdkafka", "consumer", "live"), join("java", "consumer", "live", "^li.e")]
    eventually(lambda: is_balanced(LIVE["consumers"], PARTITIONS))
    LIVE["sums"] = Sums("live-sums", "exactly_once_v2")
    LIVE["sums"].start(0)
    verify_live_groups()


def api_versions_are_kafkas_without_telemetry():
    served = re.split(r"(?m)^(?=127)", kafka("class", "org.apache.kafka.tools.BrokerApiVersionsCommand", *SERVER))[1:]
    theirs, ours = ({line.strip(" \t,") for line in it.splitlines()[1:] if "usable" in line} for it in sorted(served))
    assert len(ours) > 70 and {it for it in theirs - ours if "Telemetry" not in it} == set(), theirs - ours


def live_groups_survive_a_move_to_kafka():
    compact_offsets()
    replace_brokers(Node.start_kafka)
    verify_live_groups()


def live_groups_survive_a_move_from_kafka_to_ottla():
    compact_offsets()
    replace_brokers(lambda node: node.start(OTTLA, "server"))
    verify_live_groups()


def consumers_join_leave_and_are_killed():
    create(ADDRESS, ["orders"], PARTITIONS)
    members = []
    for program in PROGRAMS:
        members.append(join(program, "consumer", "orders"))
        eventually(lambda: is_balanced(members, PARTITIONS))
        consume_once(members, "orders")
    for (index, program), end in itertools.product(enumerate(PROGRAMS), (Member.leave, Member.kill)):
        has_no_lag("orders")
        end(members[index])
        others = members[:index] + members[index + 1:]
        eventually(lambda others=others: is_balanced(others, PARTITIONS), 4 if end is Member.leave else 60)
        members[index] = join(program, "consumer", "orders")
        eventually(lambda: is_balanced(members, PARTITIONS))
        consume_once(members, "orders")
        assert not any("lost" in it.events for it in members)
    has_type("orders", "consumer")
    LIVE["orders"] = members


def group_migrates_in_both_directions_without_repeating_a_record():
    for program in ("java", "librdkafka"):
        group = f"mixed-{program}"
        create(ADDRESS, [group], PARTITIONS)
        members = [join(program, "classic", group) for _ in range(2)]
        for kind, change in (("classic", None), ("consumer", "join"), ("classic", "leave")):
            if change == "join":
                members.append(join("franz-go", "consumer", group))
            elif change == "leave":
                members.pop().leave()
            eventually(lambda members=members: is_balanced(members, PARTITIONS))
            has_type(group, kind)
            consume_once(members, group)
            has_no_lag(group)
        assert not any("lost" in it.events for it in members) and all(len(it) == 1 for it in deliveries(members).values())
        for member in members:
            member.kill()


def share_consumers_release_reject_and_get_redeliveries():
    for program in PROGRAMS:
        group = f"jobs-{program}"
        create_queue(group)
        members = [join(program, "share", group) for _ in range(2)]
        eventually(lambda group=group: expect("^2$", str(ottla_group("describe", group)["members"])))
        process_queue(members, group)
        members.pop().kill()
        # The member's last fetch would acquire records for as long as it waits.
        time.sleep(2)
        process_queue(members, group)
        members.pop().leave()


def streams_applications_compute_with_standbys():
    for name, guarantee in (("plain", "at_least_once"), ("exact", "exactly_once_v2")):
        configure(ADDRESS, "group", name, {"streams.num.standby.replicas": 1})
        sums = Sums(name, guarantee)
        instances = [sums.start(number) for number in (1, 2)]
        eventually(lambda name=name: expect(r"(?s)(STANDBY: ?0:\[\d,\d,\d\].*){2}", streams_groups("--describe", "--members", "--group", name)), 120)
        sums.verify()
        # Without transactions, a kill repeats what is not committed.
        if guarantee == "at_least_once":
            has_no_lag(name)
        else:
            sums.feed()
        instances.pop().kill()
        sums.verify()
        instances[0].terminate()
        instances[0].wait(60)


def tool(name, *words):
    return kafka("class", f"org.apache.kafka.tools.{name}", *SERVER, *words, status=None)


def streams_groups(*words):
    return tool("streams.StreamsGroupCommand", *words)


def tools_list_describe_reset_and_delete_groups():
    expect(r"(?s)(?=.*live\s+Consumer\s+consumer)(?=.*queue0\s+Share\s+share)(?=.*live-sums\s+Streams\s+streams)", tool("GroupsCommand", "--list"))
    expect(r"live\s+live\s+5\s+(\d+)\s+\1\s+0\s+\S{20}", tool(CONSUMER_GROUPS, "--describe", "--group", "live"))
    expect(r"uniform\s+Stable\s+\d+\s+\d+\s+2", tool(CONSUMER_GROUPS, "--describe", "--state", "--verbose", "--group", "live"))
    share, group = "consumer.group.ShareGroupCommand", ["--group", "jobs-java"]
    eventually(lambda: expect("Empty", tool(share, "--describe", "--state", *group)))
    expect(r"jobs-java\s+jobs-java\s+5\s+12\s+0", tool(share, "--describe", *group))
    expect(r"queue0:0,1,2,3,4,5", tool(share, "--describe", "--members", "--group", "queue0"))
    expect(r"jobs-java\s+5\s+0", tool(share, "--reset-offsets", "--to-earliest", "--execute", "--topic", "jobs-java", *group))
    again = join("librdkafka", "share", "jobs-java")
    eventually(lambda: expect("^74$", str(len(deliveries([again])))))
    expect("not empty|NON_EMPTY|GroupNotEmpty", tool(share, "--delete", *group))
    again.leave()
    expect("Successful", tool(share, "--delete-offsets", "--topic", "jobs-java", *group))
    expect("successful", tool(share, "--delete", "--group", "jobs-franz-go", *group))
    expect(r"live-sums\s+live-sums-in\s+5\s+\d", streams_groups("--describe", "--group", "live-sums"))
    eventually(lambda: expect("Empty", streams_groups("--describe", "--state", "--group", "plain")))
    expect("successful", streams_groups("--delete", "--delete-all-internal-topics", "--group", "plain"))
    for member in LIVE.get("orders", []):
        member.leave()
    expect("successful", tool(CONSUMER_GROUPS, "--delete", "--group", "orders"))
    assert not {"jobs-java", "plain", "orders"} & {it["group"] for it in ottla_group("list")}


def kafka_loads_everything_that_ottla_has_written():
    expected = {it["group"]: it["type"].lower() for it in ottla_group("list")}
    for is_compacted in (False, True):
        if is_compacted:
            replace_brokers(lambda node: node.start(OTTLA, "server"))
            time.sleep(1)
            compact_offsets()
        replace_brokers(Node.start_kafka)
        verify_live_groups()
        assert {it["group"]: it["type"].lower() for it in ottla_group("list")} == expected
    assert not re.search(r"Failed to load metadata|Replaying record .* failed", FIRST.log() + SECOND.log())


shutil.rmtree(FOLDER, ignore_errors=True)
PROPERTIES = single_node(PORTS[0], PORTS[2]) | fast_groups(6000)
FIRST = Node(FOLDER / "first", PROPERTIES)
SECOND = Node(FOLDER / "second", PROPERTIES | {"process.roles": "broker", "node.id": 2, "listeners": f"PLAINTEXT://127.0.0.1:{PORTS[1]}"})
try:
    failed = play([
        groups_of_a_mixed_cluster_work, api_versions_are_kafkas_without_telemetry, live_groups_survive_a_move_to_kafka,
        live_groups_survive_a_move_from_kafka_to_ottla, consumers_join_leave_and_are_killed,
        group_migrates_in_both_directions_without_repeating_a_record, share_consumers_release_reject_and_get_redeliveries,
        streams_applications_compute_with_standbys, tools_list_describe_reset_and_delete_groups, kafka_loads_everything_that_ottla_has_written])
finally:
    for process in PROCESSES:
        process.kill()
    for node in (FIRST, SECOND):
        node.kill()
sys.exit(failed)
