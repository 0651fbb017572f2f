"""Sends the requests of one scenario to one broker, and keeps the answers."""

import socket
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from io import BytesIO
from typing import Any

from answers.wire import Codec, Message, Partitions

PATIENCE_S = 60
CLOSED = {"Connection": "closed"}
UNKNOWN_ID = bytes(range(1, 17))
# Leaders and coordinators that are not ready, and a transaction that is still ending. Clients send these again.
NOT_YET = {5, 6, 14, 15, 16, 51}
# Kafka's controller answers these before its broker knows of the change.
CHANGES = {"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs"}
CHANGES |= {"CreateAcls", "DeleteAcls", "AlterUserScramCredentials"}
TOPIC, BROKER = 2, 4


@dataclass
class Broker:
    address: str
    sasl_address: str
    definitions: dict[str, Message]
    # The lowest and the highest version of each request that duramen offers.
    versions: dict[str, tuple[int, int]]


def codes(value: Any) -> Iterator[int]:
    """All error codes of an answer."""
    if isinstance(value, dict):
        yield from (code for name, code in value.items() if name.endswith("ErrorCode"))
    if isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from codes(inner)


class Client:
    """Its topics, groups and other names begin with `prefix`. It sends the lowest versions, or the highest."""

    def __init__(self, broker: Broker, prefix: str, is_highest: bool) -> None:
        self.broker, self.prefix, self.is_highest = broker, prefix, is_highest
        # By request, version and case.
        self.answers: dict[tuple[str, int, str], Message] = {}
        self.topic_ids: dict[str, bytes] = {}
        self.connection: socket.socket | None = None
        self.barriers = 0

    def case(self, request: str, case: str, since: int = 0, **fields: Any) -> Message:
        """Sends a request whose answer is compared. `since` is the first version that can express it."""
        version = self.version(request, since)
        assert (request, version, case) not in self.answers, f"{request} has two cases {case!r}"
        answer = self.answers[request, version, case] = self.ask(request, version, fields)
        return answer

    def prepare(self, request: str, **fields: Any) -> Message:
        """Sends a request that must succeed."""
        answer = self.ask(request, self.broker.versions[request][1], fields)
        assert answer != CLOSED and not any(codes(answer)), f"{request}: {answer}"
        return answer

    def until(self, request: str, holds: Callable[[Message], object], **fields: Any) -> Message:
        """Repeats a request until its answer shows a state."""
        end = time.monotonic() + PATIENCE_S
        while not holds(answer := self.send(request, self.broker.versions[request][1], fields)):
            assert time.monotonic() < end, f"{request} still answers {answer}"
            time.sleep(0.02)
        return answer

    def version(self, request: str, since: int = 0) -> int:
        assert request in self.broker.versions, f"duramen does not offer {request}"
        lowest, highest = self.broker.versions[request]
        return highest if self.is_highest else max(lowest, since)

    def name(self, name: str) -> str:
        return self.prefix + name

    def topic(self, name: str, partitions: int = 1, settings: dict[str, str] | None = None) -> str:
        """Creates a topic, and waits for its leaders."""
        name, configs = self.name(name), [{"Name": key, "Value": value} for key, value in (settings or {}).items()]
        topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1, "Configs": configs}
        self.topic_ids[name] = self.prepare("CreateTopics", Topics=[topic])["Topics"][0]["TopicId"]
        ends = [self.at(name, *range(partitions), Timestamp=-1)]
        self.until("ListOffsets", lambda answer: not any(codes(answer)), ReplicaId=-1, Topics=ends)
        return name

    def at(self, topic: str, *indexes: int, **fields: Any) -> Partitions:
        """Partitions of a topic, by default its first."""
        return Partitions(topic, self.topic_ids.get(topic, UNKNOWN_ID), indexes or (0,), fields)

    def right_and_wrong(self, topic: str, **fields: Any) -> list[Partitions]:
        """The first partition of a topic, one that it lacks, and one of a topic that does not exist."""
        return [self.at(topic, 0, 9, **fields), self.at(self.name("missing"), **fields)]

    def append(self, topic: str, records: bytes) -> None:
        self.prepare("Produce", Acks=-1, TimeoutMs=30_000, TopicData=[self.at(topic, Records=records)])

    def ask(self, request: str, version: int, fields: Message) -> Message:
        end = time.monotonic() + PATIENCE_S
        while NOT_YET.intersection(codes(answer := self.send(request, version, fields))) and time.monotonic() < end:
            time.sleep(0.05)
        if request in CHANGES:
            self.until_applied()
        return answer

    def until_applied(self) -> None:
        """Changes are applied in order, each in several steps: when two later ones show, all steps are done."""
        topic = "barrier"
        if not self.barriers:
            self.send("CreateTopics", 7, {"Topics": [{"Name": topic, "NumPartitions": 1, "ReplicationFactor": 1}]})
        resource = {"ResourceType": TOPIC, "ResourceName": topic}
        for _ in range(2):
            self.barriers += 1
            value = str(time.time_ns())
            change = resource | {"Configs": [{"Name": "flush.ms", "Value": value}]}
            self.until("IncrementalAlterConfigs", lambda answer: not any(codes(answer)), Resources=[change])
            shown = resource | {"ConfigurationKeys": ["flush.ms"]}
            self.until("DescribeConfigs", lambda answer: value in str(answer), Resources=[shown])  # noqa: B023

    def connect(self, address: str) -> socket.socket:
        self.close()
        host, port = address.split(":")
        self.connection = socket.create_connection((host, int(port)), PATIENCE_S)
        return self.connection

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def send(self, request: str, version: int, fields: Message) -> Message:
        definition = self.broker.definitions[f"{request}Request"]
        codec = Codec(definition, version)
        header = struct.pack(">hhih", definition["apiKey"], version, 7, 4) + b"test" + bytes(codec.is_flexible)
        frame = self.exchange(header + codec.encode(fields))
        if frame is None:
            return CLOSED
        has_tags = codec.is_flexible and request != "ApiVersions"
        source = BytesIO(frame)
        assert source.read(4 + has_tags) == struct.pack(">i", 7) + bytes(has_tags), f"{request}: a wrong header"
        answer = Codec(self.broker.definitions[f"{request}Response"], version).decode(source)
        assert not source.read(), f"{request} {version}: bytes follow the answer"
        return answer

    def exchange(self, frame: bytes) -> bytes | None:
        """Sends a frame, and returns the next one unless the connection is closed."""
        connection = self.connection or self.connect(self.broker.address)
        try:
            connection.sendall(struct.pack(">i", len(frame)) + frame)
            with connection.makefile("rb") as source:
                if length := source.read(4):
                    return source.read(int.from_bytes(length, "big"))
        except ConnectionError:
            pass
        self.close()
        return None
