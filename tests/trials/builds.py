"""`duramen bench` of two builds in turns: medians of the rate, and of the node's processor time for a record.

usage: python3 tests/trials/builds.py OLD NEW ROUNDS [ARGUMENTS OF duramen bench]
"""

import json
import statistics
import subprocess
import sys
from collections import defaultdict

FIGURES = ("records_per_second", "server_cpu_seconds_per_million")


def main(old: str, new: str, rounds: str, *arguments: str) -> None:
    results: dict[str, dict[tuple[str, str], list[float]]] = defaultdict(lambda: defaultdict(list))
    for turn in range(int(rounds)):
        for build in (old, new) if turn % 2 else (new, old):
            for row in json.loads(subprocess.check_output([build, "bench", "--json", *arguments])):
                for figure in FIGURES:
                    results[row["case"]][build, figure].append(row[figure]["median"])
    print(f"{'':32}{'records/s: old, new, ratio':>36}{'us a record: old, new, ratio':>36}")
    for case, values in results.items():
        if all(values[build, FIGURES[0]] for build in (old, new)):
            pairs = [[statistics.median(values[build, figure]) for build in (old, new)] for figure in FIGURES]
            print(f"{case:32}" + "".join(f"{then:15.3f}{now:15.3f}{now / then:6.2f}" for then, now in pairs))


if __name__ == "__main__":
    main(*sys.argv[1:])
