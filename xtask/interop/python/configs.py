"""Sends the same configuration to Apache Kafka and to Ottla, and compares error codes and described values.

usage: configs.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: why` for each check, and exits with 1 if any failed.
The keys and their types come from Kafka's DescribeConfigs, so a key that a later Kafka adds is covered too."""

import contextlib
import itertools
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from config_wire import (
    APPEND,
    BOOLEAN,
    BROKER,
    CLIENT_METRICS,
    DELETE,
    DOUBLE,
    GROUP,
    INT,
    LIST,
    LONG,
    SET,
    SHORT,
    SUBTRACT,
    TOPIC,
    Change,
    Connection,
    Entry,
    Resource,
)
from secured import CLUSTER_ID
from suite import kafka, play, run

NODE, CLUSTER = (BROKER, "1"), (BROKER, "")
TOPIC_ALREADY_EXISTS = 36
RATES = ["leader.replication.throttled.rate", "follower.replication.throttled.rate", "replica.alter.log.dirs.io.max.bytes.per.second"]


class Case(NamedTuple):
    request: str
    key: str
    value: str | None


Outcomes = dict[Case, object]

# Dynamic in Kafka, read-only in Ottla.
READ_ONLY = {"config.providers", "metric.reporters", "principal.builder.class"}

# Spellings that Kafka rejects. Ottla accepts them, and stores the spelling on the right.
RESPELLED = {
    "GZIP": "gzip", "Producer": "producer", "logappendtime": "LogAppendTime", "REQUIRED": "required", "EARLIEST": "earliest",
    "+0:1": "0:1", "inf": "Infinity", "[::1]:9": "::1:9", ",127.0.0.1:9": "127.0.0.1:9", "a,a": "a", "delete,delete": "delete",
}


def is_accepted(outcome: object) -> bool:
    return outcome == 0 or isinstance(outcome, Entry)


def is_respelled(case: Case, kafkas: object, ottlas: object) -> bool:
    value = case.value or ""
    expected = value[1:] if value.startswith("\u00a0") else RESPELLED.get(value)
    if expected is None or is_accepted(kafkas):
        return False
    # Broker keys are only validated. The error is that of min.insync.replicas on a broker, whatever its value.
    return ottlas.value == expected if isinstance(ottlas, Entry) else ottlas == (40 if case[:2] == ("broker", "min.insync.replicas") else 0)


def is_flush_default(case: Case, kafkas: object, ottlas: object) -> bool:
    is_key = case.key in ("flush.messages", "log.flush.interval.messages")
    return is_key and repr(kafkas).replace(f"'{2**63 - 1}'", "'1'") == repr(ottlas).replace(f"'{2**63 - 1}'", "'1'")


# The deliberate differences. Each one tests a case, Kafka's outcome and Ottla's.
DELIBERATE: dict[str, Callable[[Case, object, object], bool]] = {
    "Ottla accepts more spellings, and stores Kafka's": is_respelled,
    "Ottla syncs every write by default": is_flush_default,
    "Ottla reads some keys only at startup": lambda case, _, ottlas: case.key in READ_ONLY and ottlas == 42,
    "Ottla does not move the listeners of its file": lambda case, kafkas, ottlas: (
        case.key == "listeners" and (kafkas, ottlas) == (0, 42) and "127.0.0.1" in case.value),
    "Ottla cannot check the name of a Java class": lambda case, _, ottlas: case.key == "ssl.engine.factory.class" and ottlas == 0,
    "Ottla rejects values that Kafka accepts and then fails to apply": lambda case, _, ottlas: not is_accepted(ottlas) and (
        case.value == "99999999999:1" or (case.key == "log.flush.interval.ms" and case.value.startswith("-"))),
    "Ottla drops empty items from throttled replicas": lambda case, kafkas, ottlas: (
        case.key.endswith("throttled.replicas") and isinstance(kafkas, Entry) and isinstance(ottlas, Entry)
        and kafkas.value == f"{ottlas.value},"),
    "Ottla allows APPEND and SUBTRACT on the lists of a subscription": lambda case, kafkas, _: case.key == "metrics" and (
        kafkas == 40 or case.request.startswith("after")) and "step" in case.request,
}

