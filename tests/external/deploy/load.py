"""Clients that write to the chart's cluster throughout a check, and are never restarted."""

import logging
import threading
import time
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer

from hosts import run, start, until

PARTITIONS = 6
INTERVAL_SECONDS = 0.2


class Load(threading.Thread):
    """`duramen produce` and a Kafka producer each write consecutive numbers, and a consumer follows each topic."""

    def __init__(self, duramen: str, name: str, kafka_settings: dict[str, str]) -> None:
        super().__init__(daemon=True)
        self.duramen = duramen
        native_topic = f"{name}-native"
        self.kafka_topic = f"{name}-kafka"
        self.topics = [native_topic, self.kafka_topic]
        for topic in self.topics:
            run(duramen, "topic", "create", topic, f"--partitions={PARTITIONS}")
        logging.basicConfig(filename="librdkafka.log", format="%(asctime)s %(message)s", level=logging.INFO)
        self.kafka = Producer({"enable.idempotence": True, "logger": logging.getLogger(), **kafka_settings})
        self.native = start("produce", duramen, "produce", native_topic, "--partition=key", "--key-separator==")
        follow = 'exec "$0" consume "$1" --follow >"$1"'
        self.consumers = [start(topic, "sh", "-c", follow, duramen, topic) for topic in self.topics]
        self.sent = 0
        self.delays: dict[int, float] = {}
        self.ended = threading.Event()

    def run(self) -> None:
        assert self.native.stdin
        while not self.ended.is_set():
            assert all(client.poll() is None for client in [self.native, *self.consumers]), "a client gave up"
            for partition in range(PARTITIONS):
                self.kafka.produce(
                    self.kafka_topic, str(self.sent), partition=partition, on_delivery=self.record_delivery
                )
                self.native.stdin.write(f"{self.sent}={self.sent}\n".encode())
                self.sent += 1
            self.native.stdin.flush()
            # A record's delay includes the time until its report is polled.
            deadline = time.monotonic() + INTERVAL_SECONDS
            while (remaining := deadline - time.monotonic()) > 0:
                self.kafka.poll(remaining)

    def record_delivery(self, error: KafkaError | None, message: Message) -> None:
        value = message.value()
        delay = message.latency()
        assert error is None and value is not None and delay is not None, error
        self.delays[int(value)] = delay

    def longest_delay(self, first: int) -> float:
        """Returns the longest wait for an acknowledgement among the Kafka records from `first` on, in seconds."""
        records = range(first, self.sent)
        until("the records are acknowledged", lambda: all(record in self.delays for record in records))
        return max((self.delays[record] for record in records), default=0)

    def finish(self) -> None:
        if self.ended.is_set():
            return
        self.ended.set()
        self.join()
        assert self.kafka.flush(120) == 0
        self.native.communicate(timeout=120)
        assert self.native.returncode == 0
        until(
            "all records are read",
            lambda: all(Path(topic).read_text().count("\n") >= self.sent for topic in self.topics),
        )
        for topic, consumer in zip(self.topics, self.consumers, strict=True):
            consumer.terminate()
            self.check(Path(topic).read_text())
        self.check_stored()

    def check_stored(self) -> None:
        for topic in self.topics:
            self.check(run(self.duramen, "consume", topic, "--consistency=linearizable"))
        print(f"2 x {self.sent} records, each stored exactly once")

    def check(self, records: str) -> None:
        assert sorted(map(int, records.split())) == list(range(self.sent)), "records are missing or repeated"
