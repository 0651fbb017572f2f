"""The syncs that a produce waits for, and the bytes that a node writes for it."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from nodes import Node, wait

from .figure import Figure
from .harness import TOPIC, Load, Programs, direct_cluster
from .preload import with_slow_syncs

SYNCS_MAX = 2.5
WRITE_AMPLIFICATION_MAX = 2.15

SYNC_MS = 200
CHECKPOINTS = 3
LOAD_SECONDS_MAX = 180
# A small journal reaches its steady state sooner, but syncs segments more often than the default one.
SMALL_JOURNAL = 'log.journal_bytes = "32MiB"'
WARM_UP_BYTES = 100 << 20
MEASURED_BYTES = 400 << 20


def process_field(node: Node, file: str, name: str) -> int:
    lines = Path(f"/proc/{node.process.pid}/{file}").read_text().splitlines()
    return int(dict(line.split(":", 1) for line in lines)[name])


def await_checkpoints(node: Node, partitions: int) -> None:
    """Waits until each partition has completed CHECKPOINTS checkpoints."""
    files = [node.data_directory / f"partitions/{TOPIC}/{partition}/checkpoint" for partition in range(partitions)]
    versions: dict[Path, set[bytes]] = {file: set() for file in files}

    def are_complete() -> bool:
        for file in files:
            with suppress(FileNotFoundError):
                versions[file].add(file.read_bytes())
        # The first version is older than the load, and the syncs of the last one may still be running.
        return all(len(seen) - 2 >= CHECKPOINTS for seen in versions.values())

    wait(f"{CHECKPOINTS} checkpoints of each partition", LOAD_SECONDS_MAX, are_complete)


def longest_produce_syncs(programs: Programs, producers: int, partitions: int, pinned: bool = False) -> float:
    flags = f"-producers {producers} -partitions {partitions} -pinned={pinned} -duration {LOAD_SECONDS_MAX}s"
    with (
        with_slow_syncs(programs.duramen, SYNC_MS) as (duramen, switch),
        direct_cluster(duramen, 1) as cluster,
        Load(programs, cluster, flags) as load,
    ):
        switch.touch()
        load.start()
        await_checkpoints(cluster.nodes[0], partitions)
        results = load.stop()
        switch.unlink()
    assert results["p50_ms"] >= SYNC_MS, f"produces did not wait for a delayed sync: {results}"
    return results["max_ms"] / SYNC_MS


def checkpoint(programs: Programs) -> Iterator[Figure]:
    # These nodes mostly wait, so they can run side by side.
    with ThreadPoolExecutor() as pool:
        single = pool.submit(longest_produce_syncs, programs, producers=1, partitions=1)
        spread = pool.submit(longest_produce_syncs, programs, producers=1, partitions=12)
        pinned = pool.submit(longest_produce_syncs, programs, producers=12, partitions=12, pinned=True)
        concurrent = pool.submit(longest_produce_syncs, programs, producers=12, partitions=12)
    name = "syncs of the longest produce"
    yield Figure(f"{name}, 1 producer, 1 partition", single.result(), at_most=SYNCS_MAX)
    yield Figure(f"{name}, 1 producer, 12 partitions", spread.result(), at_most=SYNCS_MAX)
    yield Figure(f"{name}, 12 producers with a partition each", pinned.result(), at_most=SYNCS_MAX)
    # Producers that meet on a partition wait for each other's appends, also between checkpoints.
    yield Figure(f"{name}, 12 producers with random keys, 12 partitions", concurrent.result())


def write_amplification(programs: Programs, batch_bytes: int, partitions: int) -> float:
    flags = f"-size {batch_bytes} -producers {partitions} -partitions {partitions} -duration {LOAD_SECONDS_MAX}s"
    with direct_cluster(programs.duramen, 1, SMALL_JOURNAL) as cluster:

        def written() -> int:
            return process_field(cluster.nodes[0], "io", "wchar")

        def measure(total_bytes: int) -> float:
            with Load(programs, cluster, flags) as load:
                before = written()
                load.start()
                wait(f"{total_bytes} written bytes", LOAD_SECONDS_MAX, lambda: written() - before >= total_bytes)
                record_bytes = load.stop()["records"] * batch_bytes
                return (written() - before) / record_bytes

        measure(WARM_UP_BYTES)  # creates the journal's files
        return measure(MEASURED_BYTES)


def written_bytes(programs: Programs) -> Iterator[Figure]:
    name = "bytes written per record byte"
    amplification = write_amplification(programs, 16 << 10, 12)
    yield Figure(f"{name}, 16 KiB batches, 12 partitions", amplification, at_most=WRITE_AMPLIFICATION_MAX)
    yield Figure(f"{name}, 16 KiB batches, 1 partition", write_amplification(programs, 16 << 10, 1))
    yield Figure(f"{name}, 300 KB batches, 12 partitions", write_amplification(programs, 300_000, 12))
