"""confluent-kafka in the matrix of clients: ../programs.py says what its commands do."""

import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic


def reach(nodes: str) -> dict[str, Any]:
    if "SASL_MECHANISM" not in os.environ:
        return {"bootstrap.servers": nodes}
    return {
        "bootstrap.servers": nodes,
        "security.protocol": "sasl_ssl",
        "ssl.ca.location": os.environ["SASL_CA"],
        "sasl.mechanism": os.environ["SASL_MECHANISM"],
        "sasl.username": os.environ["SASL_USER"],
        "sasl.password": os.environ["SASL_PASSWORD"],
    }


def create(nodes: str, topic: str, replicas: str) -> None:
    admin = AdminClient(reach(nodes))
    admin.create_topics([NewTopic(topic, 3, int(replicas))])[topic].result()


def produce(nodes: str, topic: str, idempotent: str = "") -> None:
    errors: list[KafkaError] = []

    def answered(error: KafkaError | None, _: Message) -> None:
        if error:
            errors.append(error)

    producer = Producer(reach(nodes) | {"enable.idempotence": bool(idempotent)})
    for line in sys.stdin:
        producer.produce(topic, line.rstrip("\n"), on_delivery=answered)
        producer.poll(0)
    left = producer.flush()
    if left or errors:
        sys.exit(f"{left} records were not answered, {len(errors)} refused: {errors[:3]}")


def consume(nodes: str, topic: str, group: str) -> None:
    stopped: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: stopped.append(number))
    consumer = Consumer(reach(nodes) | {"group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    while not stopped:
        message = consumer.poll(0.1)
        if message and message.error():
            print(message.error(), file=sys.stderr)
        elif message:
            print((message.value() or b"").decode(), flush=True)
    consumer.close()


def read(nodes: str, topic: str, isolation: str, *starts: str) -> None:
    settings = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True}
    consumer = Consumer(reach(nodes) | settings | {"isolation.level": isolation, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, int(start)) for partition, start in enumerate(starts)])
    while (message := consumer.poll()) is not None:
        error, place = message.error(), f"{message.partition()} {message.offset()}"
        if not error:
            print(place, (message.key() or b"").decode(), (message.value() or b"NULL").decode(), flush=True)
        elif error.code() == KafkaError._PARTITION_EOF:
            print("end", place, flush=True)
        else:
            raise KafkaException(error)


def transact(nodes: str, topic: str, group: str = "unused") -> None:
    producer = Producer(reach(nodes) | {"transactional.id": topic, "transaction.timeout.ms": 300_000})
    consumer = Consumer(reach(nodes) | {"group.id": group})

    def answered(error: KafkaError | None, _: Message) -> None:
        if error:
            raise KafkaException(error)

    def send(partition: str, value: str) -> None:
        producer.produce(topic, value, value, int(partition), on_delivery=answered)
        producer.flush()

    def position(offset: str) -> None:
        positions = [TopicPartition(group, 0, int(offset))]
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata())

    steps: dict[str, Callable[..., None]] = {
        "init": producer.init_transactions,
        "begin": producer.begin_transaction,
        "send": send,
        "position": position,
        "commit": producer.commit_transaction,
        "abort": producer.abort_transaction,
    }
    for step, *arguments in map(str.split, sys.stdin):
        try:
            steps[step](*arguments)
            print("ok", flush=True)
        except (KafkaException, SystemError) as error:
            print(repr(error.__cause__ or error), flush=True)


if __name__ == "__main__":
    commands: dict[str, Callable[..., None]] = {
        "create": create,
        "produce": produce,
        "consume": consume,
        "read": read,
        "transact": transact,
    }
    commands[sys.argv[1]](*sys.argv[2:])
