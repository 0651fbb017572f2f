"""Applications that keep running during the upgrade. They use the released program, or Kafka's clients."""

import json
import os
import subprocess
import threading
from abc import ABC, abstractmethod
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from apps.java import SMALL
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from nodes import wait

from .site import Client

KAFKA_SECONDS_MAX = 60
# Bugs of released versions that fail an enqueue during a restart. The version under test does not print these texts.
RELEASED_ENQUEUE_ERRORS = (
    # The released command cannot reconnect to a node that has just stopped, and does not try another one.
    "was lost\ncause: Connection refused",
)
ROOT = Path(__file__).parents[4]
JARS, PROGRAM = ROOT / "target/tools/kafka-clients/java", ROOT / "tests/external/kafka-clients/java/Program.java"


class Load(ABC, threading.Thread):
    """Repeats a step. `done` counts the steps whose effect was acknowledged."""

    pause_seconds = 0.02

    def __init__(self, root: Client, app: Client, stack: ExitStack) -> None:
        super().__init__(daemon=True, name=type(self).__name__)
        self.root, self.app, self.stack = root, app, stack
        self.done = 0
        self.stopping = threading.Event()
        self.has_finished = False

    def run(self) -> None:
        self.prepare()
        while not self.stopping.wait(self.pause_seconds):
            self.step()
            self.done += 1
        self.drain()
        self.has_finished = True

    def until_done(self, steps: int) -> None:
        wait(f"{self.name} goes on from step {self.done}", 120, lambda: self.done >= steps or not self.is_alive())
        assert self.is_alive(), f"{self.name} has failed"

    def stored(self) -> int:
        """The steps that a backup which starts now must have."""
        return self.done

    def create(self, topic: str, *flags: str) -> None:
        self.root.run("topic", "create", topic, *flags)

    @abstractmethod
    def prepare(self) -> None: ...

    @abstractmethod
    def step(self) -> None: ...

    def drain(self) -> None:
        """Finishes what is in progress, and checks what only this load can see."""

    @abstractmethod
    def check(self, reader: Client, steps: int) -> None:
        """The cluster, or a backup of it, has at least the effects of the first steps."""


def assert_counts(values: list[str], at_least: int) -> None:
    """The values are the numbers from 0 on, each once and in order."""
    wrong = [(place, value[:12]) for place, value in enumerate(values) if int(value) != place]
    assert not wrong and len(values) >= at_least, (len(values), at_least, wrong[:5])


class Pipe(Load):
    """One `duramen produce`, which ends with code 0 only if all its lines were acknowledged."""

    def prepare(self) -> None:
        self.create("lines")
        words = self.app.words("produce", "lines")
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
        self.stack.callback(self.process.kill)

    def step(self) -> None:
        print(self.done, file=self.process.stdin, flush=True)

    def drain(self) -> None:
        self.process.communicate(timeout=60)
        assert self.process.returncode == 0

    def stored(self) -> int:
        # The command reports acknowledgements only at its end.
        return len(self.root.read("lines"))

    def check(self, reader: Client, steps: int) -> None:
        assert_counts(reader.read("lines"), steps)


class Tiered(Load):
    pause_seconds = 0.1

    def prepare(self) -> None:
        self.create("clicks", "--set=local_retention=1s", "--set=segment_age_max=1s")

    def step(self) -> None:
        self.app.run("produce", "clicks", str(self.done))

    def drain(self) -> None:
        """The new version goes on uploading."""

        def local_start() -> int:
            return int((self.root.ask("describe", "clicks")["partitions"][0]["tiering"] or {}).get("local_start", 0))

        wait("all but the last record are only in the store", 180, lambda: local_start() >= self.done - 1)

    def check(self, reader: Client, steps: int) -> None:
        assert_counts(reader.read("clicks"), steps)


class Compacted(Load):
    pause_seconds = 0.1
    KEYS = 7

    def prepare(self) -> None:
        self.create("users", "--set=cleanup=compact")

    def step(self) -> None:
        self.app.run("produce", "users", "--key-separator==", f"{self.done % self.KEYS}={self.done}")

    def check(self, reader: Client, steps: int) -> None:
        values = [int(value) for value in reader.read("users")]
        assert values == sorted(set(values)) and values[-1] >= steps - 1, values
        assert values[-self.KEYS :] == list(range(values[-1] - self.KEYS + 1, values[-1] + 1)), values
        assert len(values) <= values[-1], "no pass has removed a record"


