"""Messages and jobs, and their form in JSON."""

import base64
import json
import math
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timezone
from typing import Any, TypeVar

Payload = str | bytes | Mapping[str, Any] | list[Any]
"""Text is sent as UTF-8, and a mapping or list as JSON."""

Json = dict[str, Any]
Item = TypeVar("Item")

REQUEST_MESSAGES_MAX = 1_000
# The node's limits.
REQUEST_BYTES_MAX = 4 << 20
ATTEMPTS_MAX = 65_535
SECONDS_MAX = 366 * 24 * 3600


@dataclass(frozen=True)
class Message:
    """A message for `Client.enqueue_many`. `Client.enqueue` explains the options."""

    payload: Payload
    _: KW_ONLY
    metadata: Payload = b""
    priority: int = 0
    delay: float = 0
    ttl: float | None = None
    attempts: int | None = None
    unique_key: str | None = None
    fairness_key: str | None = None
    traceparent: str | None = None


@dataclass(frozen=True)
class Result:
    """A handler may return this record. It is appended to the topic once, if and only if it finishes the message."""

    topic: str
    value: Payload
    _: KW_ONLY
    key: Payload | None = None


@dataclass(frozen=True)
class Dead:
    """Why a message is a dead letter: its deliveries, and the error and time of the last one."""

    attempts: int
    error: str
    time: datetime


@dataclass
class Lease:
    """What a worker knows of a lease. `ends` is a value of `time.monotonic`."""

    ends: float = math.inf
    lost: bool = False


@dataclass(frozen=True, eq=False)
class Job:
    """A delivered message. A handler's test can make one: `Job(b"payload")`."""

    payload: bytes = field(repr=False)
    _: KW_ONLY
    id: str = ""
    attempt: int = 1
    metadata: bytes = field(default=b"", repr=False)
    priority: int = 0
    unique_key: str | None = None
    fairness_key: str | None = None
    traceparent: str | None = None
    dead: Dead | None = None
    _lease: Lease = field(default_factory=Lease, repr=False)

    @property
    def text(self) -> str:
        """The payload, decoded as UTF-8."""
        return self.payload.decode()

    def json(self) -> Any:
        """The payload, parsed as JSON."""
        return json.loads(self.payload)

    @property
    def lease_lost(self) -> bool:
        """Whether another worker may have the message: a node said so, or none extended the lease in time."""
        return self._lease.lost or time.monotonic() >= self._lease.ends


def address(queue: str) -> Json:
    """The fields that name `NAMESPACE/QUEUE` in a request."""
    namespace, _, name = queue.partition("/")
    if not namespace or not name:
        raise ValueError(f"{queue!r} names no queue: write NAMESPACE/QUEUE, such as 'mail/welcome'")
    return {"namespace": namespace, "topic": name}


def check_range(name: str, value: float, least: float, most: float) -> None:
    if not least <= value <= most:
        raise ValueError(f"{name} is {value!r}: expected {least} to {most}")


def to_bytes(payload: Payload) -> bytes:
    if isinstance(payload, str):
        return payload.encode()
    if isinstance(payload, bytes | bytearray | memoryview):
        return bytes(payload)
    if isinstance(payload, Mapping | list):
        value = payload if isinstance(payload, list) else dict(payload)
        return json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    raise TypeError(f"a payload is str, bytes, a mapping or a list, not {type(payload).__name__}")


def to_json(data: bytes) -> Json:
    # Text too: JSON's escapes could make it six times as long, and exceed the node's limit for a body.
    return {"base64": base64.b64encode(data).decode()}


def encode_result(result: Result) -> tuple[Json, int]:
    """A result as a request has it, and the bytes that count against `REQUEST_BYTES_MAX`."""
    value, key = to_bytes(result.value), None if result.key is None else to_bytes(result.key)
    size = len(value) + len(key or b"")
    check_range("the size of a result's key and value", size, 0, REQUEST_BYTES_MAX)
    if not isinstance(result.topic, str):
        raise TypeError(f"a result's topic is a str, not {type(result.topic).__name__}")
    return {"topic": result.topic, "value": to_json(value), "key": None if key is None else to_json(key)}, size


def encode(queue: Json, message: Message) -> tuple[Json, int]:
    """A message as a request has it, and the bytes that count against `REQUEST_BYTES_MAX`."""
    payload, metadata = to_bytes(message.payload), to_bytes(message.metadata)
    size = len(payload) + len(metadata)
    check_range("the size of payload and metadata", size, 0, REQUEST_BYTES_MAX)
    check_range("delay", message.delay, 0, SECONDS_MAX)
    # A node reads 0 and "" as "not set", which is the opposite of what they say.
    if message.ttl is not None:
        check_range("ttl", message.ttl, 0.001, SECONDS_MAX)
    if message.attempts is not None:
        check_range("attempts", message.attempts, 1, ATTEMPTS_MAX)
    if message.unique_key == "":
        raise ValueError("unique_key is empty: give a key, or None")
    fields = {
        "payload": to_json(payload),
        "metadata": to_json(metadata) if metadata else None,
        "priority": message.priority or None,
        "deliverAfterSeconds": message.delay or None,
        "ttlSeconds": message.ttl,
        "attempts": message.attempts,
        "uniqueKey": message.unique_key,
        "fairnessKey": message.fairness_key,
        "traceparent": message.traceparent,
    }
    return queue | {name: value for name, value in fields.items() if value is not None}, size


def batches(messages: Iterable[tuple[Item, int]]) -> Iterator[list[Item]]:
    """Splits messages or verdicts with their sizes into requests, in order."""
    batch: list[Item] = []
    total = 0
    for message, size in messages:
        if len(batch) == REQUEST_MESSAGES_MAX or total + size > REQUEST_BYTES_MAX:
            yield batch
            batch, total = [], 0
        batch.append(message)
        total += size
    if batch:
        yield batch


def decode(delivery: Json, lease: Lease) -> Job:
    def from_json(value: str | Json) -> bytes:
        return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])

    dead = delivery.get("dead")
    if dead is not None:
        dead = Dead(dead["attempts"], dead["error"], datetime.fromtimestamp(dead["timeMs"] / 1000, timezone.utc))
    return Job(
        from_json(delivery["payload"]),
        id=delivery["id"],
        attempt=delivery["attempt"],
        metadata=from_json(delivery["metadata"]),
        priority=delivery["priority"],
        unique_key=delivery.get("uniqueKey"),
        fairness_key=delivery.get("fairnessKey"),
        traceparent=delivery.get("traceparent"),
        dead=dead,
        _lease=lease,
    )
