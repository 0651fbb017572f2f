"""Scenarios with topics and settings."""

from answers.client import BROKER, TOPIC, UNKNOWN_ID, Client
from answers.wire import Message

LOGGER, METRICS, GROUP = 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)


def creating(client: Client) -> None:
    def new(name: str, partitions: int = 1, factor: int = 1, **fields: object) -> Message:
        return {"Name": client.name(name), "NumPartitions": partitions, "ReplicationFactor": factor} | fields

    def placed(name: str, *replicas: tuple[int, list[int]], partitions: int = -1) -> Message:
        return new(name, partitions, -1, Assignments=[{"PartitionIndex": at, "BrokerIds": on} for at, on in replicas])

    def setting(name: str, key: str, value: str | None) -> Message:
        return new(name, Configs=[{"Name": key, "Value": value}])

    cases = {
        "plain": [new("plain", 2)],
        "again": [new("plain")],
        "defaults": [new("defaults", -1, -1)],
        "a setting": [setting("set", "retention.ms", "1000")],
        "an unknown setting": [setting("unknown", "no.such", "1")],
        "a wrong value": [setting("wrong", "retention.ms", "soon")],
        "a null value": [setting("null", "retention.ms", None)],
        "wrong counts": [new("p0", 0), new("p-5", -5), new("r0", 1, 0), new("r-5", 1, -5)],
        "more replicas than brokers": [new("three", 1, 3)],
        "invalid names": [new("a b"), new("x" * 250), new("") | {"Name": ""}, new("") | {"Name": ".."}],
        "twice": [new("twice"), new("twice")],
        "named replicas": [placed("named", (0, [1]), (1, [1]))],
        "wrong replicas": [placed("99", (0, [99])), placed("same", (0, [1, 1])), placed("none", (0, []))],
        "a gap in the partitions": [placed("gap", (1, [1]))],
        "replicas and a count": [placed("both", (0, [1]), partitions=1)],
    }
    for case, topics in cases.items():
        client.case("CreateTopics", case, Topics=topics)
    client.case("CreateTopics", "a trial", Topics=[new("trial", 3), new("plain")], validateOnly=True)
    client.case("CreateTopics", "a name that collides", Topics=[new("a_b")])
    client.case("CreateTopics", "a name that collides, second", Topics=[new("a.b")])


def growing(client: Client) -> None:
    topic = client.topic("grows")

    def grow(case: str, count: int, on: list[list[int]] | None = None, names: tuple[str, ...] = (topic,)) -> None:
        replicas = [{"BrokerIds": one} for one in on] if on else None
        topics = [{"Name": name, "Count": count, "Assignments": replicas} for name in names]
        client.case("CreatePartitions", case, Topics=topics, TimeoutMs=30_000, ValidateOnly=case == "a trial")

    for case, count in {"a trial": 5, "more": 2, "as many": 2, "fewer": 1, "negative": -5}.items():
        grow(case, count)
    grow("named replicas", 3, [[1]])
    grow("an unknown broker", 4, [[99]])
    grow("too few replicas named", 5, [[1]])
    grow("an unknown topic", 2, names=(client.name("missing"),))
    grow("twice", 6, names=(topic, topic))


def deleting(client: Client) -> None:
    def delete(case: str, *names: str) -> None:
        client.case("DeleteTopics", case, TopicNames=names, Topics=[{"Name": n} for n in names], TimeoutMs=30_000)

    delete("by name", client.topic("named"))
    delete("unknown", client.name("missing"), "a b")
    delete("twice", *[client.topic("twice")] * 2)
    kept, deleted = client.topic("kept"), client.topic("identified")
    by_id: dict[str, Message] = {
        "by id": {"TopicId": client.topic_ids[deleted]},
        "an unknown id": {"TopicId": UNKNOWN_ID},
        "neither name nor id": {},
        "name and id": {"Name": kept, "TopicId": client.topic_ids[kept]},
    }
    for case, topic in by_id.items():
        client.case("DeleteTopics", case, 6, Topics=[topic], TimeoutMs=30_000)


