"""Scenarios with consumer groups of both protocols."""

import struct

from answers.client import Client
from answers.wire import Message


def subscription(topic: str) -> bytes:
    return struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + struct.pack(">i", -1)


def commit(client: Client, case: str, group: str, topic: str, since: int = 0, **fields: object) -> None:
    request = {"GroupId": group, "Topics": [client.at(topic, CommittedOffset=1)]} | fields
    client.case("OffsetCommit", case, since, **request)


def positions(client: Client, case: str, group: str, topics: object, since: int = 0, **fields: object) -> None:
    one = {"GroupId": group, "Topics": topics}
    client.case("OffsetFetch", case, since, Groups=[one], **one, **fields)


def coordinators(client: Client) -> None:
    for case, kind, key in [("a group", 0, "g"), ("an empty name", 0, ""), ("a transaction", 1, "t"), ("9", 9, "x")]:
        client.case("FindCoordinator", case, min(kind, 1), Key=key, KeyType=kind, CoordinatorKeys=[key])
    client.case("Metadata", "internal topics", Topics=[{"Name": "__consumer_offsets"}, {"Name": "__transaction_state"}])


def joining(client: Client, group: str, topic: str) -> Message:
    protocols = [{"Name": "range", "Metadata": subscription(topic)}]
    times = {"SessionTimeoutMs": 120_000, "RebalanceTimeoutMs": 120_000}
    return {"GroupId": group, "ProtocolType": "consumer", "Protocols": protocols, **times}


def classic(client: Client) -> None:
    topic, group, missing = client.topic("read"), client.name("classic"), client.name("missing")
    join = joining(client, group, topic)
    joined = client.case("JoinGroup", "first", **join)
    if joined["ErrorCode"]:
        joined = client.case("JoinGroup", "with its id", MemberId=joined["MemberId"], **join)
    me = {"GroupId": group, "MemberId": joined["MemberId"], "GenerationId": joined["GenerationId"]}
    client.case("DescribeGroups", "before the assignment", Groups=[group])
    strangers: dict[str, Message] = {
        "an unknown member": {"MemberId": "nobody"},
        "an unknown group": {"GroupId": missing, "MemberId": "nobody"},
        "an empty name": {"GroupId": ""},
    }
    wrong_joins: dict[str, Message] = {
        "a short session": {"SessionTimeoutMs": 1},
        "a long session": {"SessionTimeoutMs": 2_000_000_000},
        "another type": {"ProtocolType": "connect"},
        "no protocols": {"Protocols": []},
    }
    for case, wrong in (strangers | wrong_joins).items():
        client.case("JoinGroup", case, **join | wrong)
    shares = [{"MemberId": joined["MemberId"], "Assignment": struct.pack(">hii", 0, 0, -1)}]
    sync: Message = me | {"ProtocolType": "consumer", "ProtocolName": "range", "Assignments": shares}
    client.case("SyncGroup", "the leader", **sync)
    client.case("SyncGroup", "another protocol", 5, **sync | {"ProtocolName": "sticky"})
    client.case("Heartbeat", "a member", **me)
    for case, wrong in (strangers | {"another generation": {"GenerationId": 9}}).items():
        client.case("SyncGroup", case, **sync | wrong)
        client.case("Heartbeat", case, **me | wrong)
    member: Message = {"MemberId": joined["MemberId"], "GenerationIdOrMemberEpoch": joined["GenerationId"]}
    commit(client, "a member", group, topic, **member)
    commit(client, "another generation", group, topic, **member | {"GenerationIdOrMemberEpoch": 9})
    commit(client, "an unknown member", group, topic, MemberId="nobody", GenerationIdOrMemberEpoch=1)
    commit(client, "a member of an unknown group", missing, topic, **member)
    commit(client, "no member", group, topic)
    client.case("DescribeGroups", "stable", Groups=[group, missing, ""])
    client.case("DescribeGroups", "operations", 3, Groups=[group, missing], IncludeAuthorizedOperations=True)
    client.case("ConsumerGroupDescribe", "a classic group", GroupIds=[group])
    client.case("ListGroups", "stable")
    client.case("ListGroups", "by state", 4, StatesFilter=["Empty", "nonsense"])
    client.case("ListGroups", "by type", 5, TypesFilter=["Classic"])
    client.case("DeleteGroups", "with a member", GroupsNames=[group, missing, ""])
    client.case("OffsetDelete", "a topic that is read", GroupId=group, Topics=[client.at(topic)])
    for case, wrong in (strangers | {"a member": {}}).items():
        who = {"GroupId": group, "MemberId": joined["MemberId"]} | wrong
        client.case("LeaveGroup", case, Members=[{"MemberId": who["MemberId"]}], **who)
    client.case("DescribeGroups", "empty", Groups=[group])
    client.case("DeleteGroups", "empty", GroupsNames=[group])


