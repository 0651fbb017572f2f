"""What a node writes to a volume with little bandwidth, and how often it syncs a slow one. Run by .ci/check slow-disks.

Prints each figure, and fails if one misses its limit. Figures without a limit are for information.
"""

import argparse
import math
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from nodes import Cluster, wait

from costs.disk import LOAD_SECONDS_MAX, process_field
from costs.figure import Figure
from costs.harness import Load, Programs
from volumes import MKFS, Volume, volume

# Low enough that the volume is the limit even on a slow machine.
SCARCE_MEGABYTES_PER_SECOND = 20
MEASURED_BYTES = 64 << 20
# A small journal reaches its steady state within the warm-up.
SMALL_JOURNAL = 'log.journal_bytes = "16MiB"'
BYPASS = 'log.journal_bypass_bytes = "64KiB"'
# These limits include the file system's own writes.
JOURNAL_AMPLIFICATION_MAX = 2.3
BYPASS_AMPLIFICATION_MAX = 1.2
BYPASS_SPEEDUP_MIN = 1.4
SYNCS_RATIO_MAX = 1.1


@contextmanager
def node_on(disk: Volume, duramen: str, settings: str = "") -> Iterator[Cluster]:
    config = disk.directory / "node.toml"
    config.write_text(settings)
    with Cluster(duramen, disk.directory, 1, f"--config={config}") as cluster:
        yield cluster


def load_flags(batch_kib: int, seconds: int) -> str:
    return f"-size {batch_kib << 10} -producers 24 -partitions 12 -duration {seconds}s"


def saturate(programs: Programs, file_system: str, batch_kib: int, settings: str) -> tuple[float, float]:
    """Returns the device's bytes per record byte, and the records' MB/s."""
    batch_bytes = batch_kib << 10
    with (
        volume(file_system, SCARCE_MEGABYTES_PER_SECOND, write_latency_ms=1) as disk,
        node_on(disk, programs.duramen, settings) as cluster,
    ):

        def measure() -> tuple[float, float]:
            with Load(programs, cluster, load_flags(batch_kib, LOAD_SECONDS_MAX)) as load:
                disk.sync()
                before = disk.written_bytes()
                load.start()
                wait("the load's writes", LOAD_SECONDS_MAX, lambda: disk.written_bytes() - before >= MEASURED_BYTES)
                results = load.stop()
            disk.sync()
            record_bytes = results["records"] * batch_bytes
            return (disk.written_bytes() - before) / record_bytes, results["rate"] * batch_bytes / 1e6

        measure()  # creates the journal's files
        return measure()


def scarce_bandwidth(programs: Programs, file_system: str) -> Iterator[Figure]:
    journal_rate = math.nan
    for batch_kib in (16, 64):
        name = f"{batch_kib} KiB batches through the journal"
        amplification, journal_rate = saturate(programs, file_system, batch_kib, SMALL_JOURNAL)
        yield Figure(f"device bytes per record byte, {name}", amplification, at_most=JOURNAL_AMPLIFICATION_MAX)
        yield Figure(f"MB/s of {SCARCE_MEGABYTES_PER_SECOND}, {name}", journal_rate)

    name = "64 KiB batches that bypass the journal"
    amplification, rate = saturate(programs, file_system, 64, BYPASS)
    yield Figure(f"device bytes per record byte, {name}", amplification, at_most=BYPASS_AMPLIFICATION_MAX)
    rate_min = round(BYPASS_SPEEDUP_MIN * journal_rate, 1)
    yield Figure(f"MB/s of {SCARCE_MEGABYTES_PER_SECOND}, {name}", rate, at_least=rate_min)


def syncs_per_record(programs: Programs, file_system: str, duramen: str) -> float:
    with (
        volume(file_system, megabytes_per_second=1000, write_latency_ms=10) as disk,
        node_on(disk, duramen) as cluster,
        # The duration is a multiple of the interval between checkpoints, so that their number does not vary.
        Load(programs, cluster, load_flags(batch_kib=16, seconds=10)) as load,
        tempfile.NamedTemporaryFile("r") as calls,
    ):
        (node,) = cluster.nodes
        command = ["strace", "-f", "-qq", "-e", "trace=fsync,fdatasync", "-o", calls.name, "-p", str(node.process.pid)]
        with subprocess.Popen(command) as strace:
            try:
                wait("strace attaches to the node", 10, lambda: process_field(node, "status", "TracerPid"))
                records = load.run()["records"]
            finally:
                strace.terminate()
        return calls.read().count("sync(") / records


def slow_syncs(programs: Programs, file_system: str) -> Iterator[Figure]:
    # The builds run side by side, so that other work on the machine affects both alike.
    with ThreadPoolExecutor() as pool:
        builds = (programs.duramen, programs.baseline)
        syncs, baseline = pool.map(partial(syncs_per_record, programs, file_system), builds)
    yield Figure("slow syncs per 100 records", 100 * syncs)
    yield Figure("slow syncs per record, relative to the baseline", syncs / baseline, at_most=SYNCS_RATIO_MAX)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("duramen", help="the program under test")
    parser.add_argument("load", help="the program in kafka-clients/go/load")
    parser.add_argument("baseline", help="the program whose syncs per record must not be exceeded")
    args = parser.parse_args()
    programs = Programs(args.duramen, args.load, args.baseline)
    has_missed = False
    for file_system in MKFS:
        for measurement in (scarce_bandwidth, slow_syncs):
            for figure in measurement(programs, file_system):
                print(f"{file_system:6}{figure}", flush=True)
                has_missed |= figure.misses_limit()
    if has_missed:
        sys.exit("slow-disks: some figures miss their limits")
    print("slow-disks: ok")


if __name__ == "__main__":
    main()
