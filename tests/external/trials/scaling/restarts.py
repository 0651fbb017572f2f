"""What the loss and the return of a node cost its peers, and a producer on another topic."""

import itertools
import json
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from confluent_kafka import Producer
from nodes import wait

from secured import PATIENCE_S, SecuredCluster, secured_cluster

from .measure import CpuMeter, Row, idle_ms_per_second

SMALL = 500
IDLE_TOPICS = 5
BUSY_PARTITIONS = 12
# With a core for each node or two, no record may wait longer.
WAIT_SECONDS_MAX = 2
# By then, the controller has chosen new preferred leaders, and the groups are idle again.
AFTERMATH_SECONDS = 6
LOST_QUORUM = "quorum is not active"


class Writer:
    """Sends 20 records a second to the topic `busy`."""

    def __init__(self, cluster: SecuredCluster) -> None:
        backoffs = {"reconnect.backoff.max.ms": 500, "retry.backoff.max.ms": 200}
        self.producer = Producer(cluster.kafka_settings | backoffs | {"enable.idempotence": True})
        self.waits: list[float] = []
        self.errors: list[object] = []
        self.is_stopped = threading.Event()

    def delivered(self, sent: float, error: object, _: object) -> None:
        self.waits.append(time.monotonic() - sent)
        if error:
            self.errors.append(error)

    def run(self) -> None:
        for partition in itertools.cycle(range(BUSY_PARTITIONS)):
            on_delivery = partial(self.delivered, time.monotonic())
            self.producer.produce("busy", b"x", partition=partition, on_delivery=on_delivery)
            if self.is_stopped.wait(0.05):
                return
            self.producer.poll(0)


@contextmanager
def writing(cluster: SecuredCluster) -> Iterator[Writer]:
    writer = Writer(cluster)
    thread = threading.Thread(target=writer.run)
    thread.start()
    try:
        yield writer
    finally:
        writer.is_stopped.set()
        thread.join()
    assert writer.producer.flush(PATIENCE_S) == 0
    assert not writer.errors, writer.errors


def leader_counts(cluster: SecuredCluster) -> Counter[str | None]:
    """Counts the partitions by the name of their leader. Kafka's metadata would name a candidate during an election."""
    time.sleep(1)
    status = json.loads(cluster.attempt("cluster status --json").stdout)
    names = {node["id"]: node["name"] for node in status["nodes"]}
    return Counter(names.get(it.get("leader")) for topic in status["topics"] for it in topic["partitions"])


def events(cluster: SecuredCluster, count: int) -> dict[str, Callable[[], None]]:
    node = cluster.nodes[-1]

    def kill() -> None:
        node.kill()
        wait("new leaders", PATIENCE_S, lambda: not leader_counts(cluster).keys() & {None, node.name})

    def start() -> None:
        node.start()
        wait("the return of its leaders", PATIENCE_S, lambda: leader_counts(cluster)[node.name] >= count // 3)
        cluster.until_healthy()

    def restart() -> None:
        node.process.terminate()
        node.process.wait()
        start()

    return {"stop and start a node": restart, "kill it": kill, "start it again": start}


@contextmanager
def on_cores(cores: set[int]) -> Iterator[None]:
    """Processes that start meanwhile inherit the cores."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def costs(duramen: str, count: int, *, shares_core: bool) -> dict[Row, float]:
    """Returns the CPU time of the busier peer for each event."""
    cores = os.sched_getaffinity(0)
    found = {}
    with on_cores({min(cores)} if shares_core else cores), secured_cluster(duramen, 3) as cluster:
        cluster.run(f"topic create busy --partitions {BUSY_PARTITIONS}")
        for number in range(IDLE_TOPICS):
            cluster.run(f"topic create idle{number} --partitions {count // IDLE_TOPICS} --no-wait")
        cluster.until_healthy()
        peers = cluster.nodes[:-1]
        with writing(cluster) as writer:
            idle = idle_ms_per_second(cluster) / len(cluster.nodes)
            for name, event in events(cluster, count).items():
                meters = [CpuMeter([peer]) for peer in peers]
                logged = [peer.log.stat().st_size for peer in peers]
                writer.waits.clear()
                event()
                took = meters[0].seconds()
                time.sleep(AFTERMATH_SECONDS)
                found[name, ""] = max(meter.ms_beyond(idle) for meter in meters)
                logs = [peer.log.read_bytes()[size:].decode() for peer, size in zip(peers, logged, strict=True)]
                lost = sum(log.count(LOST_QUORUM) for log in logs)
                longest = max(writer.waits)
                print(f"  among {count:,}, {name}: {took:.1f} s; the longest wait of a record: {longest:.2f} s")
                assert lost == 0, f"{lost} leaders on the other nodes have lost their quorum"
                assert shares_core or longest <= WAIT_SECONDS_MAX, f"a record waited for {longest:.1f} s"
    return found
