"""Scenarios with share groups."""

from typing import Any

from answers.batches import Record, batch
from answers.client import Client, codes
from answers.wire import Message

GROUP = 32
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
OPENS, CLOSES = 0, -1
# Kafka takes only the base64 of a UUID as a member's id.
FIRST, SECOND = "AAAAAAAAAAAAAAAAAAAAZA", "AAAAAAAAAAAAAAAAAAAAZQ"


def change(group: str, **values: str) -> list[Message]:
    configs = [{"Name": "share." + name.replace("_", "."), "Value": value} for name, value in values.items()]
    return [{"ResourceType": GROUP, "ResourceName": group, "Configs": configs}]


def acks(*batches: tuple[int, int, list[int]]) -> list[Message]:
    return [{"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": kinds} for first, last, kinds in batches]


class Member:
    """It has joined, and has been assigned the topic."""

    def __init__(self, client: Client, group: str, topic: str, name: str) -> None:
        self.client, self.topic, self.session = client, topic, OPENS
        self.ids: Message = {"GroupId": group, "MemberId": name}
        self.epoch = 0

        def is_assigned(answer: Message) -> object:
            self.epoch = answer["MemberEpoch"]
            return answer["Assignment"] and answer["Assignment"]["TopicPartitions"]

        client.prepare("FindCoordinator", CoordinatorKeys=[group])
        client.prepare("ShareGroupHeartbeat", SubscribedTopicNames=[topic], **self.ids)
        client.until("ShareGroupHeartbeat", is_assigned, SubscribedTopicNames=[topic], **self.ids)

    def send(self, request: str, case: str, acked: list[Message], since: int, **fields: Any) -> None:
        topics = [self.client.at(self.topic, AcknowledgementBatches=acked)]
        asked = self.ids | {"ShareSessionEpoch": self.session, "Topics": topics} | fields
        self.session += not self.client.case(request, case, since, **asked)["ErrorCode"]

    def fetch(self, case: str, *acked: tuple[int, int, list[int]], since: int = 0, **fields: Any) -> None:
        limits = {"MaxWaitMs": 10_000, "MinBytes": 1, "MaxRecords": 500, "BatchSize": 500}
        self.send("ShareFetch", case, acks(*acked), since, **limits | fields)

    def ack(self, case: str, *acked: tuple[int, int, list[int]], since: int = 0, **fields: Any) -> None:
        self.send("ShareAcknowledge", case, acks(*acked), since, **fields)

    def leave(self) -> None:
        self.client.prepare("ShareGroupHeartbeat", MemberEpoch=-1, **self.ids)


def starts(client: Client, case: str, group: str, topics: object) -> None:
    client.case("DescribeShareGroupOffsets", case, Groups=[{"GroupId": group, "Topics": topics}])


def until_start(client: Client, group: str, start: int) -> None:
    groups = [{"GroupId": group, "Topics": None}]
    client.until("DescribeShareGroupOffsets", lambda answer: f"'StartOffset': {start}," in str(answer), Groups=groups)


def settings(client: Client) -> None:
    group = client.name("set")
    client.case("IncrementalAlterConfigs", "a group", Resources=change(group, auto_offset_reset="by_duration:PT1H"))
    wrong = {
        "a wrong value": change(group, isolation_level="all"),
        "an unknown setting": change(group, nothing="1"),
        "a low limit": change(group, delivery_count_limit="1"),
        "a short lock": change(group, record_lock_duration_ms="2000"),
        "a setting without effect": change(group, assignment_interval_ms="1000"),
    }
    for case, resources in wrong.items():
        client.case("IncrementalAlterConfigs", f"a group, {case}", Resources=resources, ValidateOnly=True)
    shown = [{"ResourceType": GROUP, "ResourceName": group, "ConfigurationKeys": None}]
    client.case("DescribeConfigs", "a group", Resources=shown)
    client.case("ListConfigResources", "groups with settings", 1, ResourceTypes=[GROUP])


