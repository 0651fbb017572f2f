"""librdkafka's producer, as lost_answers.py describes."""

import sys

from confluent_kafka import KafkaError, Message, Producer


def report(error: KafkaError | None, record: Message) -> None:
    print(error or record.offset())


nodes, topic, kind = sys.argv[1:]
producer = Producer({"bootstrap.servers": nodes, "enable.idempotence": kind == "idempotent"})
producer.produce(topic, b"paid", on_delivery=report)
producer.flush()
