"""Runs Kafka's kafka-reassign-partitions against four nodes under load, and measures the rate of a throttled move.

usage: reassign.py DURAMEN INSTALLED. Run by .ci/check kafka-reassign.
"""

import json
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

import java_tools
from nodes import Cluster, wait

TOPIC = "moved"
VALUE_BYTES = 8192
BACKLOG_RECORDS = 5120
LOAD_RECORDS_PER_SECOND = 20
THROTTLE = 2 << 20
SLOW_THROTTLE = 256 << 10
TOLERANCE = 0.25


class Operator:
    """Runs Kafka's tool, and duramen's commands."""

    def __init__(self, cluster: Cluster, installed: Path, directory: Path) -> None:
        self.cluster = cluster
        self.java = f"{java_tools.command(installed)}reassign.ReassignPartitionsCommand"
        self.file = directory / "input.json"

    def tool(self, arguments: str, expected: str) -> str:
        line = f"{self.java} --bootstrap-server {self.cluster.addresses('kafka')} {arguments}"
        done = subprocess.run(line.split(), capture_output=True, text=True, timeout=java_tools.PATIENCE_S, check=False)
        assert done.returncode == 0 and expected in done.stdout, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def with_plan(self, arguments: str, expected: str) -> str:
        return self.tool(f"{arguments} --reassignment-json-file {self.file}", expected)

    def generate(self, brokers: set[int]) -> None:
        self.file.write_text(json.dumps({"version": 1, "topics": [{"topic": TOPIC}]}))
        listed = ",".join(map(str, brokers))
        printed = self.tool(f"--generate --topics-to-move-json-file {self.file} --broker-list {listed}", "Proposed")
        self.file.write_text(printed.strip().splitlines()[-1])

    def duramen(self, arguments: str) -> Any:
        line = [self.cluster.duramen, *arguments.split(), "--json", f"--addr={self.cluster.addresses('rpc')}"]
        return json.loads(subprocess.run(line, stdout=subprocess.PIPE, timeout=60, check=True).stdout)

    def brokers(self) -> set[int]:
        return {replica["node"] for replica in self.duramen(f"topic describe {TOPIC}")["partitions"][0]["replicas"]}

    def move(self) -> dict[str, Any]:
        return next((move for move in self.duramen("partition moves")["moves"] if move["topic"] == TOPIC), {})


def value(number: int) -> bytes:
    return str(number).encode().ljust(VALUE_BYTES)


def keep_producing(producer: Producer, stop: threading.Event) -> int:
    """Returns the number of records in the topic."""
    count = BACKLOG_RECORDS
    while not stop.wait(1 / LOAD_RECORDS_PER_SECOND):
        producer.produce(TOPIC, value(count))
        producer.poll(0)
        count += 1
    assert producer.flush(30) == 0
    return count


def check_records(servers: str, count: int) -> None:
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "check", "enable.auto.commit": False})
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    for number in range(count):
        record = consumer.poll(30)
        assert record is not None and record.value() == value(number), f"record {number} is missing"
    consumer.close()


def measure_rate(operator: Operator) -> float:
    """Follows the copy until the move ends, and returns its rate in bytes per second."""
    first_seen: dict[int, float] = {}
    estimates = []

    def has_ended() -> bool:
        time.sleep(0.2)
        move = operator.move()
        if 0 < move["copied_bytes"] < 0.95 * (move["total_bytes"] or 0):
            first_seen.setdefault(move["copied_bytes"], time.monotonic())
            estimates.append(move["remaining_ms"])
        return bool(move["state"] == "pinned")

    wait("the end of the move", 60, has_ended)
    assert any(estimates), "the remaining time was never shown"
    # The first size may have been reported before the first poll.
    sizes = sorted(first_seen)[1:]
    first, last = sizes[0], sizes[-1]
    return (last - first) / (first_seen[last] - first_seen[first])


def reassign(operator: Operator) -> None:
    original = operator.brokers()
    target = {1, 2, 3, 4} - {min(original)}
    operator.generate(target)

    operator.with_plan(f"--execute --throttle {SLOW_THROTTLE}", "Successfully started")
    operator.tool("--list", f"{TOPIC}-0: replicas")
    operator.with_plan("--verify", "is still in progress")
    operator.with_plan("--cancel", "Successfully cancelled")
    wait("the end of the cancellation", 30, lambda: not operator.move())
    assert operator.brokers() == original

    operator.with_plan(f"--execute --throttle {THROTTLE}", "Successfully started")
    rate = measure_rate(operator)
    print(f"copied {rate:.0f} bytes per second with a throttle of {THROTTLE}")
    assert abs(rate - THROTTLE) <= TOLERANCE * THROTTLE
    operator.with_plan("--verify", "is completed")
    assert operator.brokers() == target
    assert operator.duramen("quota list")["copy_bytes_per_second"] is None, "--verify left the throttle"


def main(duramen: str, installed: Path) -> None:
    with tempfile.TemporaryDirectory() as directory, Cluster(duramen, Path(directory), 4) as cluster:
        operator = Operator(cluster, installed, Path(directory))
        operator.duramen(f"topic create {TOPIC}")
        servers = cluster.addresses("kafka")
        producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "batch.size": 1 << 16})
        for number in range(BACKLOG_RECORDS):
            producer.produce(TOPIC, value(number))
        assert producer.flush(60) == 0
        wait("the end of balancing", 30, lambda: not operator.duramen("partition moves")["moves"])
        stop = threading.Event()
        with ThreadPoolExecutor() as threads:
            load = threads.submit(keep_producing, producer, stop)
            try:
                reassign(operator)
            finally:
                stop.set()
        check_records(servers, load.result())
        print(f"all {load.result()} records are there once, in order")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
