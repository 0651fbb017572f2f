"""`just bench` on two builds in turns: medians of each figure, and the ratio of the new one to the old one.

usage: python3 tests/external/trials/builds.py OLD NEW ROUNDS [ARGUMENTS OF just bench]
Run it in the source directory, which makes the load for both builds.
"""

import json
import statistics
import subprocess
import sys
from collections import defaultdict

BENCH = ("cargo", "run", "--quiet", "--release", "--locked", "-p", "duramen-benches", "--example", "bench", "--")
FIGURES = (
    "records_per_second",
    "server_cpu_seconds_per_million",
    "p50_us",
    "p99_us",
    "disk_syncs_per_record",
    "threads",
    "cluster_records_per_second",
    "cluster_p50_us",
    "cluster_p99_us",
)


def main(old: str, new: str, rounds: str, *arguments: str) -> None:
    results: dict[str, dict[tuple[str, str], list[float]]] = defaultdict(lambda: defaultdict(list))
    for turn in range(int(rounds)):
        for build in (old, new) if turn % 2 else (new, old):
            for row in json.loads(subprocess.check_output([*BENCH, "--json", "--program", build, *arguments])):
                for figure in row.keys() & FIGURES:
                    results[row["case"]][build, figure].append(row[figure]["median"])
    for case, values in results.items():
        print(f"{case:48}{'old':>15}{'new':>15}{'ratio':>7}")
        for figure in FIGURES:
            if values[old, figure] and values[new, figure]:
                then, now = (statistics.median(values[build, figure]) for build in (old, new))
                print(f"  {figure:46}{then:15.3f}{now:15.3f}" + (f"{now / then:7.2f}" if then else ""))


if __name__ == "__main__":
    main(*sys.argv[1:])
