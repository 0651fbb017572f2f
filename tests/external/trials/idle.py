"""Three nodes on loopback with many idle partitions: what they cost, and how fast they fail over.

Prints each node's resident memory, CPU, threads and open files, in the empty cluster and in the full one. Also prints
how long it takes to create the topic, and until each partition has a leader again after a node is killed.
Run by .ci/check idle.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from cpu_time import process_seconds
from nodes import Cluster, Node, wait

TOPIC = "many"


def describe_process(node: Node) -> str:
    process = Path(f"/proc/{node.process.pid}")
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    resident, anonymous, file = (int(status[key].split()[0]) / 1024 for key in ("VmRSS", "RssAnon", "RssFile"))
    memory = f"rss {resident:7.1f} MiB (anonymous {anonymous:7.1f}, file {file:5.1f})"
    return f"{memory}, threads {int(status['Threads'])}, open files {len(os.listdir(process / 'fd'))}"


def measure(label: str, nodes: list[Node], settle_seconds: float, seconds: float) -> None:
    time.sleep(settle_seconds)
    cpu_before = [process_seconds(node.process.pid) for node in nodes]
    time.sleep(seconds)
    for node, before in zip(nodes, cpu_before, strict=True):
        cpu_percent = 100 * (process_seconds(node.process.pid) - before) / seconds
        print(f"{label:6} {node.name}: cpu {cpu_percent:5.2f} %, {describe_process(node)}")


def topic_command(cluster: Cluster, verb: str, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [cluster.duramen, "topic", verb, TOPIC, *flags, "--json", f"--addr={cluster.nodes[0].addresses['rpc']}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def led_partitions(cluster: Cluster) -> list[dict[str, Any]]:
    """Returns the topic's partitions that have a leader, or none if the node does not respond."""
    described = topic_command(cluster, "describe")
    if described.returncode != 0:
        return []
    return [partition for partition in json.loads(described.stdout)["partitions"] if partition.get("leader")]


def create_topic(cluster: Cluster, partition_count: int) -> None:
    def is_replicated() -> bool:
        time.sleep(1)  # Describing a large topic more often would slow its creation.
        voters = [sum(replica["state"] == "member" for replica in one["replicas"]) for one in led_partitions(cluster)]
        return voters.count(3) == partition_count

    began = time.monotonic()
    created = topic_command(cluster, "create", f"--partitions={partition_count}")
    assert created.returncode == 0, created.stderr
    wait("each partition has a leader and 3 voters", 600, is_replicated)
    print(f"created: {time.monotonic() - began:.1f} s until each partition had a leader and 3 voters")


def fail_over(cluster: Cluster, victim: Node, partition_count: int) -> None:
    victim_id = next(node["id"] for node in cluster.status()["nodes"] if node["name"] == victim.name)
    print(f"leaders: {dict(Counter(partition['leader'] for partition in led_partitions(cluster)))}")

    def has_failed_over() -> bool:
        return sum(partition["leader"] != victim_id for partition in led_partitions(cluster)) == partition_count

    victim.kill()
    began = time.monotonic()
    wait("each partition has a living leader", 120, has_failed_over)
    print(f"failed over: {time.monotonic() - began:.2f} s until each partition had a living leader")


def stop(nodes: list[Node]) -> None:
    for node in nodes:
        node.process.terminate()
    began = time.monotonic()
    for node in nodes:
        node.process.wait(120)
    print(f"stopped: {time.monotonic() - began:.2f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("duramen")
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=30, help="the length of each measurement")
    parser.add_argument("--settle", type=float, default=20, help="the seconds to wait before each measurement")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Cluster(args.duramen, Path(directory), 3) as cluster:
        *survivors, victim = cluster.nodes
        measure("empty", cluster.nodes, args.settle, args.seconds)
        create_topic(cluster, args.partitions)
        measure("full", cluster.nodes, args.settle, args.seconds)
        fail_over(cluster, victim, args.partitions)
        measure("two", survivors, args.settle, args.seconds)
        stop(survivors)


if __name__ == "__main__":
    main()
