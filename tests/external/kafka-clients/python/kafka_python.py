"""kafka-python in the matrix of clients: ../programs.py says what its commands do."""

import logging
import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.errors import KafkaTimeoutError

END_OFFSETS_ATTEMPTS = 5


def reach(nodes: str) -> dict[str, Any]:
    if "SASL_MECHANISM" not in os.environ:
        return {"bootstrap_servers": nodes}
    return {
        "bootstrap_servers": nodes,
        "security_protocol": "SASL_SSL",
        "ssl_cafile": os.environ["SASL_CA"],
        "sasl_mechanism": os.environ["SASL_MECHANISM"],
        "sasl_plain_username": os.environ["SASL_USER"],
        "sasl_plain_password": os.environ["SASL_PASSWORD"],
    }


def create(nodes: str, topic: str, replicas: str) -> None:
    admin = KafkaAdminClient(**reach(nodes))
    admin.create_topics({topic: {"num_partitions": 3, "replication_factor": int(replicas)}})
    admin.close()


def produce(nodes: str, topic: str) -> None:
    producer = KafkaProducer(**reach(nodes))
    sent = [producer.send(topic, line.rstrip("\n").encode()) for line in sys.stdin]
    producer.flush()
    for record in sent:
        record.get(timeout=0)
    producer.close()


def consume(nodes: str, topic: str, group: str) -> None:
    stopped: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: stopped.append(number))
    consumer = KafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **reach(nodes))
    while not stopped:
        for messages in consumer.poll(timeout_ms=100).values():
            for message in messages:
                print(message.value.decode(), flush=True)
    consumer.close()


def end_offsets(consumer: KafkaConsumer, partitions: list[TopicPartition]) -> dict[TopicPartition, int]:
    """Calls `end_offsets` again after the two failures that kafka-python 3.0 has during an election, with any broker.

    Its fetcher leaves out a partition that has no leader, and then raises KeyError. After NOT_LEADER_OR_FOLLOWER it
    asks the same node until the timeout, without refreshing its metadata.
    """
    for _ in range(END_OFFSETS_ATTEMPTS - 1):
        try:
            return dict(consumer.end_offsets(partitions, timeout_ms=2000))
        except (KeyError, KafkaTimeoutError):
            # Resetting a position refreshes the metadata, and waits for the leader.
            consumer.seek_to_end()
            for partition in partitions:
                consumer.position(partition)
    return dict(consumer.end_offsets(partitions))


def read(nodes: str, topic: str, isolation: str, *starts: str) -> None:
    consumer = KafkaConsumer(isolation_level=isolation, auto_offset_reset="none", **reach(nodes))
    partitions = [TopicPartition(topic, partition) for partition in range(len(starts))]
    consumer.assign(partitions)
    ends = end_offsets(consumer, partitions)
    for partition, start in zip(partitions, starts, strict=True):
        consumer.seek(partition, int(start))
    while True:
        for messages in consumer.poll(timeout_ms=100).values():
            for one in messages:
                print(one.partition, one.offset, one.key.decode(), (one.value or b"NULL").decode(), flush=True)
        for partition in [one for one, end in ends.items() if consumer.position(one) >= end]:
            print("end", partition.partition, ends.pop(partition), flush=True)


def transact(nodes: str, topic: str, group: str = "") -> None:
    producer = KafkaProducer(transactional_id=topic, transaction_timeout_ms=300_000, **reach(nodes))
    steps: dict[str, Callable[..., None]] = {
        "init": producer.init_transactions,
        "begin": producer.begin_transaction,
        "send": lambda to, value: producer.send(topic, value.encode(), value.encode(), partition=int(to)).get(),
        "position": lambda offset: producer.send_offsets_to_transaction(
            {TopicPartition(group, 0): OffsetAndMetadata(int(offset), "", -1)}, group
        ),
        "commit": producer.commit_transaction,
        "abort": producer.abort_transaction,
    }
    for step, *arguments in map(str.split, sys.stdin):
        try:
            steps[step](*arguments)
            print("ok", flush=True)
        except Exception as error:
            print(repr(error), flush=True)


if __name__ == "__main__":
    # Only its log says why it cannot connect.
    logging.basicConfig()
    commands: dict[str, Callable[..., None]] = {
        "create": create,
        "produce": produce,
        "consume": consume,
        "read": read,
        "transact": transact,
    }
    commands[sys.argv[1]](*sys.argv[2:])