def describing(client: Client) -> None:
    first, second, missing = client.topic("first", 3), client.topic("second"), client.name("missing")

    def metadata(case: str, topics: list[Message] | None, since: int = 0, **fields: object) -> None:
        client.case("Metadata", case, since, Topics=topics, AllowAutoTopicCreation=False, **fields)

    metadata("a topic", [{"Name": first}])
    metadata("twice", [{"Name": second}] * 2)
    metadata("an empty list", [])
    metadata("all", None, since=1)
    metadata("unknown", [{"Name": missing}], since=4)
    metadata("an invalid name", [{"Name": "a b"}])
    metadata("by id", [{"Name": None, "TopicId": one} for one in (client.topic_ids[first], UNKNOWN_ID)], since=12)
    client.case("Metadata", "created by its use", Topics=[{"Name": client.name("used")}])
    client.until_applied()
    operations = {"IncludeClusterAuthorizedOperations": True, "IncludeTopicAuthorizedOperations": True}
    metadata("operations", [{"Name": second}, {"Name": missing}], since=8, **operations)

    both = [{"Name": second}, {"Name": first}]
    pages: dict[str, Message] = {
        "named": {"Topics": [*both, {"Name": missing}, {"Name": "a b"}]},
        "a first page": {"Topics": both, "ResponsePartitionLimit": 2},
        "a page that ends with its topic": {"Topics": both, "ResponsePartitionLimit": 3},
        "a later page": {"Topics": both, "Cursor": {"TopicName": first, "PartitionIndex": 2}},
        "a cursor in another topic": {"Topics": both, "Cursor": {"TopicName": missing}},
        "a negative cursor": {"Topics": both, "Cursor": {"TopicName": first, "PartitionIndex": -1}},
        "all": {},
    }
    for case, fields in pages.items():
        client.case("DescribeTopicPartitions", case, **fields)


def resource(kind: int, name: str, **fields: object) -> Message:
    return {"ResourceType": kind, "ResourceName": name} | fields


def showing_settings(client: Client) -> None:
    topic = client.topic("shown", 1, {"retention.ms": "1000", "cleanup.policy": "compact", "flush.ms": "5"})

    def show(case: str, kind: int, name: str, keys: list[str] | None = None, since: int = 0, **fields: bool) -> None:
        client.case("DescribeConfigs", case, since, Resources=[resource(kind, name, ConfigurationKeys=keys)], **fields)

    show("a topic", TOPIC, topic)
    show("a topic's synonyms", TOPIC, topic, IncludeSynonyms=True)
    show("some keys", TOPIC, topic, ["retention.ms", "no.such"])
    show("documentation", TOPIC, topic, ["retention.ms"], since=3, IncludeDocumentation=True)
    show("an unknown topic", TOPIC, client.name("missing"))
    show("an invalid name", TOPIC, "a b")
    show("a broker", BROKER, "1", IncludeSynonyms=True)
    show("all brokers", BROKER, "")
    show("another broker", BROKER, "99")
    show("no number", BROKER, "one")
    show("an unknown kind", 99, "x")
    client.case("ListConfigResources", "the default")
    for case, kinds in {"topics": [TOPIC], "brokers": [BROKER], "others": [LOGGER, METRICS, GROUP], "99": [99]}.items():
        client.case("ListConfigResources", case, 1, ResourceTypes=kinds)


def changing_settings(client: Client) -> None:
    for request in ("AlterConfigs", "IncrementalAlterConfigs"):
        change_settings(client, request)


def change_settings(client: Client, request: str) -> None:
    topic, is_incremental = client.topic(request, 1, {"flush.ms": "5"}), request != "AlterConfigs"

    def edit(name: str, value: str | None, operation: int = SET) -> Message:
        return {"Name": name, "Value": value} | ({"ConfigOperation": operation} if is_incremental else {})

    def change(case: str, *edits: Message, of: tuple[int, str] = (TOPIC, topic), times: int = 1) -> None:
        resources = [resource(*of, Configs=edits)] * times
        client.case(request, case, Resources=resources, ValidateOnly=case.startswith("a trial"))

    change("a value", edit("retention.ms", "1000"))
    change("a trial", edit("retention.ms", "2000"))
    change("an unknown setting", edit("no.such", "1"))
    change("a wrong value", edit("retention.ms", "soon"))
    change("a trial out of range", edit("segment.index.bytes", "1"))
    change("a trial with a null value", edit("retention.ms", None))
    change("a trial with a setting twice", edit("retention.ms", "1"), edit("retention.ms", "2"))
    change("an unknown topic", edit("retention.ms", "1"), of=(TOPIC, client.name("missing")))
    change("a trial with a broker", edit("log.retention.ms", "1000"), of=(BROKER, "1"))
    change("an unknown kind", edit("retention.ms", "1"), of=(99, "x"))
    if is_incremental:
        # Kafka never answers an AlterConfigs like this.
        change("a trial with a topic twice", edit("retention.ms", "1"), times=2)
        change("append", edit("cleanup.policy", "compact", APPEND))
        change("subtract", edit("cleanup.policy", "delete", SUBTRACT))
        change("delete", edit("flush.ms", None, DELETE))
        change("append to a number", edit("retention.ms", "1", APPEND))
        change("an unknown operation", edit("retention.ms", "1", 9))
    shown = resource(TOPIC, topic, ConfigurationKeys=["retention.ms", "cleanup.policy", "flush.ms"])
    client.case("DescribeConfigs", f"after {request}", Resources=[shown])


SCENARIOS = [creating, growing, deleting, describing, showing_settings, changing_settings]
