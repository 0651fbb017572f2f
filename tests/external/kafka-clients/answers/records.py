"""Scenarios that write and read records."""

from answers.batches import CONTROL, GZIP, THEN, TRANSACTIONAL, Record, batch
from answers.client import Client
from answers.wire import Message, Partitions

# Kafka lists the versions 0 to 2 of Produce, but closes the connection for them.
PRODUCE_SINCE = 3
MIB = 1 << 20


def produce(client: Client, case: str, topic: str, records: bytes, since: int = 0, **fields: object) -> Message:
    request = {"Acks": -1, "TimeoutMs": 30_000, "TopicData": [client.at(topic, Records=records)]} | fields
    return client.case("Produce", case, max(since, PRODUCE_SINCE), **request)


def fetch(client: Client, case: str, topics: list[Partitions], since: int = 0, **fields: object) -> Message:
    return client.case("Fetch", case, since, Topics=topics, **fields)


def producing(client: Client) -> None:
    topic, good = client.topic("plain"), batch()
    client.case("Produce", "any listed version", Acks=1, TopicData=[client.at(topic, Records=good)])
    produce(client, "one record", topic, good)
    produce(client, "compressed", topic, batch([Record()] * 3, GZIP))
    produce(client, "acks=1", topic, good, Acks=1)
    produce(client, "unknown partitions", topic, good, TopicData=client.right_and_wrong(topic, Records=good))
    produce(client, "an invalid name", "a b", good)
    wrong = {
        "a wrong checksum": good[:-2] + b"X\0",
        "a batch that is cut off": good[:-3],
        "fewer records than stated": batch(count=2),
        "no batch": b"",
        "a marker": batch(attributes=CONTROL),
        "an unknown compression": batch(attributes=6),
        "a transaction without an id": batch(attributes=TRANSACTIONAL, producer=(1, 0, 0)),
        "two batches": good + good,
    }
    for case, records in wrong.items():
        produce(client, case, topic, records)
    produce(client, "acks=2", client.topic("acks"), good, Acks=2)
    produce(client, "too large", client.topic("small", 1, {"max.message.bytes": "100"}), batch([Record()] * 9))
    produce(client, "the broker's time", client.topic("timed", 1, {"message.timestamp.type": "LogAppendTime"}), good)


def records_at_fault(client: Client) -> None:
    year = str(365 * 86_400_000)
    rules = {"cleanup.policy": "compact", "message.timestamp.after.max.ms": year}
    topic = client.topic("strict", 1, rules)
    keyless, late = Record(key=None), Record(time=THEN * 3)
    for case, faults in {"no key": [keyless] * 2, "a wrong time": [late] * 2, "both": [keyless, late]}.items():
        records = [Record(), faults[0], Record(), Record(), faults[1]]
        produce(client, case, topic, batch(records))
        produce(client, f"{case}, listed", topic, batch(records), since=8)
        produce(client, f"{case}, compressed", topic, batch(records, GZIP), since=8)
    recent = client.topic("recent", 1, {"message.timestamp.before.max.ms": year})
    produce(client, "too old", recent, batch([Record(time=-1), Record(), Record(time=-1)]), since=8)


def idempotence(client: Client) -> None:
    topic = client.topic("numbered")
    answer = client.case("InitProducerId", "without a transaction", TransactionalId=None, TransactionTimeoutMs=-1)
    number = answer["ProducerId"]
    steps = {"first": (0, 0), "next": (0, 1), "repeated": (0, 1), "a gap": (0, 5), "a new epoch": (1, 0)}
    for case, (epoch, sequence) in (steps | {"an old epoch": (0, 2), "a new epoch, not from 0": (2, 3)}).items():
        produce(client, f"numbered: {case}", topic, batch(producer=(number, epoch, sequence)))
    client.case("DescribeProducers", "idempotent", Topics=client.right_and_wrong(topic))
    client.case("DescribeProducers", "an invalid name", Topics=[client.at("a b")])
    again = {"TransactionalId": None, "ProducerId": number}
    client.case("InitProducerId", "again", 3, ProducerEpoch=1, **again)
    client.case("InitProducerId", "an id without an epoch", 3, ProducerEpoch=-1, **again)


