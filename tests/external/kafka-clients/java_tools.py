"""Kafka's own tools and Kafka Streams: how they are called, and what they must print."""

import re
import subprocess
from pathlib import Path

HERE = Path(__file__).parent
PATIENCE_S = 60


def command(installed: Path) -> str:
    """What a tool's name is appended to."""
    settings = "-Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1"
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    return f"java {settings} {quiet} -cp {installed}/java/* org.apache.kafka.tools."


# Each in its turn: a tool with its arguments, and what it prints.
STEPS = (
    (
        "TopicCommand --create --topic tools --partitions 2 --config retention.ms=86400000",
        "Created",
    ),
    ("TopicCommand --list", r"(?m)^tools$"),
    ("TopicCommand --describe --topic tools", r"PartitionCount: 2.*retention.ms=86400000"),
    ("TopicCommand --alter --topic tools --partitions 3", ""),
    ("TopicCommand --describe --topic tools", r"Partition: 2\s+Leader: \d"),
    ("ConfigCommand --alter --topic tools --add-config retention.ms=3600000", "Completed"),
    ("ConfigCommand --describe --topic tools", "retention.ms=3600000"),
    ("ConfigCommand --alter --topic tools --delete-config retention.ms", "Completed"),
    (
        "ProducerPerformance --topic tools --num-records 50000 --record-size 100 --throughput -1 --warmup-records 0",
        "50000 records sent",
    ),
    ("ConsumerPerformance --topic tools --num-records 50000 --group perf", r", 50000, "),
    ("VerifiableProducer --topic tools --max-messages 1000", r'"sent":1000,"acked":1000'),
    ("VerifiableConsumer --topic tools --max-messages 51000 --group-id verify", "records_consumed"),
    ("TopicCommand --describe --under-min-isr-partitions", "^$"),
    ("GetOffsetShell --topic tools", r"(?m)^tools:0:\d+$"),
    (f"DeleteRecordsCommand --offset-json-file {HERE}/java/delete-records.json", "low_watermark: 10"),
    ("GroupsCommand --list --consumer", r"perf\s+Classic"),
    ("consumer.group.ConsumerGroupCommand --list", r"(?m)^verify$"),
    ("consumer.group.ConsumerGroupCommand --describe --group perf", r"perf\s+tools\s+0\s+\d+"),
    ("consumer.group.ConsumerGroupCommand --describe --group perf --state", "Empty"),
    (
        "consumer.group.ConsumerGroupCommand --group perf --topic tools --reset-offsets --to-earliest --execute",
        r"perf\s+tools\s+0\s+10",
    ),
    ("consumer.group.ConsumerGroupCommand --delete --group perf", "successful"),
    ("TopicCommand --delete --topic tools", ""),
)


def run(installed: Path, nodes: str) -> str:
    """Runs them all, and returns what was seen."""
    for arguments, expected in STEPS:
        check(f"{command(installed)}{arguments} --bootstrap-server {nodes}", expected)
    return f"{len(STEPS)} commands"


def count(installed: Path, nodes: str, topic: str, records: int, directory: Path, settings: str = "") -> str:
    """Has Kafka Streams count the records of a topic, with further settings from a file if one is named."""
    java, _, _ = command(installed).rpartition(" ")
    check(f"{java} {HERE}/java/Counts.java {nodes} {topic} {records} {directory} {settings}", f"counted {records}")
    return "counted by Kafka Streams"


def check(program: str, expected: str) -> None:
    done = subprocess.run(program.split(), capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    text = done.stdout + done.stderr
    assert done.returncode == 0 and re.search(expected, text, re.DOTALL), f"{program}: {text}"
