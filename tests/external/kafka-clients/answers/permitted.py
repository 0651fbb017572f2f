"""The differences that are permitted, each with its row in kafka-differences.md or wire-differences.md.

A place is written `request: case: field`. In it `*` stands for any text, and `(a|b)` for one of several. If values
follow, only those of Kafka and of duramen are permitted there.
"""

import re
from typing import Any, NamedTuple

from answers.compare import ABSENT, GIVEN, Difference

ANY = ...


class Permitted(NamedTuple):
    # The text of the row's first cell.
    row: str
    place: str
    kafka: Any = ANY
    duramen: Any = ANY

    def covers(self, found: Difference) -> bool:
        pattern = re.sub(r"[.\[\]]", r"\\\g<0>", self.place).replace("*", ".*")
        is_there = re.fullmatch(pattern, f"{found.request}: {found.case}: {found.field}")
        return bool(is_there) and self.kafka in (ANY, found.kafka) and self.duramen in (ANY, found.duramen)


def row(subject: str, *places: str | tuple[str, Any, Any]) -> list[Permitted]:
    return [Permitted(subject, one) if isinstance(one, str) else Permitted(subject, *one) for one in places]


CLOSED = {"Connection": "closed"}
ALTER = "(AlterConfigs|IncrementalAlterConfigs)"
SHOW = "(CreateTopics|DescribeConfigs)"
DEFAULTS = "(retention.ms|segment.ms|segment.bytes|max.message.bytes|message.timestamp.after.max.ms)"
BROKER_DEFAULTS = (
    "(log.retention.ms|log.roll.ms|log.segment.bytes|message.max.bytes|log.message.timestamp.after.max.ms)"
)
BROKER = "DescribeConfigs: a broker: Results[1].Configs"
BROKER_LIMITS = "(default.replication.factor|max.connections|group.*.size|group.(initial|min).*.ms)"

IN_ANY_REQUEST = [
    *row(
        "Supported requests and versions",
        ("ApiVersions: a client: ApiKeys[(34|38|39|40|41|64|76|77|78|79|8*|90|91|92)]", ANY, ABSENT),
        "ApiVersions: a client: ApiKeys[(2|8|9|10|15|24|27|35|66)].MaxVersion",
    ),
    *row("Error messages", ("*: *: *ErrorMessage", None, GIVEN)),
    *row(
        "Irregular requests",
        ("ApiVersions: an invalid name: ErrorCode", 42, 0),
        ("CreateTopics: a name that collides, second: *ErrorCode", 17, 0),
        ("CreateTopics: a null value: *ErrorCode", 40, 0),
        (f"{ALTER}: a trial with (a null value|a setting twice): *ErrorCode", 42, 0),
        ("DeleteTopics: name and id: *ErrorCode", 42, 0),
        "DeleteTopics: twice: Responses[twice*",
        "DescribeTopicPartitions: (a cursor in another topic|a negative cursor): Topics*",
        ("EndTxn: a commit of nothing: ErrorCode", 48, 0),
        ("InitProducerId: an id without an epoch: ErrorCode", 42, 0),
        "ListOffsets: twice: Topics[times].Partitions[0*",
        ("ListOffsets: (newest|earliest local|latest tiered): *ErrorCode", 35, 0),
        ("OffsetDelete: some: *ErrorCode", 3, 0),
        ("Produce: two batches: *ErrorCode", 87, 0),
    ),
    *row(
        "Error code for a malformed request",
        ("(DescribeAcls|DeleteAcls): an unknown operation: ", CLOSED, ANY),
        ("(CreateAcls|IncrementalAlterConfigs): (any|an unknown) operation: *ErrorCode", -1, 42),
        ("(DeleteTopics|Produce): (unknown|an invalid name): Responses[a b]*ErrorCode", 3, 17),
        ("DescribeTransactions: empty: TransactionStates[].ErrorCode", 42, 105),
        ("Produce: (an unknown compression|a transaction without an id): *ErrorCode", ANY, 87),
        ("SaslAuthenticate: after signing in: ErrorCode", 34, 58),
    ),
    *row(
        "Other fields of an error response",
        ("Fetch: (beyond the end|negative|deleted): *(HighWatermark|LastStableOffset|LogStartOffset)", -1, ANY),
        ("Fetch: unknown partitions: *AbortedTransactions", {}, None),
        ("Produce: (a wrong checksum|a batch that is cut off|no batch|too large): *LogStartOffset", -1, 0),
    ),
]

RECORDS = [
    *row(
        "`read_committed` fetch",
        "Fetch: an aborted transaction: *.(AbortedTransactions|Records)[*",
    ),
    *row("`DeleteRecords` with `cleanup.policy=compact`", ("DeleteRecords: compacted: *ErrorCode", 44, 0)),
    *row("`LogAppendTime` in the response to a duplicate batch", ("Produce: *repeated: *LogAppendTimeMs", GIVEN, -1)),
    *row(
        "`OffsetForLeaderEpoch`",
        ("OffsetForLeaderEpoch: a later epoch: *(EndOffset|LeaderEpoch)", -1, ANY),
        ("Fetch: after records of a later leader: *ErrorCode", 1, 0),
    ),
]

