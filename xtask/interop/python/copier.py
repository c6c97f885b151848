"""Copies a topic exactly once with librdkafka, partition by partition. It aborts every fifth transaction.

usage: copier.py ADDRESS INPUT OUTPUT ID. It exits on a fatal error or if librdkafka hangs while it sends
offsets, and resumes when started again."""

import faulthandler
import itertools
import sys
import time

from confluent_kafka import (
    OFFSET_STORED,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)

ADDRESS, INPUT, OUTPUT, ID = sys.argv[1:]
TRANSACTION_TIMEOUT_SECONDS = 30


def retry(call):
    while True:
        try:
            return call()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def send_offsets(offsets):
    """Prints a traceback and exits if the call outlasts the transaction timeout, which should limit it.

    librdkafka 2.16 discards its handle for a broker when all brokers are down or a Metadata response omits that broker,
    but keeps the handle cached as the group coordinator. It then waits for the handle to connect, ignores the timeout,
    and never sends TxnOffsetCommit. See https://github.com/confluentinc/librdkafka/issues/5511 and issue 5456."""
    faulthandler.dump_traceback_later(TRANSACTION_TIMEOUT_SECONDS + 5, exit=True)
    try:
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
    finally:
        faulthandler.cancel_dump_traceback_later()


def copy(messages, commit):
    """Returns whether the transaction was committed."""
    producer.begin_transaction()
    try:
        for message in messages:
            producer.produce(OUTPUT, message.value(), message.key(), message.partition())
        offsets = [TopicPartition(INPUT, *it) for it in {message.partition(): message.offset() + 1 for message in messages}.items()]
        retry(lambda: send_offsets(offsets))
        producer.flush()
        time.sleep(0.02)
        if commit:
            retry(producer.commit_transaction)
            return True
    except KafkaException as error:
        if error.args[0].fatal():
            raise
    retry(producer.abort_transaction)
    return False


def rewind() -> None:
    """Continues from the committed offsets."""
    consumer.assign([TopicPartition(INPUT, it.partition, OFFSET_STORED) for it in consumer.assignment()])


def next_batch() -> list[Message]:
    """Waits for records, and prints the consumer's errors.

    librdkafka 2.16 does not retry an OffsetFetch that fails with NOT_COORDINATOR. It reports the error, and fetches nothing
    until the partitions are assigned again. See https://github.com/confluentinc/librdkafka/issues/5586."""
    while True:
        messages = consumer.consume(100, 0.1)
        errors = [error for message in messages if (error := message.error()) is not None]
        for error in errors:
            print(error, file=sys.stderr)
        if any(error.code() == KafkaError.NOT_COORDINATOR for error in errors):
            rewind()
        elif batch := [message for message in messages if message.error() is None]:
            return batch


producer = Producer({"bootstrap.servers": ADDRESS, "transactional.id": ID, "transaction.timeout.ms": TRANSACTION_TIMEOUT_SECONDS * 1000})
retry(producer.init_transactions)
consumer = Consumer({
    "bootstrap.servers": ADDRESS, "group.id": OUTPUT, "group.instance.id": ID, "enable.auto.commit": False, "auto.offset.reset": "earliest",
    "isolation.level": "read_committed", "session.timeout.ms": 10_000, "fetch.wait.max.ms": 50})
consumer.subscribe([INPUT])
for number in itertools.count(1):
    if not copy(next_batch(), commit=number % 5 != 0):
        rewind()
