"""Runs everyday operations on three nodes with TLS and access control, at one size and at ten times that size. Prints
their CPU time and the nodes' memory, and fails if a ratio is above its limit. Run by .ci/check scaling."""

import argparse
import sys
from collections.abc import Callable
from functools import partial

from secured import secured_cluster

from . import catalogue, partition, restarts, services
from .measure import Dimension, Row, cpu_ms, idle_ms_per_second, resident_mib

FACTOR = 10
RATIO_MAX = 15
DIMENSIONS = {
    "partitions": catalogue.PARTITIONS,
    "topics": catalogue.TOPICS,
    "acls": catalogue.ACLS,
    "groups": services.GROUPS,
    "schemas": services.SCHEMAS,
    "messages": services.MESSAGES,
    "producers": partition.PRODUCERS,
    "segments": partition.SEGMENTS,
    "keys": partition.KEYS,
}


def costs(dimension: Dimension, duramen: str, count: int) -> dict[Row, float]:
    """Each size gets a new cluster, because some operations add objects."""
    with secured_cluster(duramen, 3, dimension.toml) as cluster:
        dimension.grow(cluster, count)
        cluster.until_healthy()
        idle = idle_ms_per_second(cluster)
        found = {("memory of the nodes, in MiB", ""): resident_mib(cluster), ("an idle second", ""): idle}
        for operation in dimension.operations(cluster, count):
            found[operation.name, operation.interface] = cpu_ms(cluster, operation, idle)
        return found


# The smaller size, and what measures a program at a size.
TRIALS: dict[str, tuple[int, Callable[[str, int], dict[Row, float]]]] = {
    **{name: (dimension.small, partial(costs, dimension)) for name, dimension in DIMENSIONS.items()},
    "restarts": (restarts.SMALL, partial(restarts.costs, shares_core=False)),
    "restarts-on-one-core": (restarts.SMALL, partial(restarts.costs, shares_core=True)),
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="scaling", description=__doc__)
    parser.add_argument("duramen", help="the program under test")
    parser.add_argument("names", nargs="*", default=list(TRIALS), help=f"some of {', '.join(TRIALS)}")
    args = parser.parse_args()
    if unknown := set(args.names) - set(TRIALS):
        parser.error(f"there is no dimension {', '.join(unknown)}; choose from {', '.join(TRIALS)}")

    missed = []
    for name in args.names:
        count, measure = TRIALS[name]
        counts = count, count * FACTOR
        print(f"\n{f'{name}: CPU ms':58}{counts[0]:>10,}{counts[1]:>11,}  ratio")
        small, large = (measure(args.duramen, it) for it in counts)
        for row in small:
            ratio = large[row] / small[row]
            print(f"  {row[0]:48}{row[1]:8}{small[row]:10,.2f}{large[row]:11,.2f}{ratio:7.1f}")
            if ratio > RATIO_MAX:
                missed.append(f"{name}: {' by '.join(filter(None, row))}")
    if missed:
        sys.exit(f"scaling: these ratios are above {RATIO_MAX}:\n" + "\n".join(missed))
    print("scaling: ok")


if __name__ == "__main__":
    main()