EDGES = [-131073, -131072, -3, -2, -1, 0, 1, 2, 3, 4, 9, 10, 17, 18, 22, 23, 1048575, 1048576, 2**31 - 1, 2**31, 2**63 - 1, 2**63]
WORDS = {
    "cleanup.policy": ["compact", " compact , delete ", "delete,compact", "delete,delete", "Compact", "compact,", ",", "none"],
    "compression.type": ["uncompressed", "zstd", "lz4", "snappy", " gzip ", "GZIP", "Producer", "none"],
    "timestamp.type": ["LogAppendTime", " CreateTime ", "logappendtime", "NoTimestampType"],
    "throttled.replicas": ["*", " * ", "0:1", "0:1, 1:1", "0:1,0:1", "0:1,", "*,", "*,0:1", "+0:1", "-1:1", "0", "0:1:2", "0 : 1", "99999999999:1"],
    "per.ip.overrides": ["127.0.0.1:9", "localhost:9, ::1:9", "127.0.0.1 : +9", "[::1]:9", "127.0.0.1", "127.0.0.1:x", "127.0.0.1:9,",
                         ",127.0.0.1:9", "a b:9", ":9", "127.0.0.2:-1", "127.0.0.1:2147483648"],
    "ssl.client.auth": ["required", "REQUIRED"],
    "offset.reset": ["earliest", "EARLIEST", "none", "by_duration", "by_duration:", "by_duration:PT1H", "by_duration:p1dt2h3m4.5s",
                     "by_duration:-PT1H", "by_duration:PT-1H61M", "by_duration:P1Y", "by_duration:PT", "by_duration:1h"],
    "isolation.level": ["read_committed", "READ_COMMITTED"],
    "match": ["client_id=a.*", "client_id = a, client_software_name=b", "client_id", "client_id=", "client_id=a=b", "other=a", "client_id=(",
              "client_id=[a", "client_id=*a", "client_id=a\\", "client_id=(?i)[a-z(]+\\(x{1}"],
}


