"""Run with `python -m pytest` in the parent directory. `ottla` must be on the PATH or in $OTTLA."""

import contextlib
import time

import billing
import pytest
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)

ORDERS = 150


class LostOrders(AssertionError):
    pass


def place_orders(cluster):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for number in range(ORDERS):
        producer.produce("orders", str(number))
    assert producer.flush(60) == 0


def is_finished(consumer):
    try:
        return consumer.committed([TopicPartition("orders", 0)], 60)[0].offset >= ORDERS
    except KafkaException as error:
        # librdkafka does not retry this call while the group's coordinator starts.
        if error.args[0].code() != KafkaError.NOT_COORDINATOR:
            raise
        return False


def run_billing(cluster, step):
    """Runs the application until it has committed every order, and returns those that it billed."""
    billed, deadline = set(), time.monotonic() + 120

    def bill(record):
        time.sleep(0.02)
        billed.add(int(record.value()))

    settings = {"group.id": "billing", "enable.auto.commit": False, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10}
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.bootstrap, **settings})) as consumer:
        consumer.subscribe(["orders"])
        while not is_finished(consumer):
            assert time.monotonic() < deadline, "the application is stuck"
            step(consumer, bill)
    return billed


@pytest.mark.parametrize("step", [
    pytest.param(billing.commit_then_process, marks=pytest.mark.xfail(raises=LostOrders, strict=True)),
    billing.process_then_commit,
])
def test_every_order_is_billed_despite_rebalances(ottla, step):
    cluster = ottla("--topic", "orders", "--faults", "rebalance", "--every", "500ms", "--seed", "7")
    place_orders(cluster)
    lost = set(range(ORDERS)) - run_billing(cluster, step)
    assert cluster.report()["faults"]["rebalance"] > 0
    if lost:
        raise LostOrders(sorted(lost))


@pytest.mark.parametrize(("is_idempotent", "duplicates"), [(False, ["order"]), (True, [])])
def test_lost_response_duplicates_a_record_only_without_idempotence(ottla, is_idempotent, duplicates):
    cluster = ottla("--topic", "orders")
    cluster.inject("drop-message", **{"with": {"message": "response:Produce"}})
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": is_idempotent})
    producer.produce("orders", "order")
    assert producer.flush(60) == 0
    cluster.heal()
    assert [it["value"] for it in cluster.report()["duplicates"]] == duplicates
