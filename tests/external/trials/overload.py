"""Three small nodes get more than they can take, and must only slow down. Run by .ci/check overload."""

import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from threading import Event

from nodes import Cluster, Node, wait

from cgroups import Cgroup
from commands import run
from overload_clients import KEYS_AT_ONCE, PARTITIONS, QueueLoad, TableLoad, TopicLoad, make_batch

MEMORY_BYTES, CPUS, FILES = 256 << 20, 0.5, 1024
CONSUMERS = 200
RECOVERY_SECONDS = 60
BATCH_RECORDS = 4000

Client = Callable[[Event], None]


class SmallNode(Node):
    def __init__(self, cgroup: Cgroup, duramen: str, directory: Path, number: int, founder: Node | None) -> None:
        self.cgroup = cgroup
        super().__init__(duramen, directory, number, founder)

    def start(self) -> None:
        plain = self.command
        self.command = self.cgroup.wrap(["prlimit", f"--nofile={FILES}", *plain])
        super().start()
        self.command = plain

    def check_alive(self) -> None:
        if (status := self.process.poll()) is not None:
            print(self.log.read_text()[-2000:])
            sys.exit(f"overload: {self.name} ended with status {status}; kills for memory: {self.cgroup.oom_kills()}")

    def peak_mib(self) -> int:
        return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0]) >> 10


class SmallCluster(Cluster):
    def __init__(self, duramen: str, directory: Path, stack: ExitStack) -> None:
        self.small_nodes: list[SmallNode] = []
        for number in (1, 2, 3):
            cgroup = stack.enter_context(Cgroup(f"n{number}", MEMORY_BYTES, CPUS))
            node = SmallNode(cgroup, duramen, directory, number, next(iter(self.small_nodes), None))
            stack.callback(node.kill)
            self.small_nodes.append(node)
        self.duramen, self.nodes = duramen, list(self.small_nodes)
        self.until_healthy()

    def watch(self, seconds: float) -> None:
        """Ends the check if a node dies within this time."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(0.2)
            for node in self.small_nodes:
                node.check_alive()


@contextmanager
def running(clients: list[Client]) -> Iterator[None]:
    stop = Event()
    with ThreadPoolExecutor(len(clients)) as pool:
        started = [pool.submit(client, stop) for client in clients]
        try:
            yield
        finally:
            stop.set()
    for client in started:
        client.result()


def producers(load: TopicLoad, per_partition: int) -> list[Client]:
    return [partial(load.produce, number % PARTITIONS) for number in range(per_partition * PARTITIONS)]


def print_rates(cluster: SmallCluster, events: TopicLoad, seconds: float) -> None:
    """Finds the number of producers that reaches the peak rate, and then offers five times as much."""

    def rate(per_partition: int) -> float:
        with running(producers(events, per_partition)):
            cluster.watch(1)
            before, began = events.count(), time.monotonic()
            cluster.watch(seconds)
            return (events.count() - before) * BATCH_RECORDS / (time.monotonic() - began)

    peak, per_partition = max((rate(count), count) for count in (1, 2, 4))
    print(f"peak: {peak:.0f} records/s from {per_partition * PARTITIONS} producers")
    print(f"five times as many producers complete {rate(5 * per_partition) / peak:.0%} of that; the aim is 90%")


def create_topics(cluster: Cluster) -> None:
    create = partial(run, cluster.nodes[0], "topic", "create")
    create("events", f"--partitions={PARTITIONS}")
    create("flood", f"--partitions={PARTITIONS}", "--set=retention_bytes=32MiB")
    create("table", "--partitions=3", "--set=cleanup=compact", "--set=key_index=true")
    run(cluster.nodes[0], "queue", "namespace", "create", "jobs")
    cluster.until_healthy()


def recover(topics: list[TopicLoad], table: TableLoad, queue: QueueLoad, ended_at: float) -> None:
    def soon(what: str, condition: Callable[[], bool]) -> None:
        wait(what, ended_at + RECOVERY_SECONDS - time.monotonic(), condition)

    def append(load: TopicLoad, partition: int) -> None:
        with load.client() as client:
            soon(f"{load.topic}/{partition} accepts writes", partial(load.try_append, client, partition))

    with ThreadPoolExecutor(PARTITIONS) as pool:
        for load in topics:
            list(pool.map(partial(append, load), range(PARTITIONS)))
    soon("the table accepts writes", table.accepts_writes)
    soon("the queue delivers every acknowledged message", queue.drain_some)
    soon("the queue accepts messages", partial(queue.try_enqueue, 1))
    took = time.monotonic() - ended_at
    print(f"{took:.0f} s after the load, all partitions accept writes, and the queue is drained")
    assert took <= RECOVERY_SECONDS, f"only {RECOVERY_SECONDS} s are allowed"


def overload(cluster: SmallCluster, seconds: float) -> None:
    create_topics(cluster)
    # Compressed batches take CPU time, and are small enough to keep. Plain ones take memory, and need retention.
    events = TopicLoad(cluster, "events", [make_batch(BATCH_RECORDS, 100, is_compressed=True) for _ in range(8)])
    flood = TopicLoad(cluster, "flood", [make_batch(100, 8000, is_compressed=False)])
    table, queue = TableLoad(cluster), QueueLoad(cluster)
    print_rates(cluster, events, seconds / 20)

    before = events.count()
    with running([*producers(events, 4), *producers(flood, 10), *[events.lag] * CONSUMERS, table.grow, queue.grow]):
        cluster.watch(seconds)
        ended_at = time.monotonic()
    completed = {
        "compressed batches": events.count() - before,
        "plain batches": flood.count(),
        "keys": len(table.acknowledged) * KEYS_AT_ONCE,
        "messages": len(queue.waiting),
    }
    print(f"acknowledged under overload: {completed}\nthe queue's last error: {queue.last_error}")
    recover([events, flood], table, queue, ended_at)

    lost = {
        "compressed batches": sum(map(events.count_missing, range(PARTITIONS))) + events.count_reused_offsets(),
        "plain batches": flood.count_reused_offsets(),
        "keys": table.count_missing(),
    }
    cluster.watch(1)
    print("peak resident memory:", ", ".join(f"{node.name} {node.peak_mib()} MiB" for node in cluster.small_nodes))
    assert not any(lost.values()), f"acknowledged, but lost: {lost}"
    assert all(completed.values()), "a kind of client made no progress"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/var/tmp") as home, ExitStack() as cleanup:
        overload(SmallCluster(sys.argv[1], Path(home), cleanup), float(sys.argv[2]))
    print("overload: ok")
