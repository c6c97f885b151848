"""Prints the keys of partition 0 from an offset up to the key "end", with kafka-python.

usage: reader.py ADDRESS TOPIC OFFSET"""

import sys

from kafka import KafkaConsumer, TopicPartition


def main(address: str, topic: str, offset: str) -> None:
    consumer, partition = KafkaConsumer(bootstrap_servers=address), TopicPartition(topic, 0)
    consumer.assign([partition])
    consumer.seek(partition, int(offset))
    for record in consumer:
        print(record.key.decode(), flush=True)
        if record.key == b"end":
            break
    consumer.close()


main(*sys.argv[1:])
