"""Compares how fast two builds replace the leaders of a node that is killed or frozen.

The node leads partitions that are busy, that get one record a second, and that are idle. The time of each partition
runs from the signal until the node that leads it next has logged its election. Run by .ci/check failover.
"""

import argparse
import json
import re
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from datetime import datetime
from pathlib import Path

from confluent_kafka import Producer
from nodes import Cluster, Node, wait

from commands import run

PARTITIONS = 24
STEPS_PER_SECOND = 24
# Long enough for the partitions without records to go idle.
LOAD_SECONDS = 4
TOPICS = ("busy", "once-a-second", "idle")
FAULTS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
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


def fail_over(cluster: Cluster, fault: signal.Signals) -> dict[str, float]:
    """Sends a signal to the last node, and returns the failover time of each partition that it led."""
    *survivors, victim = cluster.nodes
    began = time.time()
    victim.process.send_signal(fault)
    history = sorted((at, partition, node.name) for node in cluster.nodes for at, partition in elections(node))
    leaders = {partition: name for at, partition, name in history if at < began}
    orphans = {partition for partition, name in leaders.items() if name == victim.name}
    seconds: dict[str, float] = {}

    def has_failed_over() -> bool:
        time.sleep(0.5)  # Reading the logs more often would slow the elections.
        for at, partition in sorted(election for node in survivors for election in elections(node)):
            if partition in orphans and at >= began:
                seconds.setdefault(partition, at - began)
        return len(seconds) == len(orphans)

    wait("each partition has a new leader", 30, has_failed_over)
    return seconds


def measure(duramen: str, fault: signal.Signals, extra_steps: int) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as directory,
        Cluster(duramen, Path(directory), 3, "--log=debug") as cluster,
    ):
        for topic in TOPICS:
            run(cluster.nodes[0], "topic", "create", topic, f"--partitions={PARTITIONS}")
        cluster.until_healthy()
        producer = Producer({"bootstrap.servers": cluster.addresses("kafka"), "log_level": 0})
        produce(producer, LOAD_SECONDS * STEPS_PER_SECOND + extra_steps)
        return fail_over(cluster, fault)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("duramen")
    parser.add_argument("before", help="the build to compare with")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    slower = []
    for name, fault in FAULTS.items():
        samples = defaultdict(list)
        for number in range(args.rounds):
            for build, program in (("before", args.before), ("now", args.duramen)):
                # Each round meets another phase of the nodes' timers.
                for partition, seconds in measure(program, fault, number * STEPS_PER_SECOND // args.rounds).items():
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
