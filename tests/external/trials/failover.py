"""Compares how fast two builds replace the leaders of a node that is killed or frozen, or has a hung shard thread.

The node leads partitions that are busy, that get one record a second, and that are idle. The time of each partition
runs from the fault until the node that leads it next has logged its election. Run by .ci/check failover.
"""

import argparse
import ctypes
import json
import os
import re
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from confluent_kafka import Producer
from nodes import Cluster, Node, wait

from commands import ask, run

PARTITIONS = 24
STEPS_PER_SECOND = 24
# Long enough for the partitions without records to go idle.
LOAD_SECONDS = 4
TOPICS = ("busy", "once-a-second", "idle")
SIGNALS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
SHARDS = 4
# Thread 0 accepts connections, thread 1 has no further duty, and thread 3 runs a replicator.
HUNG_SHARDS = {f"hung-{shard}": shard for shard in (0, 1, 3)}
FAULTS = [*SIGNALS, *HUNG_SHARDS]
PTRACE_SEIZE, PTRACE_INTERRUPT, PTRACE_DETACH = 0x4206, 0x4207, 17
# Election timeouts are random, and so is the phase of a connection's pings.
TOLERANCE_FACTOR = 1.25
TOLERANCE_SECONDS = 0.1


def produce(producer: Producer, steps: int) -> None:
    began = time.monotonic()
    for step in range(steps):
        time.sleep(max(0, began + step / STEPS_PER_SECOND - time.monotonic()))
        for partition in range(PARTITIONS):
            producer.produce("busy", b"x", partition=partition)
        producer.produce("once-a-second", b"x", partition=step % PARTITIONS)
        producer.poll(0)


def elections(node: Node) -> list[tuple[float, str]]:
    """Returns the time and the partition, as TOPIC/NUMBER, of each election that a node has won."""
    won = []
    for line in node.log.read_text().splitlines():
        partition = re.search(r"partitions/([^/]+/\d+)/raft", line)
        if partition and '"role":"Leader"' in line and line.endswith("}"):
            won.append((datetime.fromisoformat(json.loads(line)["ts"]).timestamp(), partition[1]))
    return won


def ptrace(request: int, thread: int) -> None:
    if ctypes.CDLL(None, use_errno=True).ptrace(request, thread, None, None) == -1:
        raise OSError(ctypes.get_errno(), "ptrace failed on a thread of the node")


@contextmanager
def injected(victim: Node, fault: str) -> Iterator[float]:
    """Applies a fault to a node, and yields its time."""
    if fault in SIGNALS:
        began = time.time()
        victim.process.send_signal(SIGNALS[fault])
        yield began
        return
    name = f"duramen-shard-{HUNG_SHARDS[fault]}\n"
    tasks = Path(f"/proc/{victim.process.pid}/task").iterdir()
    # A thread that a shard has just started has the same name.
    thread = min(int(task.name) for task in tasks if (task / "comm").read_text() == name)
    ptrace(PTRACE_SEIZE, thread)  # A signal would stop all threads.
    ptrace(PTRACE_INTERRUPT, thread)
    os.waitpid(thread, 0)
    try:
        yield time.time()
    finally:
        ptrace(PTRACE_DETACH, thread)


def affected_partitions(victim: Node, fault: str) -> set[str]:
    """Returns the partitions that need an election after the fault, if the node leads them."""
    hung = HUNG_SHARDS.get(fault)
    affected = set()
    for actor in ask(victim, "ps", "raft")["places"]:
        if found := re.search(r"partitions/(([^/]+)/\d+)/raft", actor["path"]):
            # Without thread 0, no producer can connect to the node's other leaders either.
            is_unreachable = hung == 0 and found[2] in ("busy", "once-a-second")
            if hung is None or actor["shard"] == hung or is_unreachable:
                affected.add(found[1])
    return affected


def fail_over(cluster: Cluster, began: float, affected: set[str]) -> dict[str, float]:
    """Returns the failover time of each affected partition that the last node led."""
    victim = cluster.nodes[-1]
    history = sorted((at, partition, node.name) for node in cluster.nodes for at, partition in elections(node))
    leaders = {partition: name for at, partition, name in history if at < began}
    orphans = {partition for partition, name in leaders.items() if name == victim.name} & affected
    seconds: dict[str, float] = {}

    def has_failed_over() -> bool:
        time.sleep(0.5)  # Reading the logs more often would slow the elections.
        for at, partition in sorted(election for node in cluster.nodes for election in elections(node)):
            if partition in orphans and at >= began:
                seconds.setdefault(partition, at - began)
        return len(seconds) == len(orphans)

    wait("each partition has a new leader", 30, has_failed_over)
    return seconds


def measure(duramen: str, fault: str, extra_steps: int) -> dict[str, float]:
    os.environ["DURAMEN_NODE_SHARDS"] = str(SHARDS if fault in HUNG_SHARDS else 1)
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as directory,
        Cluster(duramen, Path(directory), 3, "--log=debug") as cluster,
    ):
        for topic in TOPICS:
            run(cluster.nodes[0], "topic", "create", topic, f"--partitions={PARTITIONS}")
        cluster.until_healthy()
        affected = affected_partitions(cluster.nodes[-1], fault)
        producer = Producer({"bootstrap.servers": cluster.addresses("kafka"), "log_level": 0})
        produce(producer, LOAD_SECONDS * STEPS_PER_SECOND + extra_steps)
        with injected(cluster.nodes[-1], fault) as began:
            return fail_over(cluster, began, affected)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("duramen")
    parser.add_argument("before", help="the build to compare with")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    args = parser.parse_args()
    slower = []
    for name in args.faults:
        samples = defaultdict(list)
        for number in range(args.rounds):
            for build, program in (("before", args.before), ("now", args.duramen)):
                # Each round meets another phase of the nodes' timers.
                for partition, seconds in measure(program, name, number * STEPS_PER_SECOND // args.rounds).items():
                    samples[build, partition.split("/")[0]].append(seconds)
        for topic in TOPICS:
            before = statistics.median(samples["before", topic])
            now = statistics.median(samples["now", topic])
            longest = f"{max(samples['before', topic]):.2f} -> {max(samples['now', topic]):.2f} s"
            print(f"{name}, {topic:13}: median {before:.2f} -> {now:.2f} s, longest {longest}")
            if now > before * TOLERANCE_FACTOR + TOLERANCE_SECONDS:
                slower.append(f"{name}, {topic}")
    assert not slower, f"failover is slower than before: {slower}"


if __name__ == "__main__":
    main()
