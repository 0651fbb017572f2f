"""`backup create --from-kafka` and `restore` as in docs/operate/migrate.md, while one of three brokers is killed."""

import os
import random
import re
import signal
import time
import zlib
from pathlib import Path

from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition
from confluent_kafka.admin import ConfigResource, ResourceType  # type: ignore[attr-defined]

from apps.broker import start_brokers
from apps.flink import SINKS, STATUS_OF_DEATH
from apps.java import Java, Process
from apps.steps import PATIENCE_S, Topics, ask, has_coordinator, until
from apps.streams import counted
from nodes import Cluster, wait

PAGE = Path(__file__).parents[4] / "docs/operate/migrate.md"
BROKERS = """
    transaction.max.timeout.ms=3600000
    log.cleaner.backoff.ms=500
    log.retention.hours=100
    group.initial.rebalance.delay.ms=0
"""
CODECS = ("gzip", "snappy", "lz4", "zstd")
TOPICS: dict[str, dict[str, str]] = {
    "customers": {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.01"},
    "payments": {"retention.ms": "-1", "max.message.bytes": "2000000"},
    "stamped": {"message.timestamp.type": "LogAppendTime", "retention.bytes": "1000000000"},
    "trimmed": {},
    "unused": {"cleanup.policy": "compact,delete", "delete.retention.ms": "3600000"},
} | {codec: {} for codec in CODECS}
# Compared for every topic, besides those that are set above.
EFFECTIVE = ("cleanup.policy", "retention.ms", "retention.bytes", "max.message.bytes", "message.timestamp.type")
GROUPS = ("billing", "reports", "tally", "copy")
PARTITIONS = 3
# The topic that is copied first, and takes long enough for a kill: 20 MB in each partition.
BULK, BULK_PARTITIONS, BULK_RECORDS, BULK_RECORD_BYTES = "bulk", 6, 1000, 20_000
KEYS = 60
# How many numbers Flink and Streams get on Kafka, and again on duramen.
NUMBERS = 1000

State = dict[tuple[str, str], object]


class Page:
    """The page's commands for the same offsets, with this trial's addresses and directories."""

    def __init__(self, java: Java, kafka: Topics, cluster: Cluster) -> None:
        self.java, self.store, self.new_cluster = java, java.directory / "move", java.directory / "restored"
        self.new_cluster.mkdir()
        text = PAGE.read_text()
        for example, real in {
            "kafka.example.net:9092": kafka.brokers,
            "duramen.example.net:8400": cluster.addresses("rpc"),
            "/mnt/move": self.store,
            "/var/lib/duramen": self.new_cluster / "n1",
        }.items():
            text = text.replace(example, str(real))
        self.copy, self.final, self.into_cluster, self.into_directory = re.findall(r"(?ms)^```sh\n(.*?)^```", text)
        (java.directory / "duramen").symlink_to(cluster.duramen)
        self.log = java.directory / "typed.log"

    def start(self, block: str) -> Process:
        path = f"{self.java.directory}:{os.environ['PATH']}"
        return self.java.spawn(self.log.stem, ["bash", "-c", f"exec {block}"], PATH=path)

    def type(self, block: str) -> float:
        """Returns the seconds that it took."""
        began = time.monotonic()
        assert self.start(block).wait(PATIENCE_S) == 0, f"{block}{self.log.read_text()}"
        return time.monotonic() - began


def send(producer: Producer, topic: str, numbers: range, is_tombstone: bool = False) -> None:
    """Records with headers, and with times that are out of order."""
    now_ms = int(time.time() * 1000)
    for number in numbers:
        value = None if is_tombstone else f"{number} of {topic} " * 5
        headers: list[tuple[str, str | bytes | None]] = [("number", str(number)), ("none", None), ("number", b"\xff")]
        key, timestamp = str(number % KEYS), now_ms - number % 7
        producer.produce(topic, value, key, number % PARTITIONS, timestamp=timestamp, headers=headers)
    assert producer.flush(PATIENCE_S) == 0, f"not written to {topic}"


def write_transactions(kafka: Topics) -> None:
    """Two producers whose committed and aborted transactions overlap. The last one is aborted."""
    one, other = (Producer(kafka.settings | {"transactional.id": name}) for name in ("shop", "bank"))
    for producer in (one, other):
        producer.init_transactions(PATIENCE_S)
    for committing, aborting in ((one, other), (other, one), (one, other)):
        for producer in (committing, aborting):
            producer.begin_transaction()
        for producer in (aborting, committing, aborting, committing):
            send(producer, "payments", range(30))
        committing.commit_transaction(PATIENCE_S)
        aborting.abort_transaction(PATIENCE_S)


def write_until_cleaned(kafka: Topics) -> None:
    """Kafka's cleaner leaves holes in batches, and sets the delete horizon of those with tombstones."""
    send(kafka.producer, "customers", range(5 * KEYS))
    send(kafka.producer, "customers", range(10, 20), is_tombstone=True)

    def is_cleaned() -> bool:
        # The cleaner takes only closed segments, and only a new record closes one.
        send(kafka.producer, "customers", range(PARTITIONS))
        values = [one.value() for one in kafka.read("customers") if int(one.key() or b"") >= PARTITIONS]
        return len(values) == KEYS - PARTITIONS and values.count(None) == 10

    wait("Kafka's cleaner", PATIENCE_S, is_cleaned)


def write(kafka: Topics, start: int) -> None:
    """Adds records of all kinds, trims a topic to `start`, which is inside a batch, and moves two groups."""
    for codec in CODECS:
        settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 100}
        producer = Producer(kafka.settings | settings)
        send(producer, codec, range(900))
        send(producer, "trimmed", range(90))
    send(kafka.producer, "stamped", range(90))
    write_transactions(kafka)
    write_until_cleaned(kafka)
    starts = [TopicPartition("trimmed", 0, start), TopicPartition("trimmed", 2, OFFSET_END)]
    for deleted in kafka.admin.delete_records(starts).values():
        deleted.result()
    for topic in ("payments", "trimmed", "customers"):
        kafka.read(topic, group="billing")
    reports = Consumer(kafka.settings | {"group.id": "reports"})
    behind = [TopicPartition(codec, 1, start) for codec in CODECS]
    reports.commit(offsets=behind, asynchronous=False)
    reports.close()


