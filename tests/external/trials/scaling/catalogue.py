"""Dimensions of the cluster's metadata: partitions, topics and ACLs."""

from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ConfigResource,
    OffsetSpec,
    ResourcePatternType,
    ResourceType,
)
from confluent_kafka.cimpl import NewTopic
from nodes import wait

from secured import PATIENCE_S, SecuredCluster

from .measure import Dimension, Operation, commands, pages


def results(futures: dict[Any, Future[Any]]) -> list[Any]:
    return [future.result() for future in futures.values()]


def monitoring(cluster: SecuredCluster) -> Iterator[Operation]:
    yield from commands(cluster, "cluster status", "cluster health", "explain node")
    yield from pages(cluster, "/metrics", "/readyz")


def one_record(cluster: SecuredCluster, topic: str) -> Iterator[Operation]:
    producer = Producer(cluster.kafka_settings | {"linger.ms": 0})

    def produce() -> None:
        producer.produce(topic, b"x", partition=0)
        assert producer.flush(PATIENCE_S) == 0

    body = {"records": [{"value": "x"}]}
    yield Operation("produce a record", "Kafka", produce)
    yield Operation("produce a record", "HTTP", lambda: cluster.http(f"/v1/topics/{topic}/records", body))
    yield from commands(cluster, f"produce {topic} x")


def add_partitions(cluster: SecuredCluster, count: int) -> None:
    def has_preferred_leaders() -> bool:
        partitions = cluster.admin.list_topics("wide", PATIENCE_S).topics["wide"].partitions.values()
        return len(partitions) == count and all(it.leader == it.replicas[0] for it in partitions)

    cluster.run(f"topic create wide --partitions {count} --no-wait")
    wait("the preferred leaders", PATIENCE_S, has_preferred_leaders)


def with_partitions(cluster: SecuredCluster, count: int) -> Iterator[Operation]:
    ends = {TopicPartition("wide", number): OffsetSpec.latest() for number in range(count)}  # type: ignore[no-untyped-call]
    yield Operation("metadata", "Kafka", lambda: cluster.admin.list_topics("wide", PATIENCE_S))
    yield Operation("all end offsets", "Kafka", lambda: results(cluster.admin.list_offsets(ends)))
    yield from commands(cluster, "describe wide", "topic describe wide", "consume wide")
    yield from monitoring(cluster)
    yield from one_record(cluster, "wide")
    lines = "x\n" * count
    yield Operation("produce to every partition", "command", lambda: cluster.run("produce wide --partition any", lines))


def topics_manifest(count: int) -> object:
    return {"topics": {f"topic{number}": {"partitions": 1} for number in range(count)}}


def add_topics(cluster: SecuredCluster, count: int) -> None:
    cluster.apply(topics_manifest(count))


def with_topics(cluster: SecuredCluster, count: int) -> Iterator[Operation]:
    def create_and_delete() -> None:
        results(cluster.admin.create_topics([NewTopic("brief", 1)]))
        results(cluster.admin.delete_topics(["brief"]))

    resources = [ConfigResource(ResourceType.TOPIC, f"topic{number}") for number in range(count)]
    yield Operation("list topics", "Kafka", lambda: cluster.admin.list_topics(timeout=PATIENCE_S))
    yield Operation("settings of all topics", "Kafka", lambda: results(cluster.admin.describe_configs(resources)))
    yield from commands(cluster, "topic list", "topic describe topic0", "export")
    yield Operation("apply --check", "command", lambda: cluster.apply(topics_manifest(count), "--check"))
    yield from monitoring(cluster)
    yield from one_record(cluster, "topic0")
    yield Operation("create and delete a topic", "Kafka", create_and_delete)


def acls_manifest(count: int) -> object:
    """Half of the ACLs apply to `app`."""
    subjects = [f"user{number % 100}" if number % 2 else "app" for number in range(count)]
    return {"acls": [{"subject": it, "object": f"topic{at}", "actions": ["consume"]} for at, it in enumerate(subjects)]}


def add_acls(cluster: SecuredCluster, count: int) -> None:
    cluster.apply(acls_manifest(count))


def with_acls(cluster: SecuredCluster, count: int) -> Iterator[Operation]:
    def add_and_remove() -> None:
        cluster.run("acl add visitor log consume")
        cluster.run("acl remove visitor log consume")

    every: Any = None
    kinds = ResourcePatternType.ANY, every, every, AclOperation.ANY, AclPermissionType.ANY
    everything = AclBindingFilter(ResourceType.ANY, every, *kinds)
    yield from commands(cluster, "acl list", "acl test app consume topic0", "export")
    yield Operation("apply --check", "command", lambda: cluster.apply(acls_manifest(count), "--check"))
    yield Operation("add and remove an ACL", "command", add_and_remove)
    yield from one_record(cluster, "log")
    cluster.run("acl add app * admin")
    yield Operation("list ACLs", "Kafka", lambda: cluster.admin.describe_acls(everything).result())


PARTITIONS = Dimension(500, add_partitions, with_partitions)
TOPICS = Dimension(300, add_topics, with_topics)
ACLS = Dimension(1000, add_acls, with_acls)
