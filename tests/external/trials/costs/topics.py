"""The CPU time that a cluster spends on creating a topic, when it has few topics and when it has ten times as many."""

import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import Cluster

from .cores import CpuTimes
from .figure import Figure
from .harness import Programs

RATIO_MAX = 2
PARTITION_COUNTS = (900, 9000)
PARTITIONS_PER_TOPIC = 10
ROUNDS = 3
TOPICS_PER_ROUND = 50
# Keeps the nodes from handling several topics in one step.
PAUSE_SECONDS = 0.1
# Nodes report on new replicas once a second.
REPORT_SECONDS = 2
# The first checkpoints of new partitions are written within this time.
CHECKPOINT_SECONDS = 10


def create_topic(cluster: Cluster, name: str, partitions: int) -> None:
    command = [cluster.duramen, "topic", "create", name, f"--partitions={partitions}"]
    subprocess.run([*command, f"--addr={cluster.addresses('rpc')}"], stdout=subprocess.DEVNULL, check=True)


def cpu_ms(cluster: Cluster) -> float:
    return sum(CpuTimes(node).total_ns for node in cluster.nodes) / 1e6


def ms_per_topic(cluster: Cluster, prefix: str) -> float:
    """Creates topics of one partition. Subtracts the CPU time that the idle cluster takes in an equal period."""
    time.sleep(CHECKPOINT_SECONDS)
    began, before_ms = time.monotonic(), cpu_ms(cluster)
    for number in range(TOPICS_PER_ROUND):
        create_topic(cluster, f"{prefix}-{number}", 1)
        time.sleep(PAUSE_SECONDS)
    time.sleep(REPORT_SECONDS)
    seconds, busy_ms = time.monotonic() - began, cpu_ms(cluster) - before_ms
    time.sleep(CHECKPOINT_SECONDS)
    before_ms = cpu_ms(cluster)
    time.sleep(seconds)
    return (busy_ms - (cpu_ms(cluster) - before_ms)) / TOPICS_PER_ROUND


def creation(programs: Programs) -> Iterator[Figure]:
    medians = []
    with tempfile.TemporaryDirectory() as directory, Cluster(programs.duramen, Path(directory), 3) as cluster:
        existing = 0
        for count in PARTITION_COUNTS:
            names = [f"old-{first}" for first in range(existing, count, PARTITIONS_PER_TOPIC)]
            with ThreadPoolExecutor(4) as pool:
                list(pool.map(lambda name: create_topic(cluster, name, PARTITIONS_PER_TOPIC), names))
            existing = count
            cluster.until_healthy()
            rounds = [ms_per_topic(cluster, f"new-{count}-{number}") for number in range(ROUNDS)]
            medians.append(statistics.median(rounds))
            listed = ", ".join(f"{ms:.0f}" for ms in rounds)
            yield Figure(f"CPU ms of three nodes per new topic, among {count:,} partitions ({listed})", medians[-1])
    yield Figure("ratio of the two", medians[1] / medians[0], at_most=RATIO_MAX)
