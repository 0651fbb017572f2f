"""What grows, what is done with it, and what that costs."""

import resource
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from nodes import Node, wait

from costs.cores import CpuTimes
from secured import PATIENCE_S, SecuredCluster

# An operation is repeated for this long, so that the nodes' periodic work averages out.
REPEAT_SECONDS = 1.5
IDLE_SECONDS = 4
# The first checkpoints of new partitions are written within this time.
SETTLE_SECONDS = 10

# An operation's name and interface.
Row = tuple[str, str]


@dataclass(frozen=True)
class Operation:
    name: str
    # `command` stands for gRPC too, which the commands use.
    interface: str
    run: Callable[[], object]


@dataclass(frozen=True)
class Dimension:
    small: int
    # Both functions get the number of objects.
    grow: Callable[[SecuredCluster, int], None]
    operations: Callable[[SecuredCluster, int], Iterator[Operation]]
    toml: str = ""


def commands(cluster: SecuredCluster, *lines: str) -> Iterator[Operation]:
    for line in lines:
        yield Operation(line, "command", partial(cluster.run, line))


def pages(cluster: SecuredCluster, *paths: str) -> Iterator[Operation]:
    for path in paths:
        yield Operation(f"GET {path}", "HTTP", partial(cluster.http, path))


def restart(cluster: SecuredCluster) -> Operation:
    def run() -> None:
        node = cluster.nodes[-1]
        node.kill()
        node.start()
        health = f"health --caught-up --addr={node.addresses['rpc']}"
        wait("the restarted node", PATIENCE_S, lambda: cluster.attempt(health).returncode == 0)
        cluster.until_healthy()

    return Operation("kill a node and start it", "", run)


def resident_mib(cluster: SecuredCluster) -> float:
    """Returns the memory of all nodes, without mapped files."""
    lines = (
        line for node in cluster.nodes for line in Path(f"/proc/{node.process.pid}/status").read_text().split("\n")
    )
    return sum(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) / 1024


class CpuMeter:
    """Counts the CPU time of some nodes, also across their restarts."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes, self.began = nodes, time.monotonic()
        self.before = self.by_process()

    def by_process(self) -> dict[int, int]:
        return {node.process.pid: CpuTimes(node).total_ns for node in self.nodes}

    def ms(self) -> float:
        return sum(ns - self.before.get(pid, 0) for pid, ns in self.by_process().items()) / 1e6

    def seconds(self) -> float:
        return time.monotonic() - self.began

    def ms_beyond(self, idle: float) -> float:
        """Subtracts `idle` for each second. At least a tenth remains, because noise must not make the result zero."""
        return max(self.ms() - idle * self.seconds(), self.ms() / 10)


def idle_ms_per_second(cluster: SecuredCluster) -> float:
    time.sleep(SETTLE_SECONDS)
    meter = CpuMeter(cluster.nodes)
    time.sleep(IDLE_SECONDS)
    return meter.ms() / meter.seconds()


def commands_ms() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (usage.ru_utime + usage.ru_stime) * 1000


def cpu_ms(cluster: SecuredCluster, operation: Operation, idle: float) -> float:
    """Returns the CPU time of one run, in the nodes and in a command, less what idle nodes take meanwhile."""
    if operation.interface:
        operation.run()
    meter, before, runs = CpuMeter(cluster.nodes), commands_ms(), 0
    while not runs or meter.seconds() < REPEAT_SECONDS:
        operation.run()
        runs += 1
    own = commands_ms() - before if operation.interface == "command" else 0
    return (meter.ms_beyond(idle) + own) / runs