TOPICS = [
    *row("New cluster", ("*: (all|an empty list|the default|topics): *(Topics|Resources)[log]", ABSENT, ANY)),
    *row("Automatically created topic", ("Metadata: created by its use: *ErrorCode", 3, 0)),
    *row("Topic id from a validate-only `CreateTopics`", ("CreateTopics: a trial: *TopicId", GIVEN, bytes(16))),
    *row("Replication factor above the number of nodes", ("CreateTopics: more replicas *: *ErrorCode", 38, 0)),
    *row(
        "Topic defaults",
        f"{SHOW}: *: *Configs[{DEFAULTS}].(Value|Synonyms[0].Value)",
        f"{BROKER}[{BROKER_DEFAULTS}].(Value|Synonyms[0].Value)",
    ),
    *row("Validation of topic settings", (f"{ALTER}: a trial out of range: *ErrorCode", 40, 0)),
    *row(
        "List of topic settings",
        (f"{SHOW}: *: *Configs[(durability|log.durability|max.decompressed.message.bytes)]", ABSENT, ANY),
    ),
    *row("Documentation of settings", ("DescribeConfigs: documentation: *Documentation", GIVEN, None)),
    *row(
        "Source of a default value",
        (f"{SHOW}: *: *Configs[min.insync.replicas].ConfigSource", 3, 5),
        "DescribeConfigs: *: *Configs[(min.insync.replicas|retention.ms|segment.ms)].Synonyms*",
        (f"{BROKER}[*].(ConfigSource|Synonyms[0].Source)", 4, 5),
        f"{BROKER}[*].Synonyms[1]",
        (f"{BROKER}[(log.retention.ms|log.roll.ms|advertised.listeners)].Synonyms[0]", ABSENT, ANY),
    ),
    *row(
        "Broker settings in `DescribeConfigs`",
        (f"{BROKER}[*]", ANY, ABSENT),
        f"{BROKER}[({BROKER_LIMITS}|*listeners|log.dirs)].(Value|Synonyms[0].Value)",
        "DescribeConfigs: all brokers: Results[].Configs*",
    ),
    *row("Settings of loggers and client metrics", "ListConfigResources: (the default|others): ConfigResources[1*"),
]

GROUPS = [
    *row(
        "Empty group id",
        ("(DescribeGroups|DeleteGroups): *: *[].ErrorCode", ANY, 24),
        ("(OffsetCommit|OffsetFetch|ConsumerGroupHeartbeat): an empty name: *ErrorCode", ANY, 24),
    ),
    *row(
        "Member of a group that does not exist",
        ("(OffsetCommit|ConsumerGroupHeartbeat): *an unknown group: *ErrorCode", ANY, 25),
    ),
    *row(
        "`DescribeGroups` during a rebalance", "DescribeGroups: before the assignment: *(MemberMetadata|ProtocolData)"
    ),
    *row("Member epoch", "ConsumerGroup(Heartbeat|Describe): *: *(Member|Group|Assignment)Epoch"),
    *row(
        "Group protocol for Kafka Streams",
        f"{BROKER}[group.coordinator.rebalance.protocols].(Value|Synonyms[0].Value)",
    ),
]

SHARES = [
    *row("Assignment and epoch of a member", "ShareGroup(Heartbeat|Describe): *: *(Member|Group|Assignment)Epoch"),
    *row("`ShareFetch`", "ShareFetch: a limit of records: *Records[(1|2)]*"),
    *row("Error code for a malformed request", ("ShareFetch: an unknown topic: ErrorCode", -1, 0)),
    *row(
        "Group settings",
        ("DescribeConfigs: a group: *Configs[(consumer|streams|share.assignment).*]", ANY, ABSENT),
        ("IncrementalAlterConfigs: a group, a short lock: *ErrorCode", 40, 0),
        ("IncrementalAlterConfigs: a group, a setting without effect: *ErrorCode", 0, 40),
    ),
]

TRANSACTIONS = [
    *row(
        "`transaction.timeout.ms`",
        ("InitProducerId: an hour: ErrorCode", 50, 0),
        f"{BROKER}[transaction.max.timeout.ms].(Value|Synonyms[0].Value)",
    ),
    *row(
        "`DescribeTransactions`",
        ("DescribeTransactions: open: *Topics[__consumer_offsets]", ANY, ABSENT),
        ("DescribeTransactions: committed: *TransactionStartTimeMs", GIVEN, -1),
    ),
    *row(
        "`WriteTxnMarkers`",
        ("WriteTxnMarkers: an abort: *ErrorCode", 3, 55),
        ("WriteTxnMarkers: a commit: *ErrorCode", 0, 42),
    ),
]

OPERATORS = [
    *row("ACLs", ("CreateAcls: a host: *ErrorCode", 0, 42)),
    *row("Quotas", ("AlterClientQuotas: a share of time: *ErrorCode", 0, 44)),
    *row(
        "SASL mechanisms",
        "SaslHandshake: *: Mechanisms",
        f"{BROKER}[sasl.enabled.mechanisms].(Value|Synonyms[0].Value)",
    ),
    *row(
        "Updating features, altering broker settings",
        ("UpdateFeatures: as it is: ErrorCode", 0, 95),
        (f"{ALTER}: a trial with a broker: *ErrorCode", 0, 42),
        (f"{BROKER}[*].ReadOnly", False, True),
    ),
    *row(
        "Features",
        ("ApiVersions: a client: *Features[(eligible.leader.replicas|kraft|streams).version]", ANY, ABSENT),
        ("ApiVersions: a client: *Features[metadata.version].*", ANY, 22),
        ("ApiVersions: a client: SupportedFeatures[*].MinVersion", 0, ANY),
    ),
    *row(
        "`DescribeQuorum`",
        "DescribeQuorum: the controller: *(Listeners[*]|HighWatermark|LogEndOffset)",
        ("DescribeQuorum: (another topic|nothing): ErrorCode", 0, 3),
    ),
    *row("`ElectLeaders` for all partitions", ("ElectLeaders: all: ReplicaElectionResults[*]", ANY, ABSENT)),
]

PERMITTED = IN_ANY_REQUEST + RECORDS + TOPICS + GROUPS + SHARES + TRANSACTIONS + OPERATORS
