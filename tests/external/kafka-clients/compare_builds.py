"""The CPU time per record of two builds of duramen, under the loads of compare.py, on one node and on three.

usage: compare_builds.py DURAMEN LOAD BEFORE [ROUNDS [WORD…]]
WORDs choose loads and clusters by a part of their names.
A load whose ratio of medians is too high is measured again, and fails the check if it is still too high.
"""

import json
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from compare import LOADS, ON_REQUEST, STEADY, nodes

RATIO_MAX = 1.08
ATTEMPTS_MAX = 2
CLUSTERS = {"one-node": 1, "three-nodes": 3}
# One interval between checkpoints. Only latencies need the steady loads' full length.
STEADY_DURATION = "5s"
REMOVAL_THREADS = 32


@contextmanager
def data_directory() -> Iterator[Path]:
    """A temporary directory. Partitions are removed in parallel, since each file may wait for the disk's discard."""
    with tempfile.TemporaryDirectory(dir=".") as name, ThreadPoolExecutor(REMOVAL_THREADS) as pool:
        directory = Path(name).resolve()
        yield directory
        for partition in list(directory.glob("*/partitions/*/*")):
            pool.submit(shutil.rmtree, partition)


def measure(duramen: str, load: str, name: str, cluster: str) -> dict[str, float]:
    """Runs one load on new nodes."""
    flags = LOADS[name].replace(STEADY, f"{STEADY} -duration {STEADY_DURATION}")
    with data_directory() as directory, nodes(duramen, directory, CLUSTERS[cluster]) as started:
        figures: dict[str, float] = json.loads(subprocess.check_output([load, *started.load_flags(), *flags.split()]))
    return figures


def compare(builds: dict[str, str], load: str, name: str, cluster: str, rounds: int) -> bool:
    """Prints one line with the medians and ranges, and returns whether the ratio is acceptable."""
    runs: dict[str, list[dict[str, float]]] = {build: [] for build in builds}
    order = list(builds)
    try:
        for _ in range(rounds):
            for build in order:
                runs[build].append(measure(builds[build], load, name, cluster))
            order.reverse()
    except (subprocess.CalledProcessError, TimeoutError) as error:
        print(f"{name:43}{cluster:13}{build} failed: {error}", flush=True)
        return False

    def median(build: str, figure: str) -> float:
        return statistics.median(run[figure] for run in runs[build])

    ratio = median("after", "cpu_us") / median("before", "cpu_us")
    columns = [f"cpu {ratio:.3f}", f"rate {median('after', 'rate') / median('before', 'rate'):.2f}"]
    for build, results in runs.items():
        times = [run["cpu_us"] for run in results]
        columns.append(f"{build} {statistics.median(times):,.2f} µs ({min(times):,.2f} to {max(times):,.2f})")
    print(f"{name:43}{cluster:13}{'  '.join(columns)}", flush=True)
    return ratio <= RATIO_MAX


def main(duramen: str, load: str, before: str, rounds: str = "5", *words: str) -> None:
    def chosen(names: Collection[str]) -> list[str]:
        usual = [name for name in names if name not in ON_REQUEST]
        return [name for name in usual if any(word in name for word in words)] or usual

    builds = {"before": before, "after": duramen}
    failed = [
        f"{name} on {cluster}"
        for name in chosen(LOADS)
        for cluster in chosen(CLUSTERS)
        if not any(compare(builds, load, name, cluster, int(rounds)) for _ in range(ATTEMPTS_MAX))
    ]
    if failed:
        sys.exit(f"not within {RATIO_MAX} times the CPU time of {before}: {'; '.join(failed)}")


if __name__ == "__main__":
    main(*sys.argv[1:])
