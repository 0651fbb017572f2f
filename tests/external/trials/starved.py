"""A cluster that lacks CPU time slows down, restarts nothing, and recovers once it has enough again.

First all nodes get a small share of the CPU time that a steady load needs. Then a busy process takes nearly all CPU
time from the shard threads of one node, while its watchdog keeps running. Run by .ci/check starved.
"""

import argparse
import os
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from confluent_kafka import Producer
from cpu_time import process_seconds
from nodes import Cluster, Node

from cgroups import Cgroup
from commands import run

TOPIC = "steady"
PARTITIONS_PER_NODE = 20
RECORD_INTERVAL_SECONDS = 0.02
CALIBRATION_SECONDS = 5
RECOVERY_SECONDS = 60
# The smallest quota that Linux accepts with the default period.
CPUS_MIN = 0.01
RESTART_MESSAGES = ("abandoned and replaced a hung thread", "actor died", "quarantined")


class Load:
    """An idempotent producer that writes consecutive numbers to all partitions in turn."""

    def __init__(self, cluster: Cluster, partitions: int) -> None:
        servers = cluster.addresses("kafka")
        self.producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0})
        self.partitions = partitions
        self.sent = 0
        self.acknowledged = 0

    def on_delivery(self, error: object, _: object) -> None:
        assert error is None, error
        self.acknowledged += 1

    def send_for(self, seconds: float) -> int:
        """Returns how many records were acknowledged in that time."""
        before = self.acknowledged
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            partition = self.sent % self.partitions
            self.producer.produce(TOPIC, str(self.sent).encode(), partition=partition, on_delivery=self.on_delivery)
            self.sent += 1
            time.sleep(RECORD_INTERVAL_SECONDS)
            self.producer.poll(0)
        return self.acknowledged - before


def sum_of_terms(cluster: Cluster) -> int:
    return sum(partition["term"] for topic in cluster.status()["topics"] for partition in topic["partitions"])


def expect_recovery(cluster: Cluster, load: Load) -> None:
    began = time.monotonic()
    assert load.producer.flush(RECOVERY_SECONDS) == 0, "some records are still not acknowledged"
    cluster.until_healthy()
    print(f"recovered after {time.monotonic() - began:.1f} s")
    for node in cluster.nodes:
        for line in node.log.read_text().splitlines():
            assert not any(f'"msg":"{message}"' in line for message in RESTART_MESSAGES), f"{node.name}: {line}"


def starve_nodes(cluster: Cluster, groups: list[Cgroup], load: Load, share: float, seconds: float) -> None:
    pids = [node.process.pid for node in cluster.nodes]
    cpu_before = sum(map(process_seconds, pids))
    load.send_for(CALIBRATION_SECONDS)
    needed = (sum(map(process_seconds, pids)) - cpu_before) / CALIBRATION_SECONDS / len(groups)
    cpus = max(needed * share, CPUS_MIN)
    terms_before = sum_of_terms(cluster)
    for group in groups:
        group.set_cpus(cpus)
    early = load.send_for(seconds / 2)
    late = load.send_for(seconds / 2)
    for group in groups:
        group.set_cpus(None)
    print(f"with {cpus:.3f} instead of {needed:.3f} CPUs for each node: {early} and then {late} records acknowledged")
    expect_recovery(cluster, load)
    print(f"{sum_of_terms(cluster) - terms_before} elections in {load.partitions} partitions")
    assert late > 0, "the starved cluster has stopped acknowledging records"


def starve_shard_threads(node: Node, group: Cgroup, load: Load, seconds: float) -> None:
    listing = subprocess.check_output(["ps", "-L", "-o", "tid=,comm=", str(node.process.pid)], text=True)
    threads = [int(line.split()[0]) for line in listing.splitlines() if "shard" in line]
    assert threads, listing
    processors = os.sched_getaffinity(0)
    group.set_cpus(5 * CPUS_MIN)
    with subprocess.Popen(group.wrap(["sh", "-c", "while :; do :; done"])) as busy:
        try:
            os.sched_setaffinity(busy.pid, {min(processors)})
            for thread in threads:
                os.sched_setaffinity(thread, {min(processors)})
                os.sched_setscheduler(thread, os.SCHED_IDLE, os.sched_param(0))
            print(f"with starved shard threads on {node.name}: {load.send_for(seconds)} records acknowledged")
        finally:
            busy.kill()
    for thread in threads:
        with suppress(ProcessLookupError):  # If the node has abandoned the thread, its log fails the check.
            os.sched_setscheduler(thread, os.SCHED_OTHER, os.sched_param(0))
            os.sched_setaffinity(thread, processors)
    group.set_cpus(None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("duramen")
    parser.add_argument("--nodes", type=int, default=9)
    parser.add_argument("--share", type=float, default=0.3, help="the share of the needed CPU time that nodes get")
    parser.add_argument("--seconds", type=float, default=90, help="the length of each shortage")
    args = parser.parse_args()
    os.environ["DURAMEN_SUPERVISION_HANG_AFTER"] = "2s"
    with ExitStack() as stack:
        groups = [stack.enter_context(Cgroup(f"starved-{number}", cpus=1)) for number in range(args.nodes)]
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = stack.enter_context(Cluster(args.duramen, directory, args.nodes))
        load = Load(cluster, PARTITIONS_PER_NODE * args.nodes)
        run(cluster.nodes[0], "topic", "create", TOPIC, f"--partitions={load.partitions}")
        cluster.until_healthy()
        for group, node in zip(groups, cluster.nodes, strict=True):
            group.add(node.process.pid)
        starve_nodes(cluster, groups, load, args.share, args.seconds)
        starve_shard_threads(cluster.nodes[0], groups[0], load, args.seconds)
        expect_recovery(cluster, load)
        stored = sorted(map(int, run(cluster.nodes[-1], "consume", TOPIC).split()))
        assert stored == list(range(load.sent)), f"{len(stored)} records are stored, and {load.sent} were sent"
        print(f"each of {load.sent} records is stored once")


if __name__ == "__main__":
    main()
