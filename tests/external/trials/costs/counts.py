"""The allocations, actor messages, clock reads and system calls that the nodes need for a record.

Unlike CPU time, these hardly depend on the machine. They do depend on how many records share a sync, so the data is in
memory, each sync takes a fixed time, and each node has one shard thread.
"""

import re
import struct
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from nodes import Cluster

from .figure import Figure
from .harness import Load, Programs, direct_cluster
from .preload import preloading, with_slow_syncs

SYNC_MS = 1
SECONDS = 5
# The layout of the file that count_calls.c writes.
CALL_COUNTS = struct.Struct("=QQ")


class Counts(NamedTuple):
    allocations: float
    clock_reads: float
    actor_messages: float
    system_calls: float


class CountedLoad(NamedTuple):
    name: str
    nodes: int
    flags: str
    # For each record or transaction, in all nodes together. Lower them when the engine needs less.
    limits: Counts


WAITING = "-producers 64 -partitions 64"
STEADY = "-shape steady -size 1024 -producers 4 -partitions 100 -rate 2000"
TRANSACTIONS = "-shape transactions -producers 16 -partitions 12"
LOADS = [
    CountedLoad("1 producer", 1, "-producers 1", Counts(31, 65, 5.5, 13)),
    CountedLoad("64 producers, 64 partitions", 1, WAITING, Counts(24, 35, 2.9, 3.5)),
    CountedLoad("steady, 100 partitions", 1, STEADY, Counts(33, 45, 3.8, 4.7)),
    CountedLoad("64 producers, 64 partitions, 3 nodes", 3, WAITING, Counts(74, 88, 9.8, 7.7)),
    CountedLoad("transactions, 3 nodes", 3, TRANSACTIONS, Counts(1330, 1100, 110, 108)),
]


def actor_messages(cluster: Cluster) -> float:
    """Includes the jobs of the log pool."""
    total = 0.0
    for node in cluster.nodes:
        with urllib.request.urlopen(f"http://{node.addresses['http']}/metrics") as response:
            text = response.read().decode()
        total += sum(map(float, re.findall(r"^duramen_actor_messages_total\S* (\S+)", text, re.MULTILINE)))
    return total


def system_calls(cluster: Cluster, seconds: int) -> int:
    """Counts in the kernel, because a tracer would slow the nodes down, and so let more records share a sync."""
    pids = ",".join(str(node.process.pid) for node in cluster.nodes)
    command = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", pids, "--", "sleep", str(seconds)]
    # Warnings about threads that have just ended precede the count.
    output = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=True).stderr
    return int(output.splitlines()[-1].split(",")[0])


def count(programs: Programs, load: CountedLoad) -> Counts:
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "counts")
        file.write_bytes(bytes(CALL_COUNTS.size))
        with (
            preloading(programs.duramen, "count_calls.c", COUNTS_FILE=file) as counting,
            with_slow_syncs(counting, SYNC_MS) as (duramen, switch),
            direct_cluster(duramen, load.nodes, "node.shards = 1") as cluster,
            Load(programs, cluster, f"{load.flags} -duration {2 * SECONDS}s") as running,
        ):
            cluster.until_healthy()
            switch.touch()
            messages = -actor_messages(cluster)
            with file.open("r+b") as counts:
                counts.write(bytes(CALL_COUNTS.size))
            running.start()
            calls = system_calls(cluster, SECONDS)
            records = running.stop()["records"]
            allocations, clock_reads = CALL_COUNTS.unpack(file.read_bytes())
            messages += actor_messages(cluster)
    return Counts(*(total / records for total in (allocations, clock_reads, messages, calls)))


def per_record(programs: Programs) -> Iterator[Figure]:
    for load in LOADS:
        for kind, value, limit in zip(Counts._fields, count(programs, load), load.limits, strict=True):
            assert value > 0, f"no {kind} were counted"
            yield Figure(f"{kind.replace('_', ' ')}: {load.name}", value, at_most=limit)
