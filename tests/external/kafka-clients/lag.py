"""Finds a hung and a slow consumer as docs/build/groups.md says, and takes a healthy one for neither.

usage: lag.py PATH/TO/duramen KAFKA_ADDRESS RPC_ADDRESS
"""

import json
import re
import subprocess
import sys
import threading
import time

from confluent_kafka import Consumer, Producer

DURAMEN, KAFKA, RPC = sys.argv[1:]
TOPIC = "shop.orders"
PATIENCE_SECONDS = 120
done = threading.Event()


def duramen(*arguments: str) -> str:
    return subprocess.run([DURAMEN, *arguments, "--addr", RPC], check=True, stdout=subprocess.PIPE, text=True).stdout


def produce() -> None:
    """A backlog of 1,000 records, then up to 100 a second."""
    producer = Producer({"bootstrap.servers": KAFKA})
    count = 1000
    while not done.wait(0.1):
        for _ in range(count):
            producer.produce(TOPIC, b"order")
        producer.poll(0)
        count = 10
    producer.flush(10)


def consume(group: str, seconds_for_each: float | None, commits: bool) -> None:
    """Commits every five seconds, which is the client's default. With `None`, it hangs at its first record."""
    consumer = Consumer(
        {"bootstrap.servers": KAFKA, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": commits}
    )
    consumer.subscribe([TOPIC])
    while not done.is_set():
        if consumer.poll(0.2) is not None:
            done.wait(seconds_for_each)
    consumer.close()


def wait_for(expected: dict[str, str]) -> None:
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        groups = json.loads(duramen("group", "list", "--json"))["groups"]
        found = {one["group"]: one["findings"][0]["kind"] for one in groups if one["findings"]}
        assert found.get("shipping") not in ("stuck", "falling_behind"), groups
        if expected.items() <= found.items():
            return
        assert time.monotonic() < until, groups
        time.sleep(1)


def main() -> None:
    duramen("topic", "create", TOPIC, "--partitions", "1")
    consumers = [("invoices", None, False), ("emails", 0.1, True), ("shipping", 0, True)]
    threads = [threading.Thread(target=produce), *(threading.Thread(target=consume, args=one) for one in consumers)]
    for thread in threads:
        thread.start()
    try:
        wait_for({"invoices": "stuck", "emails": "falling_behind", "shipping": "fine"})
        print(duramen("group", "list", "--table"))
        for group, pattern in [
            ("invoices", r"member \S+ at 127.0.0.1 has never committed in shop.orders/0; \d+ records .* the oldest"),
            ("emails", r"slower than its producers in shop.orders/0: it reads [\d.]+ records/s, and [\d.]+ arrive"),
        ]:
            explained = duramen("explain", "group", group, "--table")
            print(explained)
            assert re.search(pattern, explained), pattern
    finally:
        done.set()
        for thread in threads:
            thread.join()


main()
