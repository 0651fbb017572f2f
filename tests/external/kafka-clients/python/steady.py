"""librdkafka in ../restarts.py: writes 500 records a second, and times each until a member of a group has read it.

usage: steady.py NODES SECONDS
"""

import json
import sys
import threading
import time

from confluent_kafka import Consumer, Producer

RATE, PARTITIONS, TOPIC = 500, 12, "steady"


def write(producer: Producer, records: int) -> None:
    start = time.monotonic()
    for number in range(records):
        due = start + number / RATE
        time.sleep(max(0, due - time.monotonic()))
        producer.produce(TOPIC, repr(due), str(number))
    producer.flush()


def main(nodes: str, seconds: str) -> None:
    quiet = {"bootstrap.servers": nodes, "log_level": 3}
    producer = Producer(quiet)
    consumer = Consumer(quiet | {"group.id": TOPIC, "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    for partition in range(PARTITIONS):
        producer.produce(TOPIC, "0", partition=partition)
    producer.flush()
    assert len(consumer.consume(PARTITIONS, 30)) == PARTITIONS
    records = RATE * int(seconds)
    threading.Thread(target=write, args=(producer, records), daemon=True).start()
    delays: dict[float, float] = {}
    while len(delays) < records:
        message = consumer.poll(30)
        assert message, f"{records - len(delays)} records are missing"
        if not message.error() and (due := float(message.value() or 0)):
            delays.setdefault(due, 1000 * (time.monotonic() - due))
    ordered = sorted(delays.values())
    print(json.dumps({"max_ms": ordered[-1], "p99_ms": ordered[records * 99 // 100]}))
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
