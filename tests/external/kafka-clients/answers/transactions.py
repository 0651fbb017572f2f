"""Scenarios with transactions. The lowest versions are those from before KIP-890."""

from answers.batches import TRANSACTIONAL, batch
from answers.client import Client
from answers.groups import positions
from answers.records import MIB, fetch, produce
from answers.wire import Message

# A marker is years younger than the records. Kafka would begin a segment for it, and end a fetch there.
ONE_SEGMENT = {"segment.ms": str(2**60)}


def begin(client: Client, case: str, name: str) -> Message:
    client.prepare("FindCoordinator", KeyType=1, CoordinatorKeys=[name])
    answer = client.case("InitProducerId", case, TransactionalId=name, TransactionTimeoutMs=600_000)
    return {"TransactionalId": name, "ProducerId": answer["ProducerId"], "ProducerEpoch": answer["ProducerEpoch"]}


def add(client: Client, case: str, producer: Message, topics: object) -> None:
    fields: Message = {f"V3AndBelow{name}": value for name, value in (producer | {"Topics": topics}).items()}
    client.case("AddPartitionsToTxn", case, **fields)


def write(client: Client, case: str, producer: Message, topic: str) -> None:
    records = batch(attributes=TRANSACTIONAL, producer=(producer["ProducerId"], producer["ProducerEpoch"], 0))
    produce(client, case, topic, records, TransactionalId=producer["TransactionalId"])


def until_ended(client: Client, name: str, topic: str) -> None:
    client.until("DescribeTransactions", lambda answer: "Complete" in str(answer), TransactionalIds=[name])
    end = {"ReplicaId": -1, "IsolationLevel": 1, "Topics": [client.at(topic, Timestamp=-1)]}
    client.until("ListOffsets", lambda answer: answer["Topics"][0]["Partitions"][0]["Offset"] > 0, **end)


def committed(client: Client) -> None:
    topic, name, group = client.topic("written", 1, ONE_SEGMENT), client.name("commits"), client.name("group")
    producer, read = begin(client, "first", name), [client.at(topic, PartitionMaxBytes=MIB)]
    client.case("DescribeTransactions", "empty", TransactionalIds=[name, client.name("missing"), ""])
    add(client, "unknown partitions", producer, client.right_and_wrong(topic))
    add(client, "a partition", producer, [client.at(topic)])
    write(client, "in a transaction", producer, topic)
    client.case("AddOffsetsToTxn", "a group", GroupId=group, **producer)
    at = client.right_and_wrong(topic, CommittedOffset=1, CommittedMetadata="note")
    client.case("TxnOffsetCommit", "positions", GroupId=group, Topics=at, **producer)
    member = {"GroupId": group, "Topics": [client.at(topic)], "MemberId": "nobody", "GenerationId": 4}
    client.case("TxnOffsetCommit", "an unknown member", 3, **member, **producer)
    positions(client, "in an open transaction", group, [client.at(topic)])
    positions(client, "only stable ones", group, [client.at(topic)], since=7, RequireStable=True)
    fetch(client, "an open transaction", read, IsolationLevel=1)
    client.case("ListOffsets", "stable", 2, ReplicaId=-1, IsolationLevel=1, Topics=[client.at(topic, Timestamp=-1)])
    client.case("DescribeProducers", "in a transaction", Topics=[client.at(topic)])
    client.case("DescribeTransactions", "open", TransactionalIds=[name])
    client.case("ListTransactions", "open")
    client.case("ListTransactions", "by state", StateFilters=["Empty", "nonsense"])
    client.case("ListTransactions", "by producer", ProducerIdFilters=[producer["ProducerId"]])
    client.case("ListTransactions", "by duration", 1, DurationFilter=3_600_000)
    client.case("EndTxn", "a commit", Committed=True, **producer)
    until_ended(client, name, topic)
    client.case("EndTxn", "a commit, again", Committed=True, **producer)
    client.case("EndTxn", "an abort after it", Committed=False, **producer)
    fetch(client, "a committed transaction", read, IsolationLevel=1)
    positions(client, "after a transaction", group, [client.at(topic)], RequireStable=True)
    client.case("DescribeTransactions", "committed", TransactionalIds=[name])
    client.case("DescribeProducers", "after a transaction", Topics=[client.at(topic)])


def aborted(client: Client) -> None:
    topic, name = client.topic("written", 1, ONE_SEGMENT), client.name("aborts")
    producer, read = begin(client, "to abort", name), [client.at(topic, PartitionMaxBytes=MIB)]
    client.case("EndTxn", "a commit of nothing", Committed=True, **begin(client, "idle", client.name("idle")))
    add(client, "to abort", producer, [client.at(topic)])
    write(client, "to abort", producer, topic)
    client.case("EndTxn", "an abort", Committed=False, **producer)
    until_ended(client, name, topic)
    fetch(client, "an aborted transaction", read, IsolationLevel=1)
    fetch(client, "an aborted transaction, uncommitted", read)


def fenced(client: Client) -> None:
    topic, name, group = client.topic("written", 1, ONE_SEGMENT), client.name("fenced"), client.name("group")
    old, new = begin(client, "to be fenced", name), begin(client, "a successor", name)
    strangers = {
        "fenced": old,
        "another producer": new | {"ProducerId": new["ProducerId"] + 12_345},
        "an unknown id": new | {"TransactionalId": client.name("missing")},
        "an empty id": new | {"TransactionalId": ""},
    }
    for case, producer in strangers.items():
        add(client, case, producer, [client.at(topic)])
        write(client, case, producer, topic)
        client.case("AddOffsetsToTxn", case, GroupId=group, **producer)
        client.case("TxnOffsetCommit", case, GroupId=group, Topics=[client.at(topic)], **producer)
        client.case("EndTxn", case, Committed=True, **producer)
    client.case("InitProducerId", "fenced", 3, TransactionTimeoutMs=60_000, **new | {"ProducerEpoch": 9})
    client.case("InitProducerId", "a new epoch", 3, TransactionTimeoutMs=60_000, **new)
    client.case("InitProducerId", "an empty id", TransactionalId="", TransactionTimeoutMs=60_000)
    for case, timeout in {"no timeout": 0, "an hour": 3_600_000, "weeks": 2_000_000_000}.items():
        client.case("InitProducerId", case, TransactionalId=client.name(case), TransactionTimeoutMs=timeout)


def markers(client: Client) -> None:
    topic = client.topic("written", 1, ONE_SEGMENT)
    producer = begin(client, "for an operator", client.name("hangs"))
    add(client, "for an operator", producer, [client.at(topic)])
    write(client, "for an operator", producer, topic)
    marker = {"ProducerId": producer["ProducerId"], "ProducerEpoch": producer["ProducerEpoch"]}
    client.case("WriteTxnMarkers", "an abort", Markers=[marker | {"Topics": client.right_and_wrong(topic)}])
    commit = marker | {"Topics": [client.at(topic)], "TransactionResult": True}
    client.case("WriteTxnMarkers", "a commit", Markers=[commit])


SCENARIOS = [committed, aborted, fenced, markers]
