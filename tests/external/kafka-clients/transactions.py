"""A client commits with positions, aborts, goes on after its connections were lost, and is fenced."""

import re
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from nodes import Cluster, wait
from programs import ISOLATIONS, PATIENCE_S, Client, Running, running

FENCED = re.compile("fence|epoch", re.IGNORECASE)


class Trial:
    """Needs nothing but Kafka's protocol and a way to restart the nodes, so Apache Kafka can take their place."""

    def __init__(self, client: Client, nodes: str, errors: Path, stack: ExitStack) -> None:
        self.client, self.nodes, self.errors, self.stack = client, nodes, errors, stack
        self.topic, self.group = f"transactions-{client.name}", f"input-{client.name}"
        # See "Requests that arrive late" in docs/build/transactions.md.
        self.repeats_end = client.name != "kafkajs"
        self.values: dict[str, list[str]] = {isolation: [] for isolation in ISOLATIONS}
        admin = AdminClient({"bootstrap.servers": nodes})
        for created in admin.create_topics([NewTopic(self.topic, 2), NewTopic(self.group, 1)]).values():
            created.result()
        source = Producer({"bootstrap.servers": nodes})
        for _ in range(10):
            source.produce(self.group, "input")
        assert source.flush(PATIENCE_S) == 0

    def start(self, command: str, arguments: str) -> Running:
        words = f"{self.client.program} {command} {self.nodes} {self.topic} {arguments}"
        return self.stack.enter_context(running(words, self.errors))

    def producer(self, group: str = "") -> Running:
        producer = self.start("transact", group)
        self.do(producer, "init")
        return producer

    def do(self, producer: Running, *steps: str) -> None:
        for step in steps:
            answer = producer.ask(step)
            assert answer == "ok", f"`{step}` after {self.values['read_uncommitted']}: {answer}"

    def begin(self, producer: Running, value: str, is_committed: bool) -> None:
        self.do(producer, "begin", f"send 0 {value}", f"send 1 {value}")
        self.values["read_uncommitted"].append(value)
        self.values["read_committed"] += [value] if is_committed else []

    def check_position(self, expected: int) -> None:
        """With `read_committed`, its default, librdkafka waits for positions that a transaction has set."""
        consumer = Consumer({"bootstrap.servers": self.nodes, "group.id": self.group})
        offset = consumer.committed([TopicPartition(self.group, 0)], PATIENCE_S)[0].offset
        consumer.close()
        assert offset == expected, f"the position is {offset}, not {expected}"

    def until_read(self, reader: Running, expected: list[str]) -> None:
        def read() -> list[list[str]]:
            return [[line.split()[3] for line in reader.lines() if line[0] == partition] for partition in "01"]

        wait(
            f"reading {expected}", PATIENCE_S, lambda: all(expected[-1] in one for one in read()) or reader.has_ended()
        )
        assert read() == [expected, expected], f"read {read()}, not {expected}"

    def commit_and_abort(self) -> None:
        producer = self.producer(self.group)
        self.begin(producer, "committed", True)
        self.do(producer, "position 2", "commit")
        self.check_position(2)
        self.begin(producer, "aborted", False)
        self.do(producer, "position 4", "abort")
        self.check_position(2)
        self.do(producer, "begin", "commit", "begin", "abort")
        self.begin(producer, "after-empty-ones", True)
        self.do(producer, "position 6", "commit")
        self.check_position(6)

    def reconnect(self, restart: Callable[[], None]) -> None:
        """The end of a transaction is the first request on its connection."""
        producer = self.producer()
        for end in ("commit", "abort"):
            self.begin(producer, f"{end}-after-restart", end == "commit" and self.repeats_end)
            restart()
            if self.repeats_end:
                self.do(producer, end)
            else:
                answer = producer.ask(end)
                # In a cluster, coordinators move for some seconds after a restart. `run` checks what was committed.
                has_moved = "," in self.nodes and "not the correct coordinator" in answer
                assert has_moved or "coordinator is loading" in answer, f"`{end}` on a new connection: {answer}"
                producer = self.producer()

    def fence(self) -> Running:
        """Returns the producer that is left."""
        producer = self.producer()
        for step in ("commit", "send 0 never"):
            self.begin(producer, f"fenced-before-{step.split()[0]}", False)
            fenced, producer = producer, self.producer()
            answer = fenced.ask(step)
            assert FENCED.search(answer), f"`{step}` of a fenced producer: {answer}"
        return producer

    def run(self, restart: Callable[[], None]) -> str:
        self.commit_and_abort()
        self.reconnect(restart)
        producer = self.fence()
        self.begin(producer, "after-fencing", True)
        self.do(producer, "commit")
        self.begin(producer, "open", False)
        readers = {isolation: self.start("read", f"{isolation} 0 0") for isolation in ISOLATIONS}
        for isolation, reader in readers.items():
            self.until_read(reader, self.values[isolation])
        self.do(producer, "abort")
        self.begin(producer, "last", True)
        self.do(producer, "commit")
        for isolation, reader in readers.items():
            self.until_read(reader, self.values[isolation])
        after_restart = "also after a restart" if self.repeats_end else "after a restart only with a new producer"
        return f"commits and aborts, {after_restart}; is fenced; reads in both isolations"


def run(client: Client, cluster: Cluster, errors: Path) -> str:
    def restart() -> None:
        for node in cluster.nodes:
            node.kill()
            node.start()
            cluster.until_healthy()

    if client.name == "kcat":
        return "not tried: it makes one transaction of all its input"
    with ExitStack() as stack:
        return Trial(client, cluster.addresses("kafka"), errors, stack).run(restart)
