"""The client side of the benchmark's compaction rows.

usage: compaction_bench.py fill ADDRESS TOPIC CODEC RECORDS   writes 200-byte records, five for each key, to a new topic
       compaction_bench.py compact ADDRESS TOPIC LOG_DIR      turns compaction on, and prints the milliseconds of the pass
                                                              and the 99th percentile of a producer's latency during it"""

import pathlib
import random
import sys
import time

from confluent_kafka import Producer
from records import client, configure, create, write

PROBE = "probe"


def fill(address, topic, codec, records):
    create(address, [topic], config={"segment.bytes": str(256 << 20), "segment.ms": "600000"})
    producer, draw = Producer(client(address, compression_type=codec, linger_ms=50, batch_size=65536)), random.Random(1)
    # Half of each value is random.
    values = [draw.randbytes(92) + bytes(92) for _ in range(4099)]
    for number in range(int(records)):
        while len(producer) >= 90_000:
            producer.poll(0.01)
        producer.produce(topic, values[number % len(values)], b"%016d" % draw.randrange(int(records) // 5))
    assert producer.flush(600) == 0
    # This timestamp seals the last segment.
    write(address, topic, [{"key": "end", "value": "end", "timestamp": int(time.time() * 1000) + 1_200_000}])
    configure(address, "broker", "1", {"log.cleaner.backoff.ms": 50})


def compact(address, topic, log_dir):
    last_sealed = sorted(pathlib.Path(log_dir, f"{topic}-0").glob("*.log"))[-2]
    inode, latencies = last_sealed.stat().st_ino, []
    producer = Producer(client(address, linger_ms=0))

    def probe():
        sent = time.monotonic()
        producer.produce(PROBE, bytes(100), partition=0)
        assert producer.flush(60) == 0
        return time.monotonic() - sent

    def is_replaced():
        try:
            return last_sealed.stat().st_ino != inode
        except FileNotFoundError:
            return True
    probe()
    configure(address, "topic", topic, {"cleanup.policy": "compact"})
    started = time.monotonic()
    while not is_replaced():
        assert time.monotonic() - started < 600, "the pass did not end"
        latencies.append(probe())
        time.sleep(0.005)
    print((time.monotonic() - started) * 1000, sorted(latencies or [0])[len(latencies) * 99 // 100] * 1000)


{"fill": fill, "compact": compact}[sys.argv[1]](*sys.argv[2:])
