"""On four nodes with TLS and access control: the manual's example disturbs no application, the time to apply a manifest
grows with its size and no faster, and the heaviest clients among 500 connections are named and can be slowed down
alone. Run by .ci/check teams."""

import json
import statistics
import struct
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from nodes import wait

from secured import KafkaConnection, SecuredCluster, kafka_text, secured_cluster
from teams_example import apply_under_streams

NODES = 4
ROUNDS = 3
TOPIC_COUNTS = (100, 1000)
ACLS_PER_TOPIC = 5
APPLY_RATIO_MAX = 15

CONNECTIONS = 500
NAMING_SECONDS_MAX = 10
RECORD = b"x" * 65536
QUOTA_BYTES = 1 << 20
# A quota permits a burst at first.
BURST_SECONDS = 10
MEASURED_SECONDS = 10
# The share of its rate that a client without a quota must keep.
KEPT_SHARE_MIN = 0.8
METADATA = 3


def apply_seconds(duramen: str, count: int) -> float:
    topics = [f"team{number % 40}.topic{number}" for number in range(count)]
    acls = [
        {"subject": f"user{user}", "object": topic, "actions": ["consume"]}
        for topic in topics
        for user in range(ACLS_PER_TOPIC)
    ]
    manifest = {"topics": {topic: {"partitions": 1} for topic in topics}, "acls": acls}
    with secured_cluster(duramen, NODES) as cluster:
        began = time.monotonic()
        cluster.apply(manifest)
        seconds = time.monotonic() - began
        cluster.apply(manifest, "--check")
    return seconds


def large_manifests(duramen: str) -> None:
    rounds = [[apply_seconds(duramen, count) for count in TOPIC_COUNTS] for _ in range(ROUNDS)]
    small, large = zip(*rounds, strict=True)
    for count, times in zip(TOPIC_COUNTS, (small, large), strict=True):
        print(f"{count} topics and {count * ACLS_PER_TOPIC} ACLs: {', '.join(f'{one:.2f}' for one in times)} s")
    ratio = statistics.median(large) / statistics.median(small)
    print(f"ratio of the medians: {ratio:.1f}")
    assert ratio <= APPLY_RATIO_MAX


class Traffic:
    """Clients that work at a steady pace. `done` counts each client's completed steps."""

    def __init__(self, cluster: SecuredCluster) -> None:
        self.cluster, self.done = cluster, Counter[str]()
        self.steps: dict[str, tuple[float, Callable[[], object]]] = {}

    def add_writer(self, name: str, per_second: float) -> None:
        producer = Producer(self.cluster.kafka_settings | {"client.id": name, "linger.ms": 0})

        def write() -> None:
            producer.produce("events", RECORD, partition=0)
            producer.flush()

        self.steps[name] = per_second, write

    def add_reader(self, name: str, per_second: float) -> None:
        settings = {"client.id": name, "group.id": name, "enable.auto.commit": False}
        prefetch = {"queued.max.messages.kbytes": 1024, "fetch.queue.backoff.ms": 10}
        consumer = Consumer(self.cluster.kafka_settings | settings | prefetch)
        consumer.assign([TopicPartition("events", 0, OFFSET_BEGINNING)])
        self.steps[name] = per_second, partial(consumer.poll, 1)

    def add_poller(self, name: str, per_second: float, count: int = 1) -> None:
        """Each step sends one request on each of `count` connections, which have an id each if there are several."""
        names = [name] if count == 1 else [f"{name}-{number}" for number in range(count)]
        nodes = self.cluster.nodes
        connections = [KafkaConnection(self.cluster.tls, nodes[at % len(nodes)], it) for at, it in enumerate(names)]
        request = struct.pack(">i", 1) + kafka_text("events")
        self.steps[name] = per_second, lambda: [connection.ask(METADATA, 1, request) for connection in connections]

    @contextmanager
    def running(self) -> Iterator[None]:
        is_over = threading.Event()

        def repeat(name: str, per_second: float, step: Callable[[], object]) -> None:
            due = time.monotonic()
            while not is_over.wait(due - time.monotonic()):
                due = max(due + 1 / per_second, time.monotonic())
                step()
                self.done[name] += 1

        threads = [threading.Thread(target=repeat, args=[name, *step]) for name, step in self.steps.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            is_over.set()
            for thread in threads:
                thread.join()

    def rates(self) -> dict[str, float]:
        before = self.done.copy()
        time.sleep(MEASURED_SECONDS)
        return {name: (self.done[name] - before[name]) / MEASURED_SECONDS for name in self.steps}


def noisy_clients(cluster: SecuredCluster) -> None:
    def listed() -> list[Any]:
        return list(json.loads(cluster.run("clients --json"))["clients"])

    def names_the_heaviest() -> bool:
        clients = listed()
        rates = ("write_bytes", "read_bytes", "requests")
        heaviest = [max(clients, key=lambda client: client[rate])["client_id"] for rate in rates]  # noqa: B023
        return heaviest == ["importer", "exporter", "poller"]

    cluster.run("topic create events")
    traffic = Traffic(cluster)
    traffic.add_poller("service", 1, CONNECTIONS)
    traffic.add_poller("poller", 300)
    traffic.add_writer("importer", 100)
    traffic.add_writer("shop", 30)
    traffic.add_reader("exporter", 100)
    traffic.add_reader("billing", 20)
    began = time.monotonic()
    with traffic.running():
        wait("the names of the heaviest clients", NAMING_SECONDS_MAX, names_the_heaviest)
        print(f"the heaviest writer, reader and sender of requests are named after {time.monotonic() - began:.1f} s")
        before = traffic.rates()
        assert sum(client["connections"] for client in listed()) > CONNECTIONS
        assert names_the_heaviest()
        cluster.run(f"quota set app --client-id importer --write-bytes {QUOTA_BYTES}B")
        time.sleep(BURST_SECONDS)
        after = traffic.rates()
    for name in before:
        print(f"{name}: {before[name]:.1f} steps a second, and {after[name]:.1f} with a quota for the importer")
    assert after["importer"] * len(RECORD) < 1.2 * QUOTA_BYTES < before["importer"] * len(RECORD) / 2
    # The exporter can read no faster than the importer writes.
    assert all(after[name] >= KEPT_SHARE_MIN * before[name] for name in ("service", "poller", "shop", "billing"))


def main(duramen: str, installed: str) -> None:
    with secured_cluster(duramen, NODES) as cluster:
        apply_under_streams(cluster, Path(installed))
    large_manifests(duramen)
    with secured_cluster(duramen, NODES) as cluster:
        noisy_clients(cluster)
    print("teams: ok")


if __name__ == "__main__":
    main(*sys.argv[1:])
