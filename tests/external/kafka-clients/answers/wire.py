"""Kafka's messages in any version, written and read by the definitions in its own jar."""

import json
import re
import struct
import zipfile
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import Any

Message = dict[str, Any]
Field = dict[str, Any]

NUMBERS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d"}
NO_ID = bytes(16)


@dataclass
class Partitions:
    """Stands for a topic with partitions in any request, whatever their fields are called there."""

    topic: str
    topic_id: bytes
    indexes: tuple[int, ...]
    # The other fields of each partition.
    fields: Message

    def as_struct(self, fields: list[Field]) -> Message:
        name, parts = fields[0], next(field for field in fields if field["type"].startswith("[]"))
        index = parts.get("fields", [{}])[0].get("name")
        listed = [{index: one, **self.fields} if index else one for one in self.indexes]
        ids = {field["name"]: self.topic_id for field in fields if field["type"] == "uuid"}
        return {name["name"]: self.topic, parts["name"]: listed, **ids}


def within(versions: str, version: int) -> bool:
    """Whether a version is in `3`, `3-5`, `3+` or `none`."""
    first, _, last = versions.replace("+", "-32767").partition("-")
    return versions != "none" and int(first) <= version <= int(last or first)


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def read_varint(source: BytesIO) -> int:
    byte = source.read(1)[0]
    return byte if byte < 0x80 else byte & 0x7F | read_varint(source) << 7


def definitions(jar: Path) -> dict[str, Message]:
    """All requests and responses by their names. Each field of a struct's type has its `fields`."""

    def link(fields: list[Field], common: dict[str, list[Field]]) -> None:
        for field in fields:
            if shared := common.get(field["type"].removeprefix("[]")):
                field["fields"] = shared
            link(field.get("fields", []), common)

    with zipfile.ZipFile(jar) as files:
        names = [name for name in files.namelist() if re.fullmatch(r"common/message/\w+(Request|Response).json", name)]
        found = [json.loads(re.sub(r"(?m)^\s*//.*$", "", files.read(name).decode())) for name in names]
    for one in found:
        link(one.get("fields", []), {common["name"]: common["fields"] for common in one.get("commonStructs", [])})
    return {one["name"]: one for one in found}


class Codec:
    """One version of one message. A field that the version lacks is left out; one that is not given has its default."""

    def __init__(self, definition: Message, version: int) -> None:
        self.fields, self.version = definition["fields"], version
        self.is_flexible = within(definition["flexibleVersions"], version)

    def encode(self, message: Message | Partitions, fields: list[Field] | None = None) -> bytes:
        fields = fields or self.fields
        if isinstance(message, Partitions):
            message = message.as_struct(fields)
        unknown = set(message) - {field["name"] for field in fields if "tag" not in field}
        assert not unknown, f"there is no field {unknown}"
        sent = [field for field in fields if within(field["versions"], self.version) and "tag" not in field]
        values = [self.write(one, one["type"], message.get(one["name"], self.default(one))) for one in sent]
        return b"".join(values) + bytes(self.is_flexible)

    def decode(self, source: BytesIO, fields: list[Field] | None = None) -> Message:
        there = [field for field in fields or self.fields if within(field["versions"], self.version)]
        message = {f["name"]: self.default(f) if "tag" in f else self.read(f, f["type"], source) for f in there}
        tagged = {int(field["tag"]): field for field in there if "tag" in field}
        for _ in range(read_varint(source) if self.is_flexible else 0):
            field, _ = tagged[read_varint(source)], read_varint(source)
            message[field["name"]] = self.read(field, field["type"], source)
        return message

    def default(self, field: Field) -> Any:
        kind, given = field["type"], str(field.get("default", ""))
        if given == "null":
            return None
        if kind in NUMBERS:
            return given.lower() == "true" if kind == "bool" else int(given or "0", 0)
        if "fields" in field and not kind.startswith("[]"):
            return {one["name"]: self.default(one) for one in field["fields"]}
        return {"string": given, "uuid": NO_ID, "bytes": b"", "records": b""}.get(kind, [])

    def write(self, field: Field, kind: str, value: Any) -> bytes:
        if kind in NUMBERS:
            return struct.pack(">" + NUMBERS[kind], value)
        if kind == "uuid":
            return bytes(value)
        if kind[0].isupper():
            mark = b"\x01" if self.is_nullable_struct(field) else b""
            return b"\xff" if value is None else mark + self.encode(value, field["fields"])
        value = value.encode() if isinstance(value, str) else value
        count = -1 if value is None else len(value)
        length = varint(count + 1) if self.is_flexible else struct.pack(">h" if kind == "string" else ">i", count)
        if kind.startswith("[]"):
            return length + b"".join(self.write(field, kind[2:], item) for item in value or [])
        return length + (value or b"")

    def read(self, field: Field, kind: str, source: BytesIO) -> Any:
        if kind in NUMBERS:
            return struct.unpack(">" + NUMBERS[kind], source.read(struct.calcsize(NUMBERS[kind])))[0]
        if kind == "uuid":
            return source.read(16)
        if kind[0].isupper():
            is_null = self.is_nullable_struct(field) and source.read(1) == b"\xff"
            return None if is_null else self.decode(source, field["fields"])
        width = "int16" if kind == "string" else "int32"
        count = read_varint(source) - 1 if self.is_flexible else self.read(field, width, source)
        if count < 0:
            assert within(field.get("nullableVersions", "none"), self.version), f"{field['name']} cannot be null"
            return None
        if kind.startswith("[]"):
            return [self.read(field, kind[2:], source) for _ in range(count)]
        return source.read(count).decode() if kind == "string" else source.read(count)

    def is_nullable_struct(self, field: Field) -> bool:
        return not field["type"].startswith("[]") and within(field.get("nullableVersions", "none"), self.version)
