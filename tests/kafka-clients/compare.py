"""duramen beside Apache Kafka: the same client and loads (go/load) on each broker in turn, each alone on the machine.

usage: compare.py DURAMEN LOAD JARS [ROUNDS [WORD…]]    WORDs choose loads and brokers by a part of their names.
"""

import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from nodes import Cluster, free_port, wait

STEADY = "-shape steady -size 1024 -producers 4"
LOADS = {
    "1 producer that waits, 1 partition": "",
    "64 producers that wait, 1 partition": "-producers 64",
    "64 producers that wait, 64 partitions": "-producers 64 -partitions 64",
    "bulk of 100 B, 12 partitions": "-shape bulk -partitions 12",
    "bulk of 1 KiB, 1 partition": "-shape bulk -size 1024",
    "bulk of 1 KiB, 12 partitions": "-shape bulk -size 1024 -partitions 12",
    "bulk of 1 KiB, 200 partitions": "-shape bulk -size 1024 -partitions 200",
    "steady, 1 partition": STEADY,
    "steady, 12 partitions": f"{STEADY} -partitions 12",
    "steady, 100 partitions": f"{STEADY} -partitions 100",
    "steady, 1,000 partitions": f"{STEADY} -partitions 1000",
}
# For Java's compiler.
WARM_UP = ("-producers 16 -partitions 4", "-shape steady -producers 4 -partitions 12", "-shape bulk -partitions 4")
BROKERS = ("duramen", "kafka-default", "kafka-synced", "three-nodes")
SETTINGS = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
log.dirs={directory}/logs
"""


@contextmanager
def nodes(duramen: str, directory: Path, count: int) -> Iterator[str]:
    """Gives the load's flags for the nodes."""
    with Cluster(duramen, directory, count) as cluster:
        pids = ",".join(str(node.process.pid) for node in cluster.nodes)
        yield f"-brokers {cluster.addresses('kafka')} -pids {pids}"


@contextmanager
def kafka(jars: str, directory: Path, syncs: bool) -> Iterator[str]:
    port, settings = free_port(), directory / "server.properties"
    text = SETTINGS.format(port=port, controller=free_port(), directory=directory)
    settings.write_text(text + ("log.flush.interval.messages=1\n" if syncs else ""))
    java = ["java", "-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{jars}/*"]
    storage = ["kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", str(settings)]
    subprocess.run([*java, *storage], check=True, capture_output=True)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (directory / "kafka.log").open("w") as log:
        process = subprocess.Popen([*java, "kafka.Kafka", str(settings)], stdout=log, stderr=log)
    try:
        wait("Kafka", 60, listens)
        yield f"-brokers 127.0.0.1:{port} -pids {process.pid}"
    finally:
        process.kill()
        process.wait()


def start(broker: str, duramen: str, jars: str, directory: Path) -> AbstractContextManager[str]:
    if broker.startswith("kafka"):
        return kafka(jars, directory, broker == "kafka-synced")
    return nodes(duramen, directory, 1 if broker == "duramen" else 3)


def measure(load: str, flags: str) -> dict[str, float]:
    os.sync()  # or this load would pay for what the one before has left in the page cache
    figures: dict[str, float] = json.loads(subprocess.check_output([load, *flags.split()]))
    return figures


def main(duramen: str, load: str, jars: str, rounds: str = "3", *words: str) -> None:
    def chosen(names: Iterable[str]) -> list[str]:
        return [name for name in names if any(word in name for word in words)] or list(names)

    results: dict[str, dict[str, list[dict[str, float]]]] = defaultdict(lambda: defaultdict(list))
    for broker in chosen(BROKERS) * int(rounds):
        with (
            tempfile.TemporaryDirectory(dir=".") as directory,
            start(broker, duramen, jars, Path(directory).resolve()) as where,
        ):
            for flags in WARM_UP if broker.startswith("kafka") else ():
                measure(load, f"{where} {flags}")
            for name in chosen(LOADS):
                results[name][broker].append(measure(load, f"{where} {LOADS[name]}"))
    for name, by_broker in results.items():
        for broker, runs in by_broker.items():
            medians = (f"{figure} {statistics.median(run[figure] for run in runs):,.2f}" for figure in runs[0])
            print(f"{name:40}{broker:15}", "  ".join(medians))


if __name__ == "__main__":
    main(*sys.argv[1:])
