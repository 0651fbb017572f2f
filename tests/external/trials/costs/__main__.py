"""Counts and ratios that predict the speed on slow disks, over distance and on many cores. Run by .ci/check costs.

Prints each figure, and fails if one misses its limit. Figures without a limit are for information.
"""

import argparse
import sys
from collections.abc import Callable, Iterator

from . import cores, counts, disk, distance, messages, topics
from .figure import Figure
from .harness import Programs

ROWS: dict[str, Callable[[Programs], Iterator[Figure]]] = {
    "checkpoint": disk.checkpoint,
    "bytes": disk.written_bytes,
    "window": distance.window,
    "transaction": distance.transaction,
    "read": distance.read,
    "messages": messages.per_record,
    "counts": counts.per_record,
    "cores": cores.busiest_thread,
    "writes": distance.writes,
    "topics": topics.creation,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="costs", description=__doc__)
    parser.add_argument("duramen", help="the program under test")
    parser.add_argument("load", help="the program in kafka-clients/go/load")
    parser.add_argument("baseline", help="the program that the row `cores` compares with")
    parser.add_argument("rows", nargs="*", default=list(ROWS), help=f"some of {', '.join(ROWS)}; by default all")
    args = parser.parse_args()
    for row in args.rows:
        if row not in ROWS:
            parser.error(f"there is no row {row}; choose from {', '.join(ROWS)}")

    programs = Programs(args.duramen, args.load, args.baseline)
    missed = set()
    for row in args.rows:
        for figure in ROWS[row](programs):
            print(f"{row:12}{figure}", flush=True)
            if figure.misses_limit():
                missed.add(row)
    if missed:
        sys.exit(f"costs: these rows miss their limits: {', '.join(sorted(missed))}")
    print("costs: ok")


if __name__ == "__main__":
    main()
