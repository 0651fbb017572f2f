"""MirrorMaker as in docs/operate/mirrormaker.md, with its settings and commands: from Kafka to duramen, and back."""

import os
import re
import shlex
import subprocess
from pathlib import Path

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import ConfigResource, ResourceType  # type: ignore[attr-defined]

from apps.broker import start_broker
from apps.java import Java, Process
from apps.steps import PATIENCE_S, Topics, until
from nodes import Cluster

PAGE = Path(__file__).parents[4] / "docs/operate/mirrormaker.md"
# The scripts of Kafka's distribution, which Maven does not have, and the classes that they start.
SCRIPTS = {
    "connect-mirror-maker.sh": "connect.mirror.MirrorMaker",
    "kafka-console-consumer.sh": "tools.consumer.ConsoleConsumer",
    "kafka-consumer-groups.sh": "tools.consumer.group.ConsumerGroupCommand",
    "kafka-get-offsets.sh": "tools.GetOffsetShell",
    "kafka-topics.sh": "tools.TopicCommand",
}
SETTINGS = {"orders": {"retention.ms": "604800000"}, "customers": {"cleanup.policy": "compact"}}


class Page:
    """The page's blocks, with the addresses of two clusters."""

    def __init__(self, java: Java, old: Topics, new: Topics) -> None:
        text = PAGE.read_text().replace("kafka.example.net:9092", old.brokers)
        text = text.replace("duramen.example.net:9092", new.brokers)
        blocks = re.findall(r"(?ms)^```\w+\n(.*?)^```", text)
        properties, self.copy, self.old_lag, self.ends, self.new_lag, self.clean_up, self.make_room = blocks
        (java.directory / "mirror.properties").write_text(properties)
        for name, main in SCRIPTS.items():
            script = java.directory / name
            script.write_text(f'#!/bin/sh\nexec {shlex.join(java.command)} org.apache.kafka.{main} "$@"\n')
            script.chmod(0o755)
        self.java, self.path = java, f"{java.directory}:{os.environ['PATH']}"

    def start_copy(self) -> Process:
        return self.java.spawn("MirrorMaker", ["bash", "-c", f"exec {self.copy}"], PATH=self.path)

    def type(self, block: str) -> str:
        variables = os.environ | {"PATH": self.path}
        done = subprocess.run(["bash", "-ec", block], env=variables, capture_output=True, text=True, timeout=PATIENCE_S)
        with (self.java.directory / "typed.log").open("a") as log:
            log.write(f"$ {block}{done.stderr}{done.stdout}")
        assert done.returncode == 0, f"{block}{done.stdout}{done.stderr}"
        return done.stdout

    def has_no_lag(self, block: str) -> bool:
        return re.findall(r"(?m)^billing +orders +\d+ +\d+ +\d+ +(\d+)", self.type(block)) == ["0"] * 3

    def is_copied(self) -> bool:
        # The page's grep fails while MirrorMaker has stored no offset.
        printed = self.type(f"{self.ends.rstrip()} || true\n")
        ends = re.findall(r"(?m)^(\w+):(\d+):(\d+)$", printed)
        lines = re.findall(r'"partition":(\d+),"topic":"(\w+)".*"offset":(\d+)', printed)
        copied = {(topic, partition): int(offset) for partition, topic, offset in lines}
        return len(ends) == 6 and all(copied.get((topic, one)) == int(end) - 1 for topic, one, end in ends)


def start_kafka(java: Java) -> Topics:
    kafka = Topics(start_broker(java))
    kafka.admin.list_topics(timeout=PATIENCE_S)
    return kafka


def fill(kafka: Topics) -> None:
    """Records whose offsets will differ in the copy, after deleted and aborted ones."""
    kafka.create("orders", 3)
    kafka.create("customers", 3, SETTINGS["customers"])
    kafka.write("customers", range(100))
    kafka.write("orders", range(100))
    for deleted in kafka.admin.delete_records([TopicPartition("orders", 0, 10)]).values():
        deleted.result()
    producer = Producer(kafka.settings | {"transactional.id": "shop"})
    producer.init_transactions(PATIENCE_S)
    for first, end in ((-100, producer.abort_transaction), (100, producer.commit_transaction)):
        producer.begin_transaction()
        for number in map(str, range(first, first + 100)):
            producer.produce("orders", number, number, headers={"from": "shop"})
        producer.flush(PATIENCE_S)
        end(PATIENCE_S)


def contents(topics: Topics, topic: str) -> list[object]:
    records = sorted(topics.read(topic), key=lambda record: record.partition() or 0)
    return [(one.partition(), one.key(), one.value(), one.headers(), one.timestamp()) for one in records]


def move(page: Page, old: Topics, new: Topics, first: int) -> int:
    """Both steps of the page, while 300 numbers from `first` on are written. Returns how many `reports` reads again."""
    mirror = page.start_copy()
    until("the first records", lambda: new.read("orders"), mirror)
    old.write("orders", range(first, first + 100))
    old.read("orders", group="reports")
    old.write("orders", range(first + 100, first + 200))
    old.read("orders", group="billing")

    assert page.has_no_lag(page.old_lag), "billing has not read everything"
    until("all records", page.is_copied, mirror)
    until("the positions", lambda: page.has_no_lag(page.new_lag), mirror)
    mirror.terminate()
    mirror.wait(PATIENCE_S)
    for topic, expected in SETTINGS.items():
        assert contents(old, topic) == contents(new, topic), f"the copy of {topic} differs"
        (described,) = new.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]).values()
        found = {name: described.result()[name].value for name in expected}
        assert found == expected, f"{topic} has {found}"

    new.write("orders", range(first + 200, first + 300))
    assert new.numbers("orders", group="billing") == list(range(first + 200, first + 300)), "billing's positions differ"
    reports = new.numbers("orders", group="reports")
    assert reports[-200:] == list(range(first + 100, first + 300)), "reports has skipped records"
    page.type(page.clean_up)
    left = [topic for topic in new.admin.list_topics(timeout=PATIENCE_S).topics if topic.endswith(".internal")]
    assert not left, f"MirrorMaker has left {left}"
    return len(reports) - 200


def run(cluster: Cluster, java: Java) -> str:
    kafka, duramen = start_kafka(java), Topics(cluster.addresses("kafka"))
    fill(kafka)
    before = set(kafka.admin.list_topics(timeout=PATIENCE_S).topics) | {"__consumer_offsets"}
    there = Page(java, kafka, duramen)
    again = [move(there, kafka, duramen, 200)]
    assert set(kafka.admin.list_topics(timeout=PATIENCE_S).topics) == before, "MirrorMaker has written to Kafka"
    there.type(there.make_room)
    again.append(move(Page(java, duramen, kafka), duramen, Topics(kafka.brokers), 500))
    return f"records, settings and positions went there and back; a group that was behind read {again} records again"
