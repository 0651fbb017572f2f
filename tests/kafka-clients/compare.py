"""duramen beside Apache Kafka, which syncs each append here too: Kafka's own tools with their defaults, in turns.

On two processors, Java's compiler takes one of them for the first ten seconds of a tool. So the producer also has a
long run, of which only the last third counts.
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from nodes import free_port, wait

PATIENCE_S = 300
SETTINGS = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{controller}
listeners=PLAINTEXT://{address},CONTROLLER://{controller}
advertised.listeners=PLAINTEXT://{address}
controller.listener.names=CONTROLLER
log.dirs={directory}/logs
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
log.flush.interval.messages=1
"""


class Load(NamedTuple):
    """A tool's arguments, the value that counts in its output, and how many records it moves."""

    name: str
    arguments: str
    value: str
    records: int


def loads(turn: int) -> Iterator[Load]:
    for size, count in ((100, 1_000_000), (1024, 100_000)):
        topic = f"--topic of-{size}-{turn} --num-records {count}"
        produce = f"ProducerPerformance {topic} --record-size {size} --throughput -1 --warmup-records 0"
        yield Load(f"produce {size} B, records/s", produce, r"sent, ([\d.]+) records/sec", count)
        read = f"ConsumerPerformance {topic} --group of-{size}-{turn}"
        # Start, end, MB, MB/s, records, records/s.
        yield Load(f"read {size} B, records/s", read, r"(?m)^\d{4}-(?:[^,]*, ){5}([\d.]+)", count)
    for size, count in ((100, 6_000_000), (1024, 900_000)):
        produce = f"ProducerPerformance --topic warm-{size}-{turn} --num-records {count} --record-size {size}"
        produce += f" --throughput -1 --warmup-records {count * 2 // 3}"
        yield Load(f"produce {size} B, warmed up", produce, r"steady state records sent, ([\d.]+) records/sec", count)
    latency = f"EndToEndLatency --topic latency-{turn} --num-records 2000 --producer-acks all --record-size 100"
    yield Load("end to end, p50 in ms", latency, r"50th = ([\d.]+)", 2_000)


class Broker:
    def __init__(self, name: str, address: str, command: list[str], directory: Path) -> None:
        self.name, self.address = name, address
        with (directory / f"{name}.log").open("w") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def answers(self) -> bool:
        return subprocess.run(["kcat", "-b", self.address, "-L"], capture_output=True).returncode == 0

    def processor_s(self) -> float:
        """Processor time since the start."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def java(jars: str, memory: str) -> list[str]:
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"
    return ["java", f"-Xms{memory}", f"-Xmx{memory}", quiet, "-cp", f"{jars}/*"]


@contextmanager
def brokers(duramen: str, jars: str) -> Iterator[list[Broker]]:
    with tempfile.TemporaryDirectory(dir=".") as name:
        directory = Path(name).resolve()
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        settings = directory / "server.properties"
        names = {"address": addresses[0], "controller": addresses[1], "directory": directory}
        settings.write_text(SETTINGS.format_map(names))
        storage = [*java(jars, "256m"), "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg"]
        subprocess.run([*storage, "-c", str(settings)], check=True, capture_output=True)
        kafka = [*java(jars, "1g"), "kafka.Kafka", str(settings)]
        free = [f"--{port}-addr=127.0.0.1:0" for port in ("rpc", "http", "gossip")]
        node = [duramen, "serve", f"--data-dir={directory}/data", f"--kafka-addr={addresses[2]}", *free]
        both = [Broker("duramen", addresses[2], node, directory), Broker("Kafka", addresses[0], kafka, directory)]
        try:
            for broker in both:
                wait(broker.name, 60, broker.answers)
            yield both
        finally:
            for broker in both:
                broker.process.kill()
                broker.process.wait()


def measure(broker: Broker, load: Load, jars: str) -> tuple[float, float]:
    """The value, and the broker's processor time in microseconds for each record."""
    before = broker.processor_s()
    tool = [*java(jars, "512m"), *f"org.apache.kafka.tools.{load.arguments}".split()]
    tool += ["--bootstrap-server", broker.address]
    done = subprocess.run(tool, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    found = re.findall(load.value, done.stdout)
    assert done.returncode == 0 and found, f"{load.arguments}: {done.stdout}{done.stderr}"
    return float(found[-1]), (broker.processor_s() - before) / load.records * 1e6


def main(duramen: str, jars: str, rounds: int = 3) -> None:
    results: dict[str, dict[str, list[tuple[float, float]]]] = {}
    with brokers(duramen, jars) as both:
        for turn in range(rounds):
            for load in loads(turn):
                for broker in both:
                    of_load = results.setdefault(load.name, {}).setdefault(broker.name, [])
                    of_load.append(measure(broker, load, jars))
    print(f"{'':26}{'duramen':>12}{'Kafka':>12}{'ratio':>8}   processor time, us a record")
    for name, by_broker in results.items():
        ours, theirs = ([statistics.median(x) for x in zip(*by_broker[b], strict=True)] for b in ("duramen", "Kafka"))
        times = f"{ours[1]:.2f} and {theirs[1]:.2f}"
        print(f"{name:26}{ours[0]:12,.1f}{theirs[0]:12,.1f}{ours[0] / theirs[0]:8.2f}   {times}")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))
