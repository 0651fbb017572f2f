"""A topic gets two more replicas over 100 Mbit/s links, while a light producer writes to another topic.

Each node has a network namespace of its own, whose link to a bridge is limited in both directions. The producer must
stay fast, and the copy must use at least half of the link of the node that has the topic. The trial runs twice: with
log entries, and with the cold files of a compacted topic. Run by .ci/check slow-links, in a private network.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer

LINK_BITS_PER_SECOND = 100_000_000
LINK_QUEUE = "50ms"
LATENCY_SECONDS_MAX = 0.25
LINK_SHARE_MIN = 0.5
LIGHT_RECORDS_PER_SECOND = 20
LIGHT_PARTITIONS = 3
LARGE_RECORD_BYTES = 100_000
NODES = (1, 2, 3)
PORTS = {"rpc": 8400, "http": 8401, "gossip": 8402, "kafka": 9092}


def address(node: int, port: str) -> str:
    return f"10.0.0.{node}:{PORTS[port]}"


def configure(line: str) -> None:
    subprocess.run(line.split(), check=True)


def create_network() -> None:
    if subprocess.check_output(["ip", "route"]):
        sys.exit("this trial needs a private network: run .ci/check slow-links")
    configure("ip link add name switch up type bridge")
    configure("ip address add 10.0.0.254/24 dev switch")
    for node in NODES:
        configure(f"ip netns add n{node}")
        configure(f"ip link add name port{node} type veth peer name uplink netns n{node}")
        configure(f"ip link set port{node} master switch up")
        configure(f"ip -n n{node} address add 10.0.0.{node}/24 dev uplink")
        configure(f"ip -n n{node} link set uplink up")
        configure(f"ip -n n{node} link set lo up")


def limit_links() -> None:
    limit = f"root tbf rate {LINK_BITS_PER_SECOND}bit burst 128k latency {LINK_QUEUE}"
    for node in NODES:
        configure(f"tc qdisc add dev port{node} {limit}")
        configure(f"tc -n n{node} qdisc add dev uplink {limit}")


def start_node(duramen: str, directory: Path, node: int, stack: ExitStack) -> None:
    command = ["ip", "netns", "exec", f"n{node}", duramen, "serve", "--insecure-listen"]
    command += [f"--data-dir={directory}/n{node}", f"--node-name=n{node}"]
    command += [f"--{port}-addr={address(node, port)}" for port in PORTS]
    if node > 1:
        command.append(f"--join={address(1, 'gossip')}")
    with (directory / f"n{node}.log").open("wb") as log:
        process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
    stack.callback(process.kill)


def run(duramen: str, line: str) -> str:
    command = [duramen, *line.split(), "--json", f"--addr={address(1, 'rpc')}"]
    return subprocess.check_output(command, text=True, timeout=300)


class TimedProducer:
    """A Kafka producer that notes how long each acknowledgement takes."""

    def __init__(self) -> None:
        self.client = Producer({"bootstrap.servers": address(1, "kafka"), "socket.nagle.disable": True})
        self.sent = 0
        self.latencies: list[float] = []

    def send(self, topic: str, partitions: int, value: bytes) -> None:
        self.sent += 1
        on_delivery = partial(self.note_delivery, time.monotonic())
        self.client.produce(topic, value, str(self.sent), partition=self.sent % partitions, on_delivery=on_delivery)

    def note_delivery(self, sent_at: float, error: KafkaError | None, _: Message) -> None:
        if error:
            raise RuntimeError(f"a record was not stored: {error}")
        self.latencies.append(time.monotonic() - sent_at)

    def flush(self) -> list[float]:
        """Waits for all acknowledgements, and returns the latencies since the last call."""
        if self.client.flush(120):
            raise TimeoutError("records are not acknowledged")
        latencies, self.latencies = self.latencies, []
        return latencies


def fill(topic: str, megabytes: int) -> None:
    producer = TimedProducer()
    for _ in range(megabytes):
        for _ in range(1_000_000 // LARGE_RECORD_BYTES):
            producer.send(topic, 1, os.urandom(LARGE_RECORD_BYTES))
        producer.flush()


def copy(duramen: str, topic: str, seconds_max: float) -> float:
    """Raises the replication factor, and returns the seconds until the new replicas vote."""
    began = time.monotonic()
    run(duramen, f"topic alter {topic} --replication-factor {len(NODES)}")
    while time.monotonic() < began + seconds_max:
        replicas = json.loads(run(duramen, f"topic describe {topic}"))["partitions"][0]["replicas"]
        if [replica["state"] for replica in replicas] == ["member"] * len(NODES):
            return time.monotonic() - began
        time.sleep(1)
    raise TimeoutError(f"{topic} is not copied within {seconds_max:.0f} s")


def measure(duramen: str, topic: str, megabytes: int) -> bool:
    """Copies a topic beside the light producer, and returns whether both were fast enough."""
    producer = TimedProducer()
    for _ in range(LIGHT_PARTITIONS):
        producer.send("light", LIGHT_PARTITIONS, b"opens the connection")
    producer.flush()
    ideal_seconds = (len(NODES) - 1) * megabytes * 8e6 / LINK_BITS_PER_SECOND
    with ThreadPoolExecutor(1) as pool:
        copying = pool.submit(copy, duramen, topic, 60 + 4 * ideal_seconds)
        next_at = time.monotonic()
        while not copying.done():
            producer.send("light", LIGHT_PARTITIONS, bytes(100))
            next_at += 1 / LIGHT_RECORDS_PER_SECOND
            while (remaining := next_at - time.monotonic()) > 0:
                producer.client.poll(remaining + 0.001)
    percentiles = statistics.quantiles(producer.flush(), n=100, method="inclusive")
    median, p99 = percentiles[49], percentiles[98]
    share = ideal_seconds / copying.result()
    print(f"{topic}: two copies of {megabytes} MB in {copying.result():.0f} s, which is {share:.0%} of the link")
    print(f"{topic}: the light producer's median is {median * 1000:.0f} ms, and its p99 {p99 * 1000:.0f} ms")
    return p99 < LATENCY_SECONDS_MAX and share >= LINK_SHARE_MIN


def main(duramen: str, megabytes: int) -> None:
    create_network()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        for node in NODES:
            start_node(duramen, Path(directory), node, stack)
        run(duramen, f"cluster health --nodes {len(NODES)} --exit-when-healthy")
        run(duramen, f"topic create light --partitions {LIGHT_PARTITIONS}")
        run(duramen, "topic create entries --replication-factor 1")
        run(duramen, "topic create cold-files --replication-factor 1 --set cleanup=compact")
        topics = ("entries", "cold-files")
        for topic in topics:
            fill(topic, megabytes)
        run(duramen, "topic compact cold-files")
        limit_links()
        failed = [topic for topic in topics if not measure(duramen, topic, megabytes)]
    if failed:
        limits = f"a p99 below {LATENCY_SECONDS_MAX} s and at least {LINK_SHARE_MIN:.0%} of the link"
        sys.exit(f"expected {limits}: {', '.join(failed)}")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
