"""Reads and writes by key: their requests and answers."""

import json
import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._cluster import Request
from ._errors import Conflict
from ._messages import Json


@dataclass(frozen=True)
class Entry:
    """The newest record of a key."""

    value: bytes
    version: str
    """For `if_version`."""
    partition: int
    offset: int
    timestamp_ms: int

    @property
    def text(self) -> str:
        return self.value.decode()

    def json(self) -> Any:
        return json.loads(self.value)


def request(
    method: str, topic: str, key: str | bytes, body: bytes, headers: dict[str, str], limits: tuple[float, float]
) -> Request:
    """An unnumbered write is not repeated: it could replace a later one, or conflict with itself."""
    if not key:
        raise ValueError("the key is empty")
    path = f"/v1/topics/{quote(topic, safe='')}/keys/"
    return Request(path, body, "version", method == "GET", *limits, method=method, headers=headers, key=quote(key, ""))


def condition(if_version: str | None, if_absent: bool = False) -> dict[str, str]:
    if if_version is None:
        return {"If-None-Match": "*"} if if_absent else {}
    if if_absent:
        raise ValueError("give if_version or if_absent, but not both")
    if not re.fullmatch(r"[\w.-]+", if_version, re.ASCII):
        raise ValueError(f"{if_version!r} is not a version: take it from `get` or `put`")
    return {"If-Match": f'"{if_version}"'}


def entry(answer: Json) -> Entry | None:
    if not answer:
        return None
    headers = answer["headers"]
    numbers = (int(headers[f"duramen-{name}"]) for name in ("partition", "offset", "timestamp-ms"))
    # A proxy that compresses makes the tag weak.
    return Entry(answer["value"], headers["etag"].removeprefix("W/").strip('"'), *numbers)


def version(answer: Json) -> str:
    """The new version in the answer to a write; empty if the key is deleted."""
    if "error" in answer:
        conflict = Conflict(answer["error"]["message"])
        conflict.status, conflict.version = 412, answer["version"]
        raise conflict
    return str(answer["version"] or "")
