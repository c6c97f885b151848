"""Runs group members as processes, and follows what they print."""

import collections
import subprocess
import sys
import threading

from records import INSTALLED, SOURCES
from suite import KAFKA

PROGRAMS = {
    "librdkafka": [sys.executable, SOURCES / "python/member.py"], "franz-go": [INSTALLED / "member"],
    "java": [KAFKA, "java", SOURCES / "java/Member.java"]}


def fast_groups(session_timeout_ms):
    """Broker properties with which groups of the new protocols change quickly."""
    timing = {
        f"group.{kind}.{bound}{key}": value for kind in ("consumer", "share", "streams") for bound in ("", "min.")
        for key, value in (("session.timeout.ms", session_timeout_ms), ("heartbeat.interval.ms", 300))}
    return timing | {
        "share.coordinator.state.topic.replication.factor": 1, "share.coordinator.state.topic.min.isr": 1,
        "share.coordinator.state.topic.num.partitions": 2, "group.streams.initial.rebalance.delay.ms": 0,
        "group.share.min.record.lock.duration.ms": 1000, "group.share.record.lock.duration.ms": 5000}


class Member:
    def __init__(self, program, words, log):
        self.owned, self.events, self.records = set(), [], []
        with log.open("ab") as errors:
            self.process = subprocess.Popen([*PROGRAMS[program], *words], stdout=subprocess.PIPE, stderr=errors, text=True)
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self):
        for line in self.process.stdout:
            event, *words = line.split()
            if event == "record":
                self.records.append((words[0], int(words[1])))
            else:
                self.events.append(event)
                (self.owned.add if event == "assigned" else self.owned.discard)(int(words[0]))

    def leave(self):
        self.process.terminate()
        self.process.wait(60)

    def kill(self):
        self.process.kill()
        self.process.wait(60)


def is_balanced(members, partitions):
    owned = [sorted(it.owned) for it in members]
    sizes = [len(it) for it in owned]
    assert sorted(index for it in owned for index in it) == list(range(partitions)) and max(sizes) - min(sizes) <= 1, owned


def deliveries(members):
    """The sorted delivery counts of each value."""
    counts = collections.defaultdict(list)
    for value, count in sorted(record for member in members for record in list(member.records)):
        counts[value].append(count)
    return dict(counts)
