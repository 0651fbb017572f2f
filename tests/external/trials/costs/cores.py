"""The busiest thread's share of its node's CPU time. A node can use at most one divided by that share in cores."""

import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodes import Node

from .figure import Figure
from .harness import Load, Programs, direct_cluster

SHARE_RATIO_MAX = 0.75

RUNS = 5
# The long tick keeps heartbeats from dominating on a busy machine.
SETTINGS = """
node.shards = 8
cluster.tick = "250ms"
"""
LOADS = {
    "small records": "-producers 64 -duration 2s",
    "transactions": "-shape transactions -producers 16 -duration 2s",
    "256 KiB batches": "-size 262144 -producers 16 -duration 1.5s",
}


@dataclass(frozen=True, order=True)
class ThreadShare:
    percent: float
    thread: str


class CpuTimes:
    """The CPU time that a node and each of its threads have used so far."""

    def __init__(self, node: Node) -> None:
        # Linux's id for the CPU clock of a process, which includes threads that have exited.
        self.total_ns = time.clock_gettime_ns(~node.process.pid << 3 | 2)
        self.names: dict[Path, str] = {}
        self.thread_ns: dict[Path, int] = {}
        for thread in Path(f"/proc/{node.process.pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                self.names[thread] = (thread / "comm").read_text().strip()
                self.thread_ns[thread] = int((thread / "schedstat").read_text().split()[0])

    def busiest_since(self, before: "CpuTimes") -> ThreadShare:
        used_ns, thread = max((ns - before.thread_ns.get(thread, 0), thread) for thread, ns in self.thread_ns.items())
        return ThreadShare(100 * used_ns / (self.total_ns - before.total_ns), self.names[thread])


def run_loads(programs: Programs, duramen: str) -> dict[str, ThreadShare]:
    """Runs each load once on a new cluster, and returns the largest share on any of its nodes."""
    shares = {}
    with direct_cluster(duramen, 3, SETTINGS) as cluster:
        for name, flags in LOADS.items():
            with Load(programs, cluster, f"-partitions 64 {flags}") as load:
                before = {node: CpuTimes(node) for node in cluster.nodes}
                load.run()
                shares[name] = max(CpuTimes(node).busiest_since(times) for node, times in before.items())
    return shares


def busiest_thread(programs: Programs) -> Iterator[Figure]:
    builds = {"baseline": programs.baseline, "program": programs.duramen}
    runs: dict[str, list[dict[str, ThreadShare]]] = defaultdict(list)
    for _ in range(RUNS):
        for build, duramen in builds.items():
            runs[build].append(run_loads(programs, duramen))

    medians: dict[str, list[float]] = defaultdict(list)
    for name in LOADS:
        for build in builds:
            shares = sorted(run[name] for run in runs[build])
            median = shares[RUNS // 2]
            medians[build].append(median.percent)
            details = f"{median.thread}, {shares[0].percent:.0f} to {shares[-1].percent:.0f} %"
            yield Figure(f"% of a node's CPU time in one thread, {name}, {build} ({details})", median.percent)
    ratio = max(medians["program"]) / max(medians["baseline"])
    yield Figure("of the baseline's share, in the worst load of each", ratio, at_most=SHARE_RATIO_MAX)