class Jobs(Load):
    """The jobs of one queue are finished at once, and those of another wait through the whole upgrade."""

    pause_seconds = 0.1

    def prepare(self) -> None:
        self.root.run("queue", "namespace", "create", "mail", "--shards=3")
        self.seen: set[int] = set()

    def step(self) -> None:
        for queue in ("mail/now", "mail/kept"):
            wait(f"{queue} has accepted the job", 60, partial(self.try_enqueue, queue))
        self.seen |= self.take(self.app, "mail/now")

    def try_enqueue(self, queue: str) -> bool:
        done = self.app.attempt("queue", "enqueue", queue, str(self.done))
        if any(error in done.stderr for error in RELEASED_ENQUEUE_ERRORS):
            print(f"  a released version has failed job {self.done} of {queue}: {done.stderr.splitlines()[0]}")
            return False
        assert done.returncode == 0, done
        return True

    def take(self, worker: Client, queue: str) -> set[int]:
        taken = worker.attempt("queue", "dequeue", queue, "--limit=100", "--ack", "--lease=5s", "--json")
        assert taken.returncode == 0 or "no message is ready" in taken.stderr, taken
        return {int(json.loads(line)["payload"]) for line in taken.stdout.splitlines()}

    def take_all(self, worker: Client, queue: str, seen: set[int], steps: int) -> None:
        def has_all() -> bool:
            seen.update(self.take(worker, queue))
            return seen >= set(range(steps))

        wait(f"all jobs of {queue}", 60, has_all)

    def drain(self) -> None:
        self.take_all(self.app, "mail/now", self.seen, self.done)

    def check(self, reader: Client, steps: int) -> None:
        self.take_all(reader, "mail/kept", set(), steps)


def position(reader: Client, group: str) -> int:
    """The sum of a group's positions."""
    return sum(one["position"] or 0 for one in reader.ask("group", "describe", group)["partitions"])


class Group(Load):
    """An idempotent producer, and a member of a group that commits what it reads."""

    PARTITIONS = 6

    def prepare(self) -> None:
        self.create("orders", f"--partitions={self.PARTITIONS}")
        self.producer = Producer(self.app.kafka({"enable.idempotence": True}))
        member = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        self.consumer = Consumer(self.app.kafka(member))
        self.consumer.subscribe(["orders"])
        self.seen: set[int] = set()
        self.committed = [0] * self.PARTITIONS

    def step(self) -> None:
        errors: list[KafkaError | None] = []
        partition, value = self.done % self.PARTITIONS, str(self.done // self.PARTITIONS)
        self.producer.produce("orders", value, partition=partition, on_delivery=lambda error, _: errors.append(error))
        assert self.producer.flush(KAFKA_SECONDS_MAX) == 0 and errors == [None], errors
        wait("the member has committed the record", 2 * KAFKA_SECONDS_MAX, partial(self.has_committed, partition))

    def has_committed(self, partition: int) -> bool:
        message = self.consumer.poll(0 if self.done in self.seen else 1)
        if message:
            self.note(message)
        if self.done not in self.seen:
            return False
        following = self.done // self.PARTITIONS + 1
        try:
            self.consumer.commit(offsets=[TopicPartition("orders", partition, following)], asynchronous=False)
        except KafkaException as error:
            print(f"  a commit is repeated: {error}")
            return False
        self.committed[partition] = following
        return True

    def note(self, message: Message) -> None:
        assert not message.error(), message.error()
        partition, offset = message.partition() or 0, int(message.value() or b"")
        assert offset == message.offset() and offset >= self.committed[partition], "a position was lost"
        self.seen.add(offset * self.PARTITIONS + partition)

    def drain(self) -> None:
        self.consumer.close()

    def check(self, reader: Client, steps: int) -> None:
        for partition in range(self.PARTITIONS):
            at_least = len(range(partition, steps, self.PARTITIONS))
            assert_counts(reader.read("orders", f"--partition={partition}"), at_least)
        assert position(reader, "billing") >= steps


class Transactions(Load):
    """Each step aborts a transaction, and commits one with a record in each partition and a group's position.

    By Java's client. librdkafka can hang when a released node leaves a stopped one out of `Metadata` (librdkafka#5511).
    """

    PARTITIONS = 3

    def prepare(self) -> None:
        self.create("payments", f"--partitions={self.PARTITIONS}")
        identity = self.app.home / "identity.pem"
        identity.write_text("".join(Path(self.app.file(name)).read_text() for name in ("client-key.pem", "client.pem")))
        words = ["java", *SMALL, "-cp", f"{JARS}/*", str(PROGRAM), "transact", self.app.addresses("kafka")]
        with (self.app.home / "java.log").open("wb") as log:
            self.process = subprocess.Popen(
                [*words, "payments", "payments"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=os.environ | {"TLS_IDENTITY": str(identity), "TLS_CA": self.app.file("ca.pem")},
            )
        self.stack.callback(self.process.kill)
        self.ask("init")

    def ask(self, *lines: str) -> None:
        assert self.process.stdout
        for line in lines:
            print(line, file=self.process.stdin, flush=True)
            answer = self.process.stdout.readline()
            assert answer == "ok\n", (line, answer)

    def step(self) -> None:
        self.ask("begin", *(f"send {partition} -1" for partition in range(self.PARTITIONS)), "abort")
        self.ask("begin", *(f"send {partition} {self.done}" for partition in range(self.PARTITIONS)))
        self.ask(f"position {self.done + 1}", "commit")

    def check(self, reader: Client, steps: int) -> None:
        def read() -> list[list[str]]:
            return [reader.read("payments", f"--partition={partition}") for partition in range(self.PARTITIONS)]

        # The markers follow the answer to a commit.
        wait("the last transaction is visible", 60, lambda: min(map(len, read())) >= steps)
        first, *others = read()
        assert_counts(first, steps)
        assert all(other == first for other in others), "a transaction is torn"
        assert steps <= position(reader, "payments") <= len(first)
