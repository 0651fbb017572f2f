"""What the trials do around their applications: write, read, wait, compact and kill."""

import json
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterable
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import OFFSET_BEGINNING, NewTopic

from apps.java import Process
from nodes import Cluster, Node, wait

# A Java program can take minutes to start on a busy machine.
PATIENCE_S = 300
# The kinds of key in Kafka's request FindCoordinator.
GROUP, TRANSACTION = 0, 1


def until(what: str, condition: Callable[[], object], running: Process) -> None:
    """Waits for what a program is to achieve, and fails at once if it ends without."""

    def is_done() -> bool:
        time.sleep(2)
        status = running.poll()
        if condition():
            return True
        assert status is None, f"{what}: the program ended with status {status}"
        return False

    wait(what, PATIENCE_S, is_done)


def has_coordinator(consumer: Consumer, places: list[TopicPartition]) -> bool:
    """After `assign`, librdkafka does not ask again for positions that a starting coordinator has refused."""
    try:
        return not any(place.error for place in consumer.committed(places, PATIENCE_S))
    except KafkaException:
        return False


class Topics:
    """Kafka's side of a cluster, which may be duramen or Apache Kafka."""

    def __init__(self, brokers: str, security: dict[str, Any] | None = None) -> None:
        self.brokers = brokers
        self.settings: dict[str, Any] = {"bootstrap.servers": brokers, "log_level": 0, **(security or {})}
        self.admin = AdminClient(self.settings)
        self.producer = Producer(self.settings | {"enable.idempotence": True})

    def create(self, topic: str, partitions: int, settings: dict[str, str] | None = None) -> None:
        self.admin.create_topics([NewTopic(topic, partitions, config=settings or {})])[topic].result()

    def write(self, topic: str, numbers: Iterable[int]) -> None:
        """Each number is the key and the value of a record."""
        errors: list[KafkaError | None] = []
        for number in map(str, numbers):
            self.producer.produce(topic, number, number, on_delivery=lambda error, _: errors.append(error))
        assert self.producer.flush(PATIENCE_S) == 0 and not any(errors), f"not written to {topic}: {set(errors)}"

    def read(self, topic: str, isolation: str = "read_committed", group: str | None = None) -> list[Message]:
        """All records; or those after a group's positions, which it then commits."""
        known = self.admin.list_topics(timeout=PATIENCE_S).topics
        left, records = set(known[topic].partitions if topic in known else ()), []
        consumer = Consumer(
            self.settings
            | {"group.id": group or "reader", "isolation.level": isolation, "auto.offset.reset": "earliest"}
            | {"enable.auto.commit": group is not None, "enable.partition.eof": True, "fetch.wait.max.ms": 50}
        )
        places = [TopicPartition(topic, one) if group else TopicPartition(topic, one, OFFSET_BEGINNING) for one in left]
        if group:
            wait(f"a coordinator for {group}", PATIENCE_S, lambda: has_coordinator(consumer, places))
        consumer.assign(places)
        while left:
            record = consumer.poll(PATIENCE_S)
            assert record is not None, f"no end of {topic} in the partitions {left}"
            if (error := record.error()) is None:
                records.append(record)
            elif error.code() == KafkaError._PARTITION_EOF:
                left.discard(record.partition())
            else:
                print(f"while reading {topic}: {error}", flush=True)
        consumer.close()
        return records

    def numbers(self, topic: str, isolation: str = "read_committed", group: str | None = None) -> list[int]:
        """The values that `read` finds, sorted."""
        return sorted(int(record.value() or b"") for record in self.read(topic, isolation, group))


def ask(cluster: Cluster, *words: str) -> Any:
    """What a command of duramen prints."""
    command = [cluster.duramen, *words, "--json", f"--addr={cluster.addresses('rpc')}"]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=PATIENCE_S, check=True).stdout)


def compact(cluster: Cluster, topic: str) -> int:
    """Compacts a topic on all replicas, and returns how many records are gone. Some must be."""
    fewest: dict[int, int] = {}
    for replica in ask(cluster, "topic", "compact", topic)["replicas"]:
        removed = replica["compaction"]["reclaimed_records"]
        fewest[replica["partition"]] = min(removed, fewest.get(replica["partition"], removed))
    assert sum(fewest.values()) > 0, f"no record of {topic} was removed"
    return sum(fewest.values())


def coordinator(cluster: Cluster, kind: int, key: str) -> Node:
    """The node that coordinates a group or a transactional id, by version 1 of FindCoordinator."""
    request = struct.pack(f">hhihh{len(key)}sb", 10, 1, 0, -1, len(key), key.encode(), kind)
    host, port = cluster.nodes[0].addresses["kafka"].split(":")
    with socket.create_connection((host, int(port)), PATIENCE_S) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        stream = connection.makefile("rb")
        answer = stream.read(int.from_bytes(stream.read(4), "big"))
    assert answer[8:10] == bytes(2), f"{key} has no coordinator: {answer!r}"
    found = f"{host}:{int.from_bytes(answer[-4:], 'big')}"
    return next(node for node in cluster.nodes if node.addresses["kafka"] == found)
