"""A librdkafka member of a group. It leaves the group on SIGTERM.

usage: member.py classic|consumer|share ADDRESS GROUP TOPIC

It prints `assigned N`, `revoked N` or `lost N` for a partition, and `record VALUE DELIVERY_COUNT`. A share consumer
acknowledges by the start of the value: `reject`, `release` (the first delivery), `poison` (always released), or else it
accepts."""

import functools
import signal
import sys
import threading

from confluent_kafka import AcknowledgeType, Consumer, ShareConsumer

KIND, ADDRESS, GROUP, TOPIC = sys.argv[1:]
CONFIG = {"bootstrap.servers": ADDRESS, "group.id": GROUP}
STOP = threading.Event()


def report(event, _, partitions):
    for it in partitions:
        print(event, it.partition, flush=True)


def consume():
    classic = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 300, "partition.assignment.strategy": "cooperative-sticky"}
    own = {"group.protocol": KIND, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 200}
    consumer = Consumer(CONFIG | own | (classic if KIND == "classic" else {}))
    events = {"on_assign": "assigned", "on_revoke": "revoked", "on_lost": "lost"}
    consumer.subscribe([TOPIC], **{name: functools.partial(report, event) for name, event in events.items()})
    while not STOP.is_set():
        message = consumer.poll(0.1)
        if message is not None and message.error() is None:
            print("record", message.value().decode(), 0, flush=True)
    consumer.close()


def share():
    consumer = ShareConsumer(CONFIG | {"share.acknowledgement.mode": "explicit"})
    consumer.subscribe([TOPIC])
    while not STOP.is_set():
        for message in consumer.poll(0.1):
            value, count = message.value().decode(), message.delivery_count()
            print("record", value, count, flush=True)
            if value.startswith("poison") or (value.startswith("release") and count == 1):
                consumer.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                consumer.acknowledge(message, AcknowledgeType.REJECT if value.startswith("reject") else AcknowledgeType.ACCEPT)
        consumer.commit_sync(10)
    consumer.close()


signal.signal(signal.SIGTERM, lambda *_: STOP.set())
(share if KIND == "share" else consume)()
