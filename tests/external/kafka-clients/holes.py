"""A client reads a compacted topic: it gets the records that are left, at their offsets, and reaches the end."""

import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer

from nodes import Cluster, wait
from programs import ISOLATIONS, PATIENCE_S, Client, Running, running

# Each letter is a record with that key, a capital one a tombstone. Blanks separate batches. `+` commits a batch as a
# transaction, and `-` aborts it. Of HOLES, a pass leaves the offsets 6, 8, 13, 14 and those from 16 on.
HOLES = "ab cd abeafa ab icg hI hjk abd"
# These neither report the end nor their position: a later record shows that they have passed the last hole.
KNOW_NO_END = ("franz-go", "sarama", "kafkajs")


class Case(NamedTuple):
    """A partition."""

    name: str
    # Written before the last pass.
    compacted: str = ""
    # Written before that, and passed until its tombstones have expired.
    old: str = ""
    # Written after the last pass.
    new: str = ""
    start: int = 0
    codec: str = "none"


CASES = (
    *(Case(f"holes with {codec}", HOLES, codec=codec) for codec in ("none", "gzip", "snappy", "lz4", "zstd")),
    Case("from a hole inside a batch", HOLES, start=7),
    Case("from a hole inside a compressed batch", HOLES, start=7, codec="gzip"),
    Case("from the removed end of a batch", HOLES, start=9),
    Case("from a removed batch", "a bc d b c", start=2),
    Case("new records after the holes", HOLES, new="ab +a"),
    Case("ends with a compacted abort", "+ab -bc +ad -de"),
    Case("from inside a compacted abort at the end", "+ab -bcd", start=4),
    Case("ends with a new abort", "+ab a", new="+c -ab"),
    Case("has only an abort", "-ab"),
    Case("ends with an expired tombstone", old="abc B"),
    Case("from the hole of expired tombstones at the end", old="abc BC", start=3),
    Case("ends with an expired tombstone and an abort", old="ab B -c"),
    Case("has only expired tombstones", old="ab AB"),
)


class Record(NamedTuple):
    offset: int
    key: str
    value: str | None
    is_aborted: bool


class Topic:
    """A topic with a partition for each case, and what it must hold."""

    def __init__(self, cluster: Cluster, name: str, knows_codec: Callable[[str], bool]) -> None:
        self.cluster, self.name, self.knows_codec = cluster, name, knows_codec
        self.records: list[list[Record]] = [[] for _ in CASES]
        self.ends = [0 for _ in CASES]
        self.producers: dict[str, Producer] = {}
        self.manage("create", f"--partitions={len(CASES)}", "--set=cleanup=compact", "--set=delete.retention.ms=0")
        self.write(lambda case: case.old)
        self.compact(keeps_tombstones=True)
        self.compact(keeps_tombstones=False)
        self.manage("alter", "--set=delete.retention.ms=86400000")
        self.write(lambda case: case.compacted)
        self.compact(keeps_tombstones=True)
        self.manage("alter", "--set=min.compaction.lag.ms=86400000")
        self.write(lambda case: case.new)

    def manage(self, command: str, *flags: str) -> None:
        words = [self.cluster.duramen, "topic", command, self.name, *flags, f"--addr={self.cluster.addresses('rpc')}"]
        done = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert done.returncode == 0, f"{words}: {done.stderr}"

    def compact(self, keeps_tombstones: bool) -> None:
        self.manage("compact")
        for records, end in zip(self.records, self.ends, strict=True):
            newest = {one.key: one for one in records if not one.is_aborted}
            # The last record stays, so that readers reach the end.
            kept = (one for one in newest.values() if one.value or keeps_tombstones or one.offset == end - 1)
            records[:] = sorted(kept)

    def producer(self, codec: str, is_transactional: bool) -> Producer:
        kind = f"{self.name}-{codec}-{is_transactional}"
        if kind not in self.producers:
            # Only `flush` ends a batch.
            settings = {"bootstrap.servers": self.cluster.addresses("kafka"), "linger.ms": 30_000}
            settings |= {"compression.type": codec if self.knows_codec(codec) else "gzip", "enable.idempotence": True}
            self.producers[kind] = Producer(settings | ({"transactional.id": kind} if is_transactional else {}))
            self.producers[kind].list_topics(self.name, PATIENCE_S)
            if is_transactional:
                self.producers[kind].init_transactions(PATIENCE_S)
        return self.producers[kind]

    def write(self, batches: Callable[[Case], str]) -> None:
        for partition, case in enumerate(CASES):
            for batch in batches(case).split():
                is_transactional, is_aborted = batch[0] in "+-", batch[0] == "-"
                producer = self.producer(case.codec, is_transactional)
                if is_transactional:
                    producer.begin_transaction()
                for letter in batch.lstrip("+-"):
                    # librdkafka compresses only what becomes smaller.
                    value = f"{self.ends[partition]}{letter * 60}" if letter.islower() else None
                    producer.produce(self.name, value, letter.lower(), partition)
                    self.records[partition].append(Record(self.ends[partition], letter.lower(), value, is_aborted))
                    self.ends[partition] += 1
                assert producer.flush(PATIENCE_S) == 0
                if is_transactional:
                    (producer.abort_transaction if is_aborted else producer.commit_transaction)(PATIENCE_S)
                    self.ends[partition] += 1

    def differences(self, lines: list[str], isolation: str, with_ends: bool) -> list[str]:
        """Where a reader's output is not what it must be."""
        found = []
        for partition, case in enumerate(CASES):
            records = (one for one in self.records[partition] if one.offset >= case.start)
            shown = (one for one in records if isolation == "read_uncommitted" or not one.is_aborted)
            expected = [f"{partition} {one.offset} {one.key} {one.value or 'NULL'}" for one in shown]
            printed = [line for line in lines if line.startswith(f"{partition} ")]
            if printed != expected:
                found.append(f"{case.name}: {[one[:12] for one in printed]}, not {[one[:12] for one in expected]}")
            if with_ends and f"end {partition} {self.ends[partition]}" not in lines:
                found.append(f"{case.name}: not at the end, {self.ends[partition]}")
        return found

    def until_read(self, reader: Running, isolation: str, with_ends: bool) -> None:
        def left() -> list[str]:
            return self.differences(reader.lines(), isolation, with_ends)

        with suppress(TimeoutError):
            wait("reading", PATIENCE_S, lambda: not left() or reader.has_ended())
        assert not left(), "\n  ".join([isolation, *left()])


def run(client: Client, cluster: Cluster, errors: Path) -> str:
    # KafkaJS needs other packages for the other codecs.
    topic = Topic(cluster, f"holes-{client.name}", lambda codec: client.name != "kafkajs" or codec == "none")
    read = f"{client.program} read {cluster.addresses('kafka')} {topic.name}"
    starts = " ".join(str(case.start) for case in CASES)
    with ExitStack() as stack:
        readers = {one: stack.enter_context(running(f"{read} {one} {starts}", errors)) for one in ISOLATIONS}
        for isolation, reader in readers.items():
            topic.until_read(reader, isolation, with_ends=client.name not in KNOW_NO_END)
        topic.write(lambda _: "z")
        for isolation, reader in readers.items():
            topic.until_read(reader, isolation, with_ends=False)
    return f"{len(CASES)} partitions with holes, in both isolations"
