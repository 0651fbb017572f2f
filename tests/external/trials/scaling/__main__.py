"""Runs everyday operations on three nodes with TLS and access control, at one size and at ten times that size. Prints
their CPU time and the nodes' memory, and fails if a ratio is above its limit. Run by .ci/check scaling."""

import argparse
import sys

from secured import secured_cluster

from . import catalogue, partition, services
from .measure import Dimension, cpu_ms, idle_ms_per_second, resident_mib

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

Row = tuple[str, str]


def costs(duramen: str, dimension: Dimension, count: int) -> dict[Row, float]:
    """Each size gets a new cluster, because some operations add objects."""
    with secured_cluster(duramen, 3, dimension.toml) as cluster:
        dimension.grow(cluster, count)
        cluster.until_healthy()
        idle = idle_ms_per_second(cluster)
        found = {("memory of the nodes, in MiB", ""): resident_mib(cluster), ("an idle second", ""): idle}
        for operation in dimension.operations(cluster, count):
            found[operation.name, operation.interface] = cpu_ms(cluster, operation, idle)
        return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="scaling", description=__doc__)
    parser.add_argument("duramen", help="the program under test")
    parser.add_argument("names", nargs="*", default=list(DIMENSIONS), help=f"some of {', '.join(DIMENSIONS)}")
    args = parser.parse_args()
    if unknown := set(args.names) - set(DIMENSIONS):
        parser.error(f"there is no dimension {', '.join(unknown)}; choose from {', '.join(DIMENSIONS)}")

    missed = []
    for name in args.names:
        dimension = DIMENSIONS[name]
        counts = dimension.small, dimension.small * FACTOR
        print(f"\n{f'{name}: CPU ms':58}{counts[0]:>10,}{counts[1]:>11,}  ratio")
        small, large = (costs(args.duramen, dimension, count) for count in counts)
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
