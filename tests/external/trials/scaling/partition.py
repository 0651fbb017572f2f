"""Dimensions of one partition: producers, segments and keys."""

import struct
import time
from collections.abc import Iterator

from answers.batches import Record, batch
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import OffsetSpec  # type: ignore[attr-defined]

from secured import PATIENCE_S, KafkaConnection, SecuredCluster, kafka_text

from .catalogue import one_record, results
from .measure import Dimension, Operation, commands, pages, restart

PRODUCE, INIT_PRODUCER_ID = 0, 22
NO_ID = struct.pack(">h", -1)
# Each of these records fills a segment.
LARGE_RECORD = b"x" * 40_000
SMALL_SEGMENTS = 'log = { record_bytes_max = "48KiB", batch_bytes_max = "56KiB", segment_bytes_max = "64KiB" }'


def start_producer(connection: KafkaConnection) -> None:
    """Does what an idempotent producer does when it starts and writes its first record."""
    response = connection.ask(INIT_PRODUCER_ID, 1, NO_ID + struct.pack(">i", 60_000))
    code, producer, epoch = struct.unpack_from(">hqh", response, 4)
    assert code == 0, f"InitProducerId: error {code}"
    records = batch([Record(time=time.time_ns() // 1_000_000)], producer=(producer, epoch, 0))
    partition = struct.pack(">i", 1) + kafka_text("log") + struct.pack(">ii", 1, 0)
    request = NO_ID + struct.pack(">hi", -1, 60_000) + partition + struct.pack(">i", len(records)) + records
    (code,) = struct.unpack_from(">h", connection.ask(PRODUCE, 3, request), len(partition))
    assert code == 0, f"Produce: error {code}"


def add_producers(cluster: SecuredCluster, count: int) -> None:
    connection = KafkaConnection(cluster.tls, cluster.leader("log"), "starter")
    for _ in range(count):
        start_producer(connection)


def with_producers(cluster: SecuredCluster, _: int) -> Iterator[Operation]:
    yield from one_record(cluster, "log")
    yield from commands(cluster, "describe log")
    connection = KafkaConnection(cluster.tls, cluster.leader("log"), "starter")
    yield Operation("start a producer", "Kafka", lambda: start_producer(connection))
    yield restart(cluster)


def add_segments(cluster: SecuredCluster, count: int) -> None:
    producer = Producer(cluster.kafka_settings | {"batch.num.messages": 1})
    for _ in range(count):
        producer.produce("log", LARGE_RECORD)
    assert producer.flush(PATIENCE_S) == 0


def with_segments(cluster: SecuredCluster, _: int) -> Iterator[Operation]:
    recent = {TopicPartition("log", 0): OffsetSpec.for_timestamp(time.time_ns() // 1_000_000)}
    yield from commands(cluster, "consume log", "consume log -o -1", "describe log")
    yield Operation("offset of a time", "Kafka", lambda: results(cluster.admin.list_offsets(recent)))
    yield from pages(cluster, "/v1/topics/log/records?offset=0&max_records=1", "/metrics")
    yield from one_record(cluster, "log")
    yield restart(cluster)


def add_keys(cluster: SecuredCluster, count: int) -> None:
    cluster.run("topic create users --set cleanup=compact --set key_index=true")
    cluster.run("produce users --key-separator =", "".join(f"key{number}=value\n" for number in range(count)))


def with_keys(cluster: SecuredCluster, _: int) -> Iterator[Operation]:
    def overwrite_and_compact() -> None:
        cluster.run("put users key1 other")
        cluster.run("topic compact users")

    yield from commands(cluster, "get users key0", "put users key0 other", "consume users")
    yield from pages(cluster, "/v1/topics/users/keys/key0")
    yield Operation("put a key", "HTTP", lambda: cluster.http("/v1/topics/users/keys/key0", "other", "PUT"))
    yield Operation("overwrite a key and compact", "command", overwrite_and_compact)
    yield restart(cluster)


PRODUCERS = Dimension(3000, add_producers, with_producers)
SEGMENTS = Dimension(300, add_segments, with_segments, SMALL_SEGMENTS)
KEYS = Dimension(100_000, add_keys, with_keys)
