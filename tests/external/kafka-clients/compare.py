"""duramen beside Apache Kafka: the same client and loads (go/load) on each broker in turn, each alone on the machine.

usage: compare.py DURAMEN LOAD JARS [ROUNDS [WORD…]]    WORDs choose loads and brokers by a part of their names.
With OLD_DURAMEN in the environment, that program is a broker too. With TIMELINE, loads print their longest times.
The load "stalls" and the broker "kafka-three" take long, so they run only if a WORD is their full name.
Prints each run to standard error, and the medians to standard output.
"""

import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from cpu_time import thread_seconds
from nodes import Cluster, free_port, wait

STEADY = "-shape steady -size 1024 -producers 4 -duration 30s"
LOADS = {
    "1 producer that waits, 1 partition": "",
    "64 producers that wait, 1 partition": "-producers 64",
    "64 producers that wait, 64 partitions": "-producers 64 -partitions 64",
    "bulk of 100 B, 12 partitions": "-shape bulk -partitions 12",
    "bulk of 1 KiB, 1 partition": "-shape bulk -size 1024",
    "bulk of 1 KiB, 12 partitions": "-shape bulk -size 1024 -partitions 12",
    "bulk of 1 KiB, 200 partitions": "-shape bulk -size 1024 -partitions 200",
    "transactions, 1 producer, 4 partitions": "-shape transactions -partitions 4",
    "transactions, 16 producers, 12 partitions": "-shape transactions -producers 16 -partitions 12",
    "steady, 1 partition": STEADY,
    "steady, 12 partitions": f"{STEADY} -partitions 12",
    "steady, 100 partitions": f"{STEADY} -partitions 100",
    "steady, 1,000 partitions": f"{STEADY} -partitions 1000",
    "stalls": f"{STEADY} -partitions 12 -duration 10m -probe .",
}
ON_REQUEST = ("stalls", "kafka-three")
# For Java's compiler.
WARM_UP = (
    "-producers 16 -partitions 4",
    "-shape steady -producers 4 -partitions 12",
    "-shape bulk -partitions 4",
    "-shape transactions -producers 4 -partitions 4",
)
# Kafka is warm when its compilers use no more than this share of one core during those loads.
WARM_COMPILER_SHARE_MAX = 0.05
WARM_ROUNDS_MAX = 100
OLD = os.environ.get("OLD_DURAMEN")
OLD_BROKERS = ("old-one", "old-three") if OLD else ()
BROKERS = ("one-node", "three-nodes", "kafka-default", "kafka-synced", "kafka-three", *OLD_BROKERS)
SETTINGS = """
process.roles=broker,controller
node.id={node}
controller.quorum.voters={voters}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
log.dirs={directory}/logs-{node}
default.replication.factor={count}
min.insync.replicas={majority}
transaction.state.log.replication.factor={count}
transaction.state.log.min.isr={majority}
"""


@dataclass
class Started:
    """A running cluster of either system."""

    addresses: str
    pids: list[int]
    count_messages: Callable[[], float]
    """Counts the messages that its nodes have sent each other."""

    def load_flags(self) -> list[str]:
        return ["-brokers", self.addresses, "-pids", ",".join(map(str, self.pids))]


@contextmanager
def nodes(duramen: str, directory: Path, count: int) -> Iterator[Started]:
    def messages() -> float:
        pages = (urllib.request.urlopen(f"http://{node.addresses['http']}/metrics") for node in cluster.nodes)
        lines = (line for page in pages for line in page.read().decode().splitlines())
        return sum(float(line.split()[-1]) for line in lines if line.startswith("duramen_peer_messages_total"))

    with Cluster(duramen, directory, count) as cluster:
        yield Started(cluster.addresses("kafka"), [node.process.pid for node in cluster.nodes], messages)