def fill(kafka: Topics) -> None:
    for topic, settings in TOPICS.items():
        kafka.create(topic, PARTITIONS, settings)
    for topic in ("numbers", "counts", *SINKS):
        kafka.create(topic, 2)
    kafka.create(BULK, BULK_PARTITIONS)
    for number in range(BULK_PARTITIONS * BULK_RECORDS):
        kafka.producer.produce(BULK, random.randbytes(BULK_RECORD_BYTES), partition=number % BULK_PARTITIONS)
    kafka.write("numbers", range(NUMBERS))
    write(kafka, 7)


def state(topics: Topics, names: dict[str, int]) -> State:
    """What a move must keep of these topics, each given with its number of partitions."""
    found: State = {}
    places = [TopicPartition(topic, number) for topic, count in names.items() for number in range(count)]
    for topic in names:
        (described,) = topics.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]).values()
        for name in (*EFFECTIVE, *TOPICS.get(topic, ())):
            found[name, topic] = described.result()[name].value
        records = topics.read(topic)
        if "compact" in str(found["cleanup.policy", topic]):
            # Either side may compact at any time. The newest record of each key stays, also a tombstone.
            records = list({(one.partition(), one.key()): one for one in records}.values())
        found["records", topic] = sorted(
            (one.partition(), one.offset(), one.key(), checksum(one.value()), one.headers(), one.timestamp())
            for one in records
        )
    consumer = Consumer(topics.settings | {"group.id": "reader"})
    for place in places:
        found["start and end", f"{place.topic}/{place.partition}"] = consumer.get_watermark_offsets(place, PATIENCE_S)
    consumer.close()
    for group in GROUPS:
        found["positions", group] = positions(topics, group, places)
        assert found["positions", group], f"{group} has no positions"
    return found


def checksum(value: bytes | None) -> int | None:
    return None if value is None else zlib.crc32(value)


def positions(topics: Topics, group: str, places: list[TopicPartition]) -> list[tuple[str, int, int]]:
    consumer = Consumer(topics.settings | {"group.id": group})
    wait(f"a coordinator for {group}", PATIENCE_S, lambda: has_coordinator(consumer, places))
    stored = [one for one in consumer.committed(places, PATIENCE_S) if one.offset >= 0]
    consumer.close()
    return [(one.topic, one.partition, one.offset) for one in stored]


def partition_counts(topics: Topics) -> dict[str, int]:
    known = topics.admin.list_topics(timeout=PATIENCE_S).topics
    return {name: len(one.partitions) for name, one in sorted(known.items()) if not name.startswith("__")}


def compare(cluster: Cluster, names: dict[str, int], expected: State) -> None:
    topics = Topics(cluster.addresses("kafka"))
    counts = partition_counts(topics)
    assert counts.items() >= names.items(), f"the topics are {counts}"
    found = state(topics, names)
    wrong = [f"{key}: {found[key]!s:.300}, not {was!s:.300}" for key, was in expected.items() if found[key] != was]
    assert not wrong, "\n".join(wrong)