def members(client: Client) -> None:
    topic, group, other = client.topic("shared", 2), client.name("share"), client.name("classic")
    member, join = Member(client, group, topic, FIRST), {"MemberId": SECOND, "SubscribedTopicNames": [topic]}
    client.prepare("OffsetCommit", GroupId=other, Topics=[client.at(topic, CommittedOffset=1)])
    beats: dict[str, Message] = {
        "a member": {"MemberEpoch": member.epoch},
        "a later epoch": {"MemberEpoch": member.epoch + 9},
        "an unknown member": {"MemberId": SECOND, "MemberEpoch": 1},
        "an unknown group": {"GroupId": client.name("missing"), "MemberEpoch": 1},
        "no topics": {"MemberId": SECOND},
        "no id": join | {"MemberId": ""},
        "a consumer group": join | {"GroupId": other},
    }
    for case, fields in beats.items():
        client.case("ShareGroupHeartbeat", case, **member.ids | fields)
    client.case("ShareGroupDescribe", "three names", GroupIds=[group, other, client.name("missing")])
    client.case("ListGroups", "share groups", 5, TypesFilter=["share"])
    client.case("ConsumerGroupDescribe", "a share group", GroupIds=[group])
    client.case("OffsetCommit", "a share group", 9, GroupId=group, Topics=[client.at(topic, CommittedOffset=1)])
    client.case("DeleteGroups", "a share group with a member", GroupsNames=[group])
    client.case("AlterShareGroupOffsets", "a member", GroupId=group, Topics=[client.at(topic, StartOffset=0)])
    client.case("DeleteShareGroupOffsets", "a member", GroupId=group, Topics=[{"TopicName": topic}])
    client.case("ShareGroupHeartbeat", "leaving", MemberEpoch=-1, **member.ids)
    client.case("DeleteGroups", "an empty share group", GroupsNames=[group])


def deliveries(client: Client) -> None:
    topic, group = client.topic("jobs"), client.name("workers")
    client.prepare("IncrementalAlterConfigs", Resources=change(group, auto_offset_reset="earliest"))
    for _ in range(3):
        client.append(topic, batch([Record()] * 4))
    one, two = (Member(client, group, topic, name) for name in (FIRST, SECOND))
    one.ack("opening a session")
    one.fetch("opening with acknowledgements", (0, 0, [ACCEPT]))
    one.fetch("no session", ShareSessionEpoch=3)
    one.fetch("a whole batch", MaxRecords=2)
    one.fetch("a wrong epoch", ShareSessionEpoch=7)
    two.fetch("the second member", MaxRecords=4)
    two.ack("another member's records", (0, 0, [ACCEPT]))
    one.ack("records that were not delivered", (20, 20, [ACCEPT]))
    one.ack("an unknown type", (0, 0, [9]))
    one.ack("too few types", (0, 2, [ACCEPT, ACCEPT]))
    one.ack("overlapping", (0, 2, [ACCEPT]), (1, 3, [ACCEPT]))
    one.ack("a renewal without its flag", (0, 0, [RENEW]), since=2)
    one.ack("a renewal", (0, 0, [RENEW]), since=2, IsRenewAck=True)
    one.fetch("a renewal that fetches", (0, 0, [RENEW]), since=2, IsRenewAck=True)
    one.ack("each type", (0, 3, [ACCEPT, RELEASE, REJECT, GAP]))
    one.ack("a settled record", (2, 2, [ACCEPT]))
    one.ack("before the start", (0, 0, [ACCEPT]))
    two.fetch("a limit of records", (4, 7, [ACCEPT]), since=2, MaxRecords=2, ShareAcquireMode=1)
    two.fetch("the rest", (1, 1, [ACCEPT]))
    two.ack("closing", (9, 11, [ACCEPT]), ShareSessionEpoch=CLOSES)
    two.ack("after closing")
    one.fetch("what the closed session had")
    one.fetch("nothing", MaxWaitMs=0)
    one.fetch("an unknown topic", MaxWaitMs=0, Topics=[client.at(client.name("missing"))])
    one.fetch("closing", (8, 8, [ACCEPT]), ShareSessionEpoch=CLOSES)


def offsets(client: Client) -> None:
    topic, unread, group = client.topic("moved"), client.topic("unread"), client.name("moved")
    client.append(topic, batch([Record()] * 4))
    Member(client, group, topic, FIRST).leave()
    client.case("AlterShareGroupOffsets", "any", GroupId=group, Topics=client.right_and_wrong(topic, StartOffset=1))
    until_start(client, group, 1)
    starts(client, "named topics", group, [client.at(name) for name in (topic, unread, client.name("missing"))])
    starts(client, "all topics", group, None)
    starts(client, "an unknown group", client.name("missing"), None)
    names = [{"TopicName": name} for name in (topic, unread, client.name("missing"))]
    client.case("DeleteShareGroupOffsets", "an unknown group", GroupId=client.name("missing"), Topics=names)
    assert any(codes(client.case("DeleteShareGroupOffsets", "any", GroupId=group, Topics=names)))
    starts(client, "after the deletion", group, None)


SCENARIOS = [settings, members, deliveries, offsets]
