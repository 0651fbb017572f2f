"""Finds the fields in which two answers differ."""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from answers import batches
from answers.client import UNKNOWN_ID, Client
from answers.wire import NO_ID, Message

ABSENT, GIVEN = "(absent)", "(given)"
# Each broker chooses its own ids, addresses and times, and has its own disk. Only whether they are given is compared.
IDS = "ClusterId ProducerId MemberId Leader SessionId LeaderEpoch CoordinatorEpoch FinalizedFeaturesEpoch AuthBytes"
ADDRESSES = "Host Port LogDir PartitionSize TotalBytes UsableBytes"
TIMES = "LogAppendTimeMs TransactionStartTimeMs LastFetchTimestamp LastCaughtUpTimestamp"
CHOSEN = set(f"{IDS} {ADDRESSES} {TIMES}".split())
# Times that are compared if a record's producer gave them.
RECORD_TIMES = {"BaseTimestamp", "MaxTimestamp", "LastTimestamp"}
# What tells the items of a list apart, whose order means nothing. Other lists are compared in their order.
KEYS = "Name Topic TopicName ResourceName GroupId TransactionalId User Feature ApiKey TopicId"
KEYS += " PartitionIndex Partition PartitionId Index BatchIndex"
ORDERED = {"Synonyms"}
# How the names of all scenarios begin.
PREFIX = re.compile(r"s\d+-")


class Difference(NamedTuple):
    request: str
    version: int
    case: str
    field: str
    kafka: Any
    duramen: Any

    def __str__(self) -> str:
        answers = f"Kafka {self.kafka!r:.200}, duramen {self.duramen!r:.200}"
        return f"{self.request} {self.version}, {self.case}: {self.field}: {answers}"


def comparable(client: Client, name: str, value: Any) -> Any:
    """A field's value without what may differ. Lists of structs become dictionaries."""
    if name == "Records" and value:
        value = batches.described(value)
    if isinstance(value, dict):
        return {inner: comparable(client, inner, one) for inner, one in value.items()}
    if isinstance(value, list) and all(isinstance(item, dict) for item in value):
        return keyed(name, [comparable(client, "", item) for item in value])
    if isinstance(value, list):
        return sorted(comparable(client, "", item) for item in value)
    if name.endswith("ErrorMessage") or name == "Documentation":
        # In some answers Kafka calls success so.
        return GIVEN if value not in (None, "", "NONE") else None
    if name == "TopicId" and value not in (NO_ID, UNKNOWN_ID):
        value = next((topic for topic, known in client.topic_ids.items() if known == value), GIVEN)
    is_chosen = name in CHOSEN or (name in RECORD_TIMES and value > batches.THEN + 1_000)
    if is_chosen and value not in (-1, "", b"", None, "*") and (name, value) != ("SessionId", 0):
        return GIVEN
    return value.replace(client.prefix, "") if isinstance(value, str) else value


def keyed(name: str, items: list[Message]) -> Message:
    """The items by their keys, without those of other scenarios."""
    found: Message = {}
    for at, item in enumerate(items):
        keys = [item[key] for key in KEYS.split() if item.get(key) is not None and name not in ORDERED]
        key = str(keys[0] if keys else at)
        while f"[{key}]" in found:
            key += "'"
        if not PREFIX.match(key) and key != "barrier":
            found[f"[{key}]"] = item
    return found


def differing(path: str, kafka: Any, duramen: Any) -> Iterator[tuple[str, Any, Any]]:
    """Where two structs have different error codes, their other fields are not compared."""
    if isinstance(kafka, dict) and isinstance(duramen, dict) and ("Connection" in kafka) == ("Connection" in duramen):
        has_other_code = kafka.get("ErrorCode") != duramen.get("ErrorCode")
        for name in ["ErrorCode"] if has_other_code else kafka | duramen:
            inner = path + name if name.startswith("[") or not path else f"{path}.{name}"
            yield from differing(inner, kafka.get(name, ABSENT), duramen.get(name, ABSENT))
    elif kafka != duramen:
        yield path, kafka, duramen


def differences(kafka: Client, duramen: Client) -> Iterator[Difference]:
    """Those between the answers that two clients got in one scenario."""
    for key in kafka.answers | duramen.answers:
        both = (comparable(client, "", client.answers.get(key, ABSENT)) for client in (kafka, duramen))
        yield from (Difference(*key, *found) for found in differing("", *both))