def copy_through_kill(page: Page, brokers: dict[str, Process]) -> None:
    """The copy is suspended at its first file of records, and finds a leader dead when it continues."""
    copy, (address, victim) = page.start(page.copy), list(brokers.items())[-1]
    wait("the first file", PATIENCE_S, lambda: copy.poll() is not None or any(page.store.rglob("*.cold")))
    copy.send_signal(signal.SIGSTOP)
    victim.kill()
    victim.wait()
    copy.send_signal(signal.SIGCONT)
    assert copy.wait(PATIENCE_S) == 0, page.log.read_text()
    assert f"the backup is waiting: the broker at {address}" in page.log.read_text(), "the copy did not meet the kill"


def newest(checkpoints: Path) -> tuple[int, Path]:
    return max((int(one.parent.name.removeprefix("chk-")), one.parent) for one in checkpoints.glob("*/*/_metadata"))


def catch_up(topics: Topics, flink: Java, tally: Process, count: int) -> None:
    """Flink resumes; both applications process `count` numbers exactly once, and are stopped."""
    checkpoints = flink.directory / "checkpoints"
    job = flink.start("Copy", topics.brokers, checkpoints, newest(checkpoints)[1])
    until("Flink's output", lambda: all(len(set(topics.numbers(sink))) == count for sink in SINKS), job)
    # Earlier checkpoints hold transactions, which only this cluster could commit again.
    last, _ = newest(checkpoints)
    until("a checkpoint without output", lambda: newest(checkpoints)[0] > last + 1, job)
    # Flink stores them some time after a checkpoint.
    places = [TopicPartition("numbers", number) for number in range(2)]
    until("Flink's positions", lambda: sum(one[2] for one in positions(topics, "copy", places)) == count, job)
    until("the counts", lambda: counted(topics) >= count, tally)
    for process in (job, tally):
        process.kill()
        process.wait()
    assert all(topics.numbers(sink) == list(range(count)) for sink in SINKS), "Flink has repeated records"
    assert counted(topics) == count, f"{count} numbers were counted as {counted(topics)}"


def compacted(cluster: Cluster, topics: Topics, topic: str) -> int:
    """How many records are left after a pass, which leaves out those that a follower still needs."""
    ask(cluster, "topic", "compact", topic)
    return len(topics.read(topic))


def move(cluster: Cluster, java: Java, flink: Java) -> str:
    brokers = start_brokers(java, 3, BROKERS)
    java.compile("Tally")
    flink.compile("Copy")
    kafka = Topics(",".join(brokers))
    wait("three brokers", PATIENCE_S, lambda: len(kafka.admin.list_topics(timeout=PATIENCE_S).brokers) == 3)
    fill(kafka)
    tally = java.start("Tally", kafka.brokers, "first-state")
    status = flink.start("Copy", kafka.brokers, flink.directory / "checkpoints").wait(PATIENCE_S)
    assert status == STATUS_OF_DEATH, f"Flink's first run ended with status {status}"

    page = Page(java, kafka, cluster)
    copy_through_kill(page, brokers)
    assert page.start(page.final).wait(PATIENCE_S) != 0, "--final has passed Flink's open transactions"
    assert "an open transaction" in page.log.read_text(), page.log.read_text()
    write(kafka, 37)
    catch_up(kafka, flink, tally, NUMBERS)

    final_s, names = page.type(page.final), partition_counts(kafka)
    expected = state(kafka, names)
    for broker in brokers.values():
        broker.kill()
    directory_s = page.type(page.into_directory)
    with Cluster(cluster.duramen, page.new_cluster, 1) as restored:
        compare(restored, names, expected)
    cluster_s = page.type(page.into_cluster)
    compare(cluster, names, expected)

    duramen = Topics(cluster.addresses("kafka"))
    duramen.write("numbers", range(NUMBERS, 2 * NUMBERS))
    catch_up(duramen, flink, java.start("Tally", duramen.brokers, "second-state"), 2 * NUMBERS)
    send(duramen.producer, "customers", range(KEYS))
    wait("compaction of copied records", PATIENCE_S, lambda: compacted(cluster, duramen, "customers") == KEYS)
    return (
        f"{len(names)} topics and {len(GROUPS)} groups kept their offsets through a broker's kill; Flink and Streams "
        f"went on; --final took {final_s:.1f} s, a restore {directory_s:.1f} s, or {cluster_s:.1f} s into three nodes"
    )


def run(cluster: Cluster, java: Java) -> str:
    with Java("flink", java.installed, java.directory) as flink:
        return move(cluster, java, flink)