def values_of(key: str, entry: Entry, edges: list[int]) -> list[str]:
    """Valid, boundary and invalid values for a key."""
    default = entry.value or ""
    values = [default, f" {default}\t", f"\u00a0{default}", "", "junk"]
    if entry.type in (INT, SHORT, LONG):
        usual = int(default or 7)
        near = [usual // 2 - 1, usual // 2, usual * 2, usual * 2 + 1]
        values += [*map(str, edges + near), f"{usual:+03}", f"{usual}.0", f"{usual}L"]
    elif entry.type == DOUBLE:
        values += ["0", "1", "-0", "-0.1", "1.1", ".25", "1.", "+0.10", "1e-3", "0.0001", "1e7", "1234567.5", "0.5d", "0.5F", "0,5", "NaN",
                   "Infinity", "inf", "1e999", "0x1p-1"]
    elif entry.type == BOOLEAN:
        values += ["true", "false", "TRUE", " False ", "1", "yes"]
    elif entry.type == LIST:
        values += ["a, b", "a,a", "a,,b"]
    values += [word for end, words in WORDS.items() if key.endswith(end) for word in words]
    return list(dict.fromkeys(values))


class Broker(Connection):
    """One of the two brokers."""

    marks = itertools.count(10**9)

    def wait(self) -> None:
        """Returns when the broker has applied all earlier changes. Kafka responds before that."""
        # Kafka shows a change of a topic before it applies the broker configuration of the same batch.
        for _ in range(2):
            mark, resource = str(next(self.marks)), (TOPIC, "mark")
            assert self.alter({resource: [("retention.ms", SET, mark)]})[resource].code == 0
            while (seen := self.describe({resource: ["retention.ms"]})[resource].get("retention.ms")) is None or seen.value != mark:
                time.sleep(0.002)

    def entries(self, resource: Resource) -> dict[str, Entry]:
        return self.describe({resource: None})[resource]


def compare(observe: Callable[[Broker], Outcomes]) -> None:
    with ThreadPoolExecutor() as pool:
        kafkas, ottlas = pool.map(observe, BROKERS)
    assert kafkas, "nothing was compared"
    wrong = []
    for case in {**kafkas, **ottlas}:
        expected, got = kafkas.get(case), ottlas.get(case)
        if expected != got:
            reasons = {reason for reason, applies in DELIBERATE.items() if applies(case, expected, got)}
            SEEN.update(reasons)
            if not reasons:
                wrong.append(f"{case.request} {case.key}={case.value!r}: Kafka {expected}, Ottla {got}")
    print(*wrong, sep="\n", file=sys.stderr)
    assert not wrong, f"{len(wrong)} of {len(kafkas)} cases differ: " + "; ".join(wrong[:8])


def cases_of(resource: Resource, edges: list[int]) -> list[tuple[str, str]]:
    entries = BROKERS[0].entries(resource)
    assert entries, f"Kafka describes nothing for {resource}"
    return [(key, value) for key, entry in entries.items() for value in values_of(key, entry, edges)] + [("no.such.key", "1")]


def set_and_describe(broker: Broker, kind: int, cases: list[tuple[str, str]], names: list[str], incremental: bool) -> Outcomes:
    """Sets each value on an empty resource, describes it, and empties the resource again."""
    request, outcomes = "IncrementalAlterConfigs" if incremental else "AlterConfigs", {}
    for start in range(0, len(cases), len(names)):
        batch = {(kind, name): case for name, case in zip(names, cases[start:], strict=False)}
        verdicts = broker.alter({at: [(key, SET, value)] for at, (key, value) in batch.items()}, incremental=incremental)
        broker.wait()
        described = broker.describe({at: [key] for at, (key, _) in batch.items()})
        for at, (key, value) in batch.items():
            outcomes[Case(request, key, value)] = verdicts[at].code or described[at].get(key)
        broker.alter({at: [] for at in batch}, incremental=False)
    return outcomes


TOPICS = [f"t{number}" for number in range(60)]


def topic_keys_in_create_topics() -> None:
    cases = cases_of((TOPIC, TOPICS[0]), EDGES)

    def observe(broker: Broker) -> Outcomes:
        verdicts = broker.create({f"new{at}": dict([case]) for at, case in enumerate(cases)}, validate_only=True)
        return {Case("CreateTopics", *case): verdicts[f"new{at}"].code for at, case in enumerate(cases)}
    compare(observe)


def topic_keys_in_incremental_alter_configs() -> None:
    cases = cases_of((TOPIC, TOPICS[0]), EDGES)
    compare(lambda broker: set_and_describe(broker, TOPIC, cases, TOPICS, incremental=True))


def topic_keys_in_alter_configs() -> None:
    cases = cases_of((TOPIC, TOPICS[0]), [-1, 0])
    compare(lambda broker: set_and_describe(broker, TOPIC, cases, TOPICS, incremental=False))


def group_and_client_metrics_keys() -> None:
    edges = [-1, 0, 1, 2, 3, 10, 11, 99, 100, 4000, 4001, 4999, 15000, 15001, 44999, 60000, 60001, 3600000, 3600001, 2**31]
    for kind in (GROUP, CLIENT_METRICS):
        cases = cases_of((kind, "g"), edges)
        names = [f"g{number}" for number in range(len(cases))]
        compare(lambda broker, kind=kind, cases=cases, names=names: set_and_describe(broker, kind, cases, names, incremental=True))


def dynamic_keys() -> dict[str, Entry]:
    entries = BROKERS[0].entries(NODE)
    dynamic = {key: entry for key, entry in entries.items() if not entry.read_only}
    return dynamic | dict.fromkeys(RATES, Entry(None, False, 0, False, (), LONG))


def validate(broker: Broker, cases: list[tuple[str, str]], incremental: bool = True) -> Outcomes:
    outcomes = {}
    for key, value in cases:
        # AlterConfigs replaces everything, and the cluster's min.insync.replicas must not be removed.
        kept = [] if incremental or key == "min.insync.replicas" else [("min.insync.replicas", SET, "1")]
        changes = {NODE: [(key, SET, value)], CLUSTER: [(key, SET, value), *kept]}
        verdicts = broker.alter(changes, validate_only=True, incremental=incremental)
        for at, scope in ((NODE, "broker"), (CLUSTER, "cluster")):
            outcomes[Case(scope if incremental else f"{scope} AlterConfigs", key, value)] = verdicts[at].code
    return outcomes


def dynamic_broker_keys() -> None:
    def edges(key: str) -> list[int]:
        return EDGES if key.endswith(("level", "segment.bytes", "size.max.bytes")) else [-3, -2, -1, 0, 1, 2**31 - 1, 2**31, 2**63]

    keys = dynamic_keys()
    cases = [(key, value) for key, entry in keys.items() for value in values_of(key, entry, edges(key))]
    compare(lambda broker: validate(broker, cases))
    few = [(key, value) for key, entry in keys.items() for value in (entry.value or "1", "0", "junk")]
    compare(lambda broker: validate(broker, few, incremental=False))


def static_unknown_and_listener_keys() -> None:
    dynamic = dynamic_keys()
    cases = [(key, entry.value or "1") for key, entry in BROKERS[0].entries(NODE).items() if entry.read_only]
    cases += [("no.such.key", "1"), ("log.initial.task.delay.ms", "1"), ("unstable.api.versions.enable", "true")]
    for key in ["max.connections", "max.connection.creation.rate", "num.network.threads", "ssl.keystore.type", "ssl.client.auth",
                "log.segment.bytes", "num.partitions", "plain.sasl.jaas.config"]:
        usual = dynamic[key].value if key in dynamic else "1"
        cases += [(f"listener.name.plaintext.{key}", value) for value in (usual, "0", "-1", "100", "junk")]
    compare(lambda broker: validate(broker, cases))


def change(resource: Resource, *changes: str) -> tuple[Resource, list[Change]]:
    """`key=value` sets, `key+=value` appends, `key-=value` subtracts, and `key` deletes."""
    def parse(text: str) -> Change:
        key, operation, value = re.fullmatch(r"([\w.]+)([+-]?=)?(.*)", text).groups()
        return key, {"=": SET, "+=": APPEND, "-=": SUBTRACT, None: DELETE}[operation], value if operation else None
    return resource, [parse(text) for text in changes]


def play_steps(steps: list[tuple[Resource, list[Change]]]) -> None:
    """Applies the steps in order. After each one, compares its keys and a topic that inherits the broker's defaults."""
    def observe(broker: Broker) -> Outcomes:
        outcomes = {}
        for number, (resource, changes) in enumerate(steps):
            keys = [key for key, _, _ in changes]
            verdict = broker.alter({resource: changes})[resource]
            outcomes[Case(f"step {number} {resource}", ",".join(keys), str(changes))] = verdict.code
            broker.wait()
            shown = {resource: keys} | ({NODE: keys, (TOPIC, TOPICS[1]): None} if resource[0] == BROKER else {})
            for at, entries in broker.describe(shown).items():
                outcomes |= {Case(f"after step {number} {at}", key, None): entry for key, entry in entries.items()}
        return outcomes
    compare(observe)


def append_and_subtract() -> None:
    topic, throttled = (TOPIC, TOPICS[0]), "leader.replication.throttled.replicas"
    lists = ["+=compact", "+=compact", "-=delete", "-=junk", "+=junk", "+=", "-=compact", "+=delete,compact,delete", "+= compact", ""]
    steps = [change(topic, f"cleanup.policy{step}") for step in lists]
    steps += [change(topic, f"{throttled}{step}") for step in ["+=0:1", "+=1:1,0:1", "+=*", "-=0:1,1:1", "+=*", ""]]
    steps += [change(at, f"log.cleanup.policy{step}") for at in (CLUSTER, NODE) for step in ["+=compact", "+=junk", "-=delete"]]
    steps += [change(topic, "cleanup.policy+=delete"), change(NODE, "log.cleanup.policy"), change(CLUSTER, "log.cleanup.policy")]
    steps += [change(topic, "retention.ms+=1"), change(topic, "no.such.key-=1"), change(NODE, "log.retention.ms+=1"),
              change(NODE, "no.such.key+=1"), change((CLIENT_METRICS, "m"), "metrics+=a,b"), change((CLIENT_METRICS, "m"), "metrics-=a"),
              change((GROUP, "g"), "share.isolation.level+=a")]
    play_steps(steps)


def rules_between_keys() -> None:
    topic, per_ip, overrides = (TOPIC, TOPICS[2]), "max.connections.per.ip", "max.connections.per.ip.overrides"
    play_steps([
        change(topic, "min.compaction.lag.ms=10", "max.compaction.lag.ms=9"),
        change(topic, "min.compaction.lag.ms=10", "max.compaction.lag.ms=10"),
        change(topic, "max.compaction.lag.ms=9"),
        change(topic, "retention.ms=10", "local.retention.ms=11"),
        change(topic, "remote.log.copy.disable=true", "remote.log.delete.on.disable=true"),
        change(CLUSTER, f"{per_ip}=0"),
        change(CLUSTER, f"{per_ip}=0", f"{overrides}=localhost:100"),
        change(CLUSTER, overrides),
        change(NODE, f"{overrides}="),
        change(CLUSTER, per_ip, overrides),
        change(CLUSTER, "log.local.retention.ms=5000000"),
        change(NODE, "log.retention.ms=4999999"),
        change(NODE, "log.retention.ms=-1", "log.local.retention.ms=-1"),
        change(NODE, "log.retention.ms"),
        change(NODE, "log.retention.bytes=10", "log.local.retention.bytes=11"),
        change(NODE, "log.retention.bytes=10", "log.local.retention.bytes=-1"),
        change(NODE, "log.retention.ms", "log.local.retention.ms"),
        change(CLUSTER, "log.local.retention.ms"),
        change(CLUSTER, "log.retention.ms=-2"),
        change(CLUSTER, "log.retention.ms"),
        change(CLUSTER, "log.cleaner.min.compaction.lag.ms=10", "log.cleaner.max.compaction.lag.ms=20"),
        change((TOPIC, TOPICS[3]), "max.compaction.lag.ms=9"),
        change((TOPIC, TOPICS[4]), "min.compaction.lag.ms=21"),
        change(CLUSTER, "log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
        change(CLUSTER, "num.io.threads=16"),
        change(NODE, "num.io.threads=33"),
        change(NODE, "num.io.threads=32"),
        change(NODE, "num.io.threads"),
        change(CLUSTER, "num.io.threads"),
        change(NODE, "min.insync.replicas=2"),
        change(CLUSTER, "min.insync.replicas"),
    ])


def spellings(keys: dict[str, Entry]) -> Iterator[str]:
    """Each key at its default, in a spelling that Kafka does not use itself."""
    for key, entry in keys.items():
        # Kafka accepts blanks around an assignment interval, and then applies none of the broker's configuration.
        is_left_out = key in READ_ONLY | {"listeners"} or key.startswith(("ssl.", "sasl.")) or key.endswith(("insync.replicas", "assignment.interval.ms"))
        if entry.value is not None and not is_left_out:
            spelled = {BOOLEAN: entry.value.upper(), DOUBLE: f"+{entry.value}"}.get(entry.type, entry.value)
            yield f"{key}= {int(spelled):+025} " if entry.type in (INT, LONG) else f"{key}= {spelled} "


def described_broker_values() -> None:
    changes = [*spellings(dynamic_keys()), "log.retention.ms=+0100000000", "log.roll.ms=0100000", f"{RATES[0]}=+05", "no.such.key= 1"]
    deletes = [text.split("=")[0] for text in changes]
    play_steps([change(CLUSTER, *changes), change(NODE, *changes), change(NODE, *deletes), change(CLUSTER, *deletes)])


def every_listed_difference_still_exists() -> None:
    assert SEEN == set(DELIBERATE), set(DELIBERATE) - SEEN


def store_unusual_spellings(ottla: Broker) -> dict[Resource, dict[str, Entry]]:
    """Stores values that Kafka could not load as they are typed. Returns how Ottla describes them."""
    steps = dict([
        change((TOPIC, TOPICS[5]), "compression.type=GZIP", "message.timestamp.type=logappendtime", "retention.ms=\u00a0100000",
               "leader.replication.throttled.replicas=,+0:1, 1:1"),
        change(CLUSTER, "compression.type=Lz4", "log.cleaner.io.max.bytes.per.second=inf", "group.share.assignment.interval.ms= 500"),
        change(NODE, "max.connections.per.ip.overrides=,[::1]:100", "ssl.client.auth=NONE"),
        change((GROUP, "g"), "share.auto.offset.reset=EARLIEST", "share.session.timeout.ms= 50000"),
    ])
    verdicts = ottla.alter(steps)
    assert all(verdict.code == 0 for verdict in verdicts.values()), verdicts
    return ottla.describe({resource: [key for key, _, _ in changes] for resource, changes in steps.items()})


def kafka_errors(log: str) -> list[str]:
    """The errors in Kafka's log, with their stack traces, except two that only report a slow machine.

    A node retries the requests that reach its controller while that still replays the log."""
    timing = re.compile(
        r" ERROR (\[ControllerApis .* Unexpected error handling request .*\n.*NotControllerException: "
        r"|\[QuorumController id=1\] Exceptionally slow controller event )")
    entries = re.split(r"^(?=\[\d{4}-)", log, flags=re.MULTILINE)
    return [entry for entry in entries if " ERROR " in entry and not timing.search(entry)]


def only_timing_errors_of_kafka_are_ignored() -> None:
    request = "ERROR [ControllerApis nodeId=1] Unexpected error handling request RequestHeader(apiKey=CONTROLLER_REGISTRATION)\n"
    entries = [f"[2027-01-03 02:37:04,485] {text}\n" for text in [
        request + "CompletionException: NotControllerException: The active controller appears to be node 1.\n\tat a.B",
        request + "CompletionException: UnsupportedVersionException\n\tat a.B",
        "ERROR [QuorumController id=1] Exceptionally slow controller event handleCommit[baseOffset=0] took 2474 ms.",
        "ERROR Cluster default configs could not be applied\nConfigException: Invalid value Lz4",
    ]]
    assert kafka_errors("".join(entries)) == entries[1::2]


def free_ports() -> int:
    """The first of four free ports in a row, below the range for outgoing connections."""
    for first in range(12000 + os.getpid() % 1000 * 4, 20000, 4):
        try:
            for port in range(first, first + 4):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            continue
        return first
    raise OSError("no free ports")


def connect(port: int) -> Broker:
    """Waits until the broker can create topics, and creates those that the checks use."""
    deadline = time.monotonic() + 120
    while True:
        try:
            broker = Broker(port)
            verdicts = broker.create({name: {} for name in [*TOPICS, "mark"]})
            assert all(verdict.code in (0, TOPIC_ALREADY_EXISTS) for verdict in verdicts.values()), verdicts
        except (OSError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
        else:
            broker.wait()
            return broker


CHECKS = [
    topic_keys_in_create_topics, topic_keys_in_incremental_alter_configs, topic_keys_in_alter_configs, group_and_client_metrics_keys,
    dynamic_broker_keys, static_unknown_and_listener_keys, append_and_subtract, rules_between_keys, described_broker_values,
    every_listed_difference_still_exists, only_timing_errors_of_kafka_are_ignored,
]
# Kafka, then Ottla.
BROKERS: list[Broker] = []
SEEN: set[str] = set()


@contextlib.contextmanager
def running_kafka(folder: pathlib.Path, port: int) -> Iterator[None]:
    pid = int(kafka("start", folder, port))
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def main(binary: str, folder: pathlib.Path) -> bool:
    shutil.rmtree(folder, ignore_errors=True)
    port = free_ports()

    def kafka_loads_what_ottla_stored() -> None:
        described = store_unusual_spellings(BROKERS[1])
        ottla.terminate()
        assert ottla.wait(60) == 0
        with running_kafka(folder / "ottla", port + 2):
            loaded = connect(port + 2).describe({resource: list(entries) for resource, entries in described.items()})
        assert loaded == described, f"Kafka {loaded}, Ottla {described}"
        errors = kafka_errors((folder / "ottla/broker.out").read_text())
        assert not errors, errors[:3]

    with running_kafka(folder / "kafka", port):
        # The same file, with other ports and another directory.
        text = (folder / "kafka/server.properties").read_text().replace(str(folder / "kafka"), str(folder / "ottla"))
        properties = folder / "ottla.properties"
        properties.write_text(text.replace(f":{port}", f":{port + 2}").replace(f":{port + 1}", f":{port + 3}"))
        run([binary, "storage", "format", "--standalone", "-t", CLUSTER_ID, "-c", properties])
        with (folder / "ottla.log").open("wb") as log, subprocess.Popen([binary, "server", properties], stdout=log, stderr=log) as ottla:
            try:
                BROKERS.extend([connect(port), connect(port + 2)])
                return play([*CHECKS, kafka_loads_what_ottla_stored])
            finally:
                ottla.kill()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], pathlib.Path(sys.argv[2]).absolute()))