@contextmanager
def kafka_broker(jars: str, settings: Path) -> Iterator[int]:
    """Runs one broker, and yields its process id."""
    java = ["java", "-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{jars}/*"]
    java.append("-XX:-UseDynamicNumberOfCompilerThreads")  # an ended thread's time is missing from compiler_seconds
    storage = ["kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", str(settings)]
    subprocess.run([*java, *storage], check=True, capture_output=True)
    with settings.with_suffix(".log").open("w") as log:
        process = subprocess.Popen([*java, "kafka.Kafka", str(settings)], stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def kafka(jars: str, directory: Path, count: int, syncs: bool) -> Iterator[Started]:
    ports = [free_port() for _ in range(count)]
    controllers = [free_port() for _ in range(count)]
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(controllers))
    common = {"voters": voters, "directory": directory, "count": count, "majority": count // 2 + 1}
    with ExitStack() as brokers:
        pids = []
        for node in range(count):
            settings = directory / f"kafka-{node}.properties"
            text = SETTINGS.format(node=node, port=ports[node], controller=controllers[node], **common)
            settings.write_text(text + ("log.flush.interval.messages=1\n" if syncs else ""))
            pids.append(brokers.enter_context(kafka_broker(jars, settings)))
        wait("Kafka", 60 * count, lambda: all(map(listens, ports)))
        yield Started(f"127.0.0.1:{ports[0]}", pids, lambda: 0)


def start(broker: str, duramen: str, jars: str, directory: Path) -> AbstractContextManager[Started]:
    count = 3 if "three" in broker else 1
    if broker.startswith("kafka"):
        return kafka(jars, directory, count, broker == "kafka-synced")
    return nodes(OLD if OLD and broker.startswith("old") else duramen, directory, count)


def measure(load: str, started: Started, flags: str) -> dict[str, float]:
    os.sync()  # or this load would pay for what the one before has left in the page cache
    command = [load, *started.load_flags(), *flags.split(), *(["-timeline"] if "TIMELINE" in os.environ else [])]
    before = started.count_messages()
    figures: dict[str, float] = json.loads(subprocess.check_output(command))
    records, sent = figures.pop("records"), started.count_messages() - before
    return figures | ({"messages": sent / records} if sent else {})


def compiler_seconds(pids: list[int]) -> float:
    """The CPU time that the just-in-time compilers of these Java processes have used."""
    threads = [thread for pid in pids for thread in thread_seconds(pid).items()]
    compilers = [seconds for name, seconds in threads if "CompilerThre" in name]
    if not compilers:
        sys.exit("this Java has no compiler threads under HotSpot's names, so use OpenJDK")
    return sum(compilers)


def warm_up(load: str, started: Started) -> None:
    """Repeats the warm-up loads until Java's compilers are nearly idle, which takes minutes on few cores."""
    shares: list[float] = []
    for _ in range(WARM_ROUNDS_MAX):
        before, began = compiler_seconds(started.pids), time.monotonic()
        for flags in WARM_UP:
            measure(load, started, flags)
        shares.append((compiler_seconds(started.pids) - before) / (time.monotonic() - began))
        if shares[-1] <= WARM_COMPILER_SHARE_MAX:
            print("the compilers' share of a core:", *(f"{share:.0%}" for share in shares), file=sys.stderr)
            return
    sys.exit(f"Java still compiles after {WARM_ROUNDS_MAX} rounds of warm-up, so use a machine with more cores")


def format_medians(runs: list[dict[str, float]]) -> str:
    return "  ".join(f"{figure} {statistics.median(run[figure] for run in runs):,.2f}" for figure in runs[0])


def main(duramen: str, load: str, jars: str, rounds: str = "3", *words: str) -> None:
    def chosen(names: Collection[str]) -> list[str]:
        usual = [name for name in names if name not in ON_REQUEST]
        requested = [name for name in names if name in ON_REQUEST and name in words]
        return [name for name in usual if any(word in name for word in words)] + requested or usual

    results: dict[str, dict[str, list[dict[str, float]]]] = defaultdict(lambda: defaultdict(list))
    for broker in chosen(BROKERS) * int(rounds):
        # Kafka's process must be warm. Nodes start anew, so that no load pays for the checkpoints of the one before.
        for names in [chosen(LOADS)] if broker.startswith("kafka") else [[name] for name in chosen(LOADS)]:
            with (
                tempfile.TemporaryDirectory(dir=".") as directory,
                start(broker, duramen, jars, Path(directory).resolve()) as started,
            ):
                if broker.startswith("kafka"):
                    warm_up(load, started)
                for name in names:
                    figures = measure(load, started, LOADS[name])
                    print(f"{name:43}{broker:15}", format_medians([figures]), file=sys.stderr)
                    results[name][broker].append(figures)
    for name, by_broker in results.items():
        for broker, runs in by_broker.items():
            print(f"{name:43}{broker:15}", format_medians(runs))


if __name__ == "__main__":
    main(*sys.argv[1:])
