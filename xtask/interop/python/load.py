"""A steady load for suites in which nodes come and go, and what must have become of it."""

import collections
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

SECURITY = {}


def within(attempt, seconds=90):
    """Tries again what clients try again."""
    ends_by = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except (AssertionError, KafkaException):
            if time.monotonic() > ends_by:
                raise
            time.sleep(0.3)


class Writer(threading.Thread):
    """Writes numbers, twenty after each `pause`, and keeps where each was acknowledged. What librdkafka does not bring
    there by trying again is a failure."""

    def __init__(self, bootstrap, topic, partitions, pause=0.01):
        super().__init__(daemon=True)
        self.bootstrap, self.topic, self.partitions, self.pause = bootstrap, topic, partitions, pause
        self.acknowledged, self.failures, self.over = {}, [], threading.Event()

    def run(self):
        producer = Producer(SECURITY | {"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "linger.ms": 5, "log_level": 0})
        number = 0
        while not self.over.wait(self.pause):
            for _ in range(20):
                producer.produce(self.topic, str(number), partition=number % self.partitions, on_delivery=self.told)
                number += 1
            producer.poll(0)
        left = producer.flush(90)
        self.failures += [f"{left} records are never acknowledged"] if left else []

    def told(self, error, record):
        if error:
            self.failures.append(error)
        else:
            self.acknowledged[int(record.value())] = record.partition(), record.offset()

    def finish(self):
        self.over.set()
        self.join(120)
        assert self.acknowledged and not self.failures, self.failures[:3]

    def check_log(self):
        """Whether each record is where it was acknowledged, once and in its order."""
        reader = Consumer(SECURITY | {"bootstrap.servers": self.bootstrap, "group.id": "unused", "enable.auto.commit": False, "log_level": 0})
        parts = [TopicPartition(self.topic, at, 0) for at in range(self.partitions)]
        written = sum(reader.get_watermark_offsets(part, 30)[1] for part in parts)
        reader.assign(parts)
        found, places = collections.defaultdict(list), {}
        while len(places) < written:
            records = reader.consume(min(written - len(places), 10_000), 20)
            assert records, f"{len(places)} of {written} records are given"
            for record in records:
                assert not record.error(), record.error()
                found[record.partition()].append(int(record.value()))
                places[int(record.value())] = record.partition(), record.offset()
        reader.close()
        for at, numbers in found.items():
            assert all(one < next for one, next in zip(numbers, numbers[1:])), f"partition {at} has a record twice, or out of its order"
        # librdkafka has no offset for a failed batch that the success of a later one shows to be stored.
        wrong = [number for number, (partition, offset) in self.acknowledged.items()
                 if number not in places or (partition, offset) not in (places[number], (places[number][0], None))]
        examples = [f"{it} acknowledged at {self.acknowledged[it]}, found at {places.get(it)}" for it in wrong[:3]]
        assert not wrong, f"{len(wrong)} of {len(self.acknowledged)} acknowledged records are lost or elsewhere: {examples}"


class Reader(threading.Thread):
    """The member of a group that reads what a writer writes. It fails if what the group has committed is gone."""

    def __init__(self, writer):
        super().__init__(daemon=True)
        self.writer, self.seen, self.failures, self.over = writer, set(), [], False

    def run(self):
        settings = {"bootstrap.servers": self.writer.bootstrap, "group.id": "readers", "auto.offset.reset": "error", "log_level": 0,
                    "auto.commit.interval.ms": 200, "enable.auto.commit": True}
        consumer = Consumer(SECURITY | settings)
        begin = [TopicPartition(self.writer.topic, at, 0) for at in range(self.writer.partitions)]
        within(lambda: consumer.commit(offsets=begin, asynchronous=False))
        consumer.subscribe([self.writer.topic])
        while not self.over:
            for record in consumer.consume(500, 0.2):
                if not record.error():
                    self.seen.add(int(record.value()))
                elif record.error().name() == "_AUTO_OFFSET_RESET":
                    self.failures.append(record.error())
        consumer.close()

    def finish(self):
        """Whether it has read all that the writer was promised, who has finished."""
        within(self.has_all)
        self.over = True
        self.join(60)
        assert not self.failures, self.failures[:3]

    def has_all(self):
        left = self.writer.acknowledged.keys() - self.seen
        assert not left, f"the group has not read {len(left)} of {len(self.writer.acknowledged)} records"
