"""Dimensions of the services that keep their state in internal topics: groups, schemas and queued messages."""

import itertools
import json
from collections.abc import Iterator

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition

from secured import SecuredCluster

from .catalogue import monitoring, results
from .measure import Dimension, Operation, commands, pages, restart

CONCURRENT_COMMITS = 100
QUEUE = {"namespace": "jobs", "topic": "mail"}


def commit(cluster: SecuredCluster, numbers: range) -> None:
    offsets = [ConsumerGroupTopicPartitions(f"group{number}", [TopicPartition("log", 0, 0)]) for number in numbers]
    for futures in [cluster.admin.alter_consumer_group_offsets([one]) for one in offsets]:
        assert not any(done.topic_partitions[0].error for done in results(futures))


def add_groups(cluster: SecuredCluster, count: int) -> None:
    for first in range(0, count, CONCURRENT_COMMITS):
        commit(cluster, range(first, min(first + CONCURRENT_COMMITS, count)))


def with_groups(cluster: SecuredCluster, count: int) -> Iterator[Operation]:
    def list_groups() -> None:
        assert len(cluster.admin.list_consumer_groups().result().valid) == count

    names = [f"group{number}" for number in range(count)]
    yield Operation("list groups", "Kafka", list_groups)
    yield Operation("describe all groups", "Kafka", lambda: results(cluster.admin.describe_consumer_groups(names)))
    yield Operation("commit an offset", "Kafka", lambda: commit(cluster, range(1)))
    yield from commands(cluster, "group list", "group describe group0")
    yield from monitoring(cluster)
    yield restart(cluster)


def register(cluster: SecuredCluster, name: str) -> None:
    schema = {"type": "record", "name": name, "fields": [{"name": "id", "type": "long"}]}
    cluster.http(f"/subjects/{name}/versions", {"schema": json.dumps(schema)})


def add_schemas(cluster: SecuredCluster, count: int) -> None:
    for number in range(count):
        register(cluster, f"subject{number}")


def with_schemas(cluster: SecuredCluster, _: int) -> Iterator[Operation]:
    yield from pages(cluster, "/subjects", "/schemas", "/schemas/ids/1", "/subjects/subject0/versions/latest")
    yield from commands(cluster, "schema list", "schema show subject0")
    yield Operation("register a known schema", "HTTP", lambda: register(cluster, "subject0"))
    yield restart(cluster)
    numbers = itertools.count()
    yield Operation("register a new schema", "HTTP", lambda: register(cluster, f"new{next(numbers)}"))


def add_messages(cluster: SecuredCluster, count: int) -> None:
    cluster.run("queue namespace create jobs")
    cluster.run("queue enqueue jobs/mail", "".join(f"{number}\n" for number in range(count)))


def with_messages(cluster: SecuredCluster, _: int) -> Iterator[Operation]:
    def over_http() -> None:
        cluster.http("/message/enqueue", QUEUE)
        (message,) = json.loads(cluster.http("/message/dequeue", QUEUE | {"limit": 1}))["messages"]
        cluster.http("/message/ack", [{"id": message["id"], "attempt": message["attempt"], "ack": True}])

    def by_commands() -> None:
        cluster.run("queue enqueue jobs/mail x")
        cluster.run("queue dequeue jobs/mail --ack")

    yield Operation("enqueue, dequeue and ack", "HTTP", over_http)
    yield Operation("enqueue, dequeue and ack", "command", by_commands)
    yield Operation("peek", "HTTP", lambda: cluster.http("/queue/peek", QUEUE))
    yield from commands(cluster, "queue stats jobs", "queue peek jobs/mail", "explain queue jobs/mail")
    yield from pages(cluster, "/metrics")
    yield restart(cluster)


GROUPS = Dimension(1000, add_groups, with_groups)
SCHEMAS = Dimension(1000, add_schemas, with_schemas)
MESSAGES = Dimension(50_000, add_messages, with_messages)
