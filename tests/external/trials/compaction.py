"""A compacted topic while its node is killed: no record is lost, no deleted key returns, and disk and memory stay
small. Run by .ci/check compaction."""

import random
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from nodes import Cluster, Node, wait

from commands import ask, run

TOPIC = "state"
PRODUCERS = 16
# How many records each producer gets at a time.
STEP = 500
# One key in this many ends with a tombstone.
DELETED = 20
MEMORY_MAX = 150 << 20
MIB = 1 << 20

Record = tuple[bytes, bytes | None]


@dataclass
class Load:
    """The last records of the keys are spread evenly over the run, so that no later one hides a loss."""

    keys: int
    versions: int
    seed: int

    def last(self, key: int) -> Record:
        return b"key-%08d" % key, None if key % DELETED == DELETED - 1 else b"last value of key %022d" % key

    def records(self, producer: int) -> Iterator[Record]:
        """A key belongs to one producer, which gives its records their order."""
        chance, own = random.Random(self.seed + producer).random, range(producer, self.keys, PRODUCERS)
        for done, key in enumerate(own):
            for _ in range(self.versions - 1):
                other = own[done + int(chance() * (len(own) - done))]
                yield b"key-%08d" % other, b"an earlier value, which a pass must drop"
            yield self.last(key)


@dataclass
class Victim:
    """The node, and what was seen of it."""

    node: Node
    peak_bytes: int = 0
    kills: list[bool] = field(default_factory=list)

    def memory(self, name: str) -> int:
        lines = Path(f"/proc/{self.node.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) << 10 for line in lines if line.startswith(name))

    def note_peak(self) -> None:
        self.peak_bytes = max(self.peak_bytes, self.memory("VmHWM"))

    def has_pass(self) -> bool:
        """The thread of passes exists only while one runs."""
        for thread in Path(f"/proc/{self.node.process.pid}/task").iterdir():
            with suppress(OSError):
                if (thread / "comm").read_text().strip() == "duramen-compact":
                    return True
        return False

    def kill(self) -> None:
        self.node.process.send_signal(signal.SIGSTOP)
        self.note_peak()
        self.kills.append(self.has_pass())
        self.node.kill()
        self.node.start()


def write(cluster: Cluster, victim: Victim, load: Load, kills: int) -> None:
    """Returns when all records are acknowledged. Two kills in three come shortly after a request for a pass."""
    failed: list[KafkaError] = []
    settings: dict[str, str | int | bool] = {
        "bootstrap.servers": cluster.addresses("kafka"),
        "enable.idempotence": True,
        "linger.ms": 50,
        "reconnect.backoff.max.ms": 200,
        "delivery.report.only.error": True,
        "log_level": 0,
    }
    producers = [Producer({**settings, "on_delivery": lambda error, _: failed.append(error)}) for _ in range(PRODUCERS)]
    sources = [load.records(number) for number in range(PRODUCERS)]
    steps, chance = -(-load.keys * load.versions // (PRODUCERS * STEP)) + 1, random.Random(load.seed)
    stretch = steps // kills
    kill_at = [number * stretch + chance.randrange(stretch) for number in range(kills)]
    pass_at = [at - chance.randrange(stretch // 2 + 1) for number, at in enumerate(kill_at) if number % 3]
    for step in range(steps):
        if step in pass_at:
            run(victim.node, "topic", "compact", TOPIC, "--no-wait")
        for producer, source in zip(producers, sources, strict=True):
            while len(producer) > 20 * STEP:
                producer.poll(0.01)
            for key, value in islice(source, STEP):
                producer.produce(TOPIC, value, key)
        if step in kill_at:
            victim.kill()
            cluster.until_healthy()
    assert not any(producer.flush(120) for producer in producers) and not failed, failed[:3]


def check(cluster: Cluster, load: Load) -> int:
    """After a pass the topic has exactly the last records. Returns the bytes of their keys and values."""
    end = ask(cluster.nodes[0], "describe", TOPIC)["partitions"][0]["high_watermark"]
    assert end == load.keys * load.versions, f"{end} records were stored"
    consumer = Consumer({"bootstrap.servers": cluster.addresses("kafka"), "group.id": "trial", "check.crcs": True})
    consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
    seen, live_bytes, offset = bytearray(load.keys), 0, -1
    while offset + 1 < end:
        messages = consumer.consume(min(10_000, load.keys), 1)
        for message in messages:
            key, value = message.key(), message.value()
            assert key, message.error()
            number = int(key[4:])
            assert (key, value) == load.last(number) and not seen[number], (message.offset(), key, value)
            seen[number] = 1
            live_bytes += len(key) + len(value) if value else 0
        offset = (messages[-1].offset() or 0) if messages else offset
    consumer.close()
    lost = [key for key in range(load.keys) if not seen[key] and load.last(key)[1]]
    assert not lost, f"{len(lost)} keys are lost, such as {lost[:5]}"
    return live_bytes


def trial(duramen: str, directory: Path, load: Load, kills: int) -> None:
    print(f"{load.keys * load.versions} records with {load.keys} keys, seed {load.seed}")
    with Cluster(duramen, directory, 1) as cluster:
        victim, begun = Victim(cluster.nodes[0]), time.monotonic()
        settings = ["cleanup=compact", "segment_bytes_max=32MiB", "delete.retention.ms=1000"]
        run(victim.node, "topic", "create", TOPIC, *(f"--set={setting}" for setting in settings))
        idle_bytes = victim.memory("VmRSS")
        write(cluster, victim, load, kills)
        run(victim.node, "topic", "compact", TOPIC, "--no-wait")

        def is_compacted() -> bool:
            time.sleep(0.5)
            status = ask(victim.node, "topic", "describe", TOPIC)["compaction"]["replicas"][0]["compaction"]
            return bool(status["state"] == "clean" and not status["requested"])

        wait("the last pass", 600, is_compacted)
        live_bytes = check(cluster, load)
        victim.note_peak()
        disk_bytes = sum(file.stat().st_blocks * 512 for file in (directory / victim.node.name).rglob("*"))
    print(f"  {kills} kills, {sum(victim.kills)} during a pass; all keys right; {time.monotonic() - begun:.0f} s")
    print(f"  {disk_bytes / MIB:.1f} MiB on disk for {live_bytes / MIB:.1f} MiB of live keys and values")
    print(f"  memory: {idle_bytes / MIB:.0f} MiB idle, {victim.peak_bytes / MIB:.0f} MiB at most")
    assert any(victim.kills), "no kill met a pass"
    assert disk_bytes <= 2 * live_bytes
    assert victim.peak_bytes - idle_bytes <= MEMORY_MAX


def main(duramen: str, records: int, kills: int, seed: int) -> None:
    for versions in (10, 1):
        with tempfile.TemporaryDirectory() as home:
            trial(duramen, Path(home), Load(records // versions, versions, seed), kills)
    print("compaction: ok")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