def static_members(client: Client) -> None:
    topic, group = client.topic("read"), client.name("static")
    join = joining(client, group, topic) | {"GroupInstanceId": "one"}
    joined = client.case("JoinGroup", "static", 5, **join)
    me = {"GroupId": group, "MemberId": joined["MemberId"], "GenerationId": 1, "GroupInstanceId": "one"}
    shares = [{"MemberId": joined["MemberId"], "Assignment": struct.pack(">hii", 0, 0, -1)}]
    client.prepare("SyncGroup", ProtocolType="consumer", ProtocolName="range", Assignments=shares, **me)
    client.case("JoinGroup", "static, again", 5, **join)
    client.case("Heartbeat", "replaced", 3, **me)
    client.case("DescribeGroups", "static", 4, Groups=[group])
    leaving = [{"GroupInstanceId": "one"}, {"GroupInstanceId": "two"}]
    client.case("LeaveGroup", "static", 3, GroupId=group, Members=leaving)


def committing(client: Client) -> None:
    topic, group, missing = client.topic("read", 2), client.name("alone"), client.name("missing")
    at = client.right_and_wrong(topic, CommittedOffset=7, CommittedLeaderEpoch=0, CommittedMetadata="note")
    commit(client, "without members", group, topic, Topics=at)
    commit(client, "a long text", group, topic, Topics=[client.at(topic, 1, CommittedMetadata="x" * 5_000)])
    positions(client, "named", group, [client.at(topic, 0, 1, 9), client.at(missing)])
    commit(client, "a null text", group, topic, Topics=[client.at(topic, 1, CommittedMetadata=None)])
    positions(client, "all", group, None, since=2)
    positions(client, "an unknown group", missing, [client.at(topic)])
    client.case("DescribeGroups", "only positions", Groups=[group])
    client.case("ListGroups", "only positions")
    client.case("OffsetDelete", "some", GroupId=group, Topics=client.right_and_wrong(topic))
    client.case("OffsetDelete", "an unknown group", GroupId=missing, Topics=[client.at(topic)])
    client.case("OffsetDelete", "an empty name", GroupId="", Topics=[client.at(topic)])
    positions(client, "after a deletion", group, None, since=2)
    commit(client, "an empty name", "", topic)
    positions(client, "an empty name", "", [client.at(topic)])
    client.ask("DeleteGroups", 2, {"GroupsNames": [""]})


def assigned(client: Client) -> None:
    topic, group, me = client.topic("read", 2), client.name("assigned"), client.name("member")
    names: Message = {"GroupId": group, "MemberId": me}
    join: Message = names | {"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [topic], "TopicPartitions": []}
    wrong_joins: dict[str, Message] = {
        "an empty name": {"GroupId": ""},
        "no subscription": {"SubscribedTopicNames": None},
        "no timeout": {"RebalanceTimeoutMs": -1},
        "an unknown assignor": {"ServerAssignor": "nonsense"},
        "an unknown group": {"GroupId": client.name("missing"), "MemberEpoch": 3},
    }
    for case, wrong in wrong_joins.items():
        client.case("ConsumerGroupHeartbeat", case, **join | wrong)
    client.case("ConsumerGroupHeartbeat", "a wrong pattern", 1, **dict(join, GroupId=me, SubscribedTopicRegex="("))
    epoch = client.case("ConsumerGroupHeartbeat", "joins", RackId="a", **join)["MemberEpoch"]
    owned = [{"TopicId": client.topic_ids[topic], "Partitions": [0, 1]}]
    client.case("ConsumerGroupHeartbeat", "stays", MemberEpoch=epoch, TopicPartitions=owned, **names)
    client.case("ConsumerGroupHeartbeat", "an unknown member", GroupId=group, MemberId="nobody", MemberEpoch=epoch)
    client.case("ConsumerGroupDescribe", "stable", GroupIds=[group, client.name("missing"), ""])
    client.case("ConsumerGroupDescribe", "operations", GroupIds=[group, me + "s"], IncludeAuthorizedOperations=True)
    client.case("DescribeGroups", "of the new protocol", Groups=[group])
    client.case("ListGroups", "of the new protocol")
    commit(client, "with its epoch", group, topic, since=9, MemberId=me, GenerationIdOrMemberEpoch=epoch)
    commit(client, "with another epoch", group, topic, since=9, MemberId=me, GenerationIdOrMemberEpoch=99)
    for case, member in {"with another epoch": me, "an unknown member": "nobody"}.items():
        client.case("OffsetFetch", case, 9, Groups=[{"GroupId": group, "MemberId": member, "MemberEpoch": 99}])
    client.case("ConsumerGroupHeartbeat", "another epoch", MemberEpoch=99, **names)
    client.case("ConsumerGroupHeartbeat", "leaves", MemberEpoch=-1, **names)
    client.case("ConsumerGroupDescribe", "empty", GroupIds=[group])


SCENARIOS = [coordinators, classic, static_members, committing, assigned]