def fetching(client: Client) -> None:
    topic = client.topic("read", 2)
    client.append(topic, batch([Record()] * 3))
    client.append(topic, batch([Record()] * 2, GZIP))

    def at(offset: int, **fields: object) -> list[Partitions]:
        return [client.at(topic, **{"FetchOffset": offset, "PartitionMaxBytes": MIB} | fields)]

    for case, offset in {"all": 0, "inside a batch": 4, "the end": 5, "beyond the end": 6, "negative": -1}.items():
        fetch(client, case, at(offset))
    fetch(client, "committed", at(0), IsolationLevel=1)
    fetch(client, "a small partition limit", at(0, PartitionMaxBytes=1))
    fetch(client, "a small limit", at(0), MaxBytes=1)
    fetch(client, "nothing", [])
    fetch(client, "unknown partitions", [client.at(topic, 9), client.at(client.name("missing"))])
    fetch(client, "after records of a later leader", at(1, LastFetchedEpoch=999), since=12)
    fetch(client, "a rack", at(0), since=11, RackId="a")
    fetch(client, "a later leader", at(0, CurrentLeaderEpoch=999), since=9)
    fetch(client, "an unknown session", at(0), since=7, SessionId=77, SessionEpoch=1)
    session = fetch(client, "a new session", at(5), since=7, SessionEpoch=0)["SessionId"]
    fetch(client, "no change in a session", [], since=7, SessionId=session, SessionEpoch=1)
    client.append(topic, batch())
    fetch(client, "a change in a session", [], since=7, SessionId=session, SessionEpoch=2)
    fetch(client, "a wrong epoch of a session", [], since=7, SessionId=session, SessionEpoch=9)


def offsets(client: Client) -> None:
    topic, empty = client.topic("times"), client.topic("empty")
    for times in ([0, 10], [30, 20]):
        client.append(topic, batch([Record(time=THEN + time) for time in times]))

    def find(case: str, time: int, since: int = 0, **fields: object) -> None:
        both = [client.at(one, Timestamp=time, **fields) for one in (topic, empty)]
        client.case("ListOffsets", case, since, ReplicaId=-1, Topics=both, TimeoutMs=30_000)

    places = {"latest": -1, "earliest": -2, "newest": -3, "earliest local": -4, "latest tiered": -5, "unknown": -9}
    for case, time in (places | {"a time": THEN + 5, "after all": THEN + 99}).items():
        find(case, time)
    find("a later leader", -1, since=4, CurrentLeaderEpoch=999)
    client.case("ListOffsets", "unknown partitions", ReplicaId=-1, Topics=client.right_and_wrong(topic, Timestamp=-1))
    client.case("ListOffsets", "twice", ReplicaId=-1, Topics=[client.at(topic, 0, 0, Timestamp=-1)])

    epoch = client.prepare("Metadata", Topics=[{"Name": topic}])["Topics"][0]["Partitions"][0]["LeaderEpoch"]
    client.case("OffsetForLeaderEpoch", "the present epoch", Topics=client.right_and_wrong(topic, LeaderEpoch=epoch))
    client.case("OffsetForLeaderEpoch", "a later epoch", Topics=[client.at(topic, LeaderEpoch=999)])
    client.case("OffsetForLeaderEpoch", "a later leader", Topics=[client.at(topic, CurrentLeaderEpoch=999)])

    client.case("DeleteRecords", "some", Topics=client.right_and_wrong(topic, Offset=1), TimeoutMs=30_000)
    find("earliest after a deletion", -2)
    fetch(client, "deleted", [client.at(topic, PartitionMaxBytes=MIB)])
    for case, offset in {"fewer": 0, "beyond the end": 9, "negative": -5, "all": -1}.items():
        client.case("DeleteRecords", case, Topics=[client.at(topic, Offset=offset)], TimeoutMs=30_000)
    produce(client, "after a deletion", topic, batch())
    compacted = client.topic("compacted", 1, {"cleanup.policy": "compact"})
    client.case("DeleteRecords", "compacted", Topics=[client.at(compacted)], TimeoutMs=30_000)


SCENARIOS = [producing, records_at_fault, idempotence, fetching, offsets]
