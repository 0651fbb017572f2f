"""Record batches, right and wrong."""

import gzip
import struct
from collections.abc import Sequence
from typing import NamedTuple

from answers.wire import Message, varint

# A time in the past, so that the answers of two brokers have the same.
THEN = 1_700_000_000_000
GZIP, TRANSACTIONAL, CONTROL = 0x01, 0x10, 0x20
HEADER = struct.Struct(">qiibIhiqqqhii")


class Record(NamedTuple):
    key: bytes | None = b"key"
    value: bytes = b"value"
    time: int = THEN


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def signed(number: int) -> bytes:
    return varint(number << 1 ^ number >> 63)


def batch(
    records: Sequence[Record] = (Record(),),
    attributes: int = 0,
    producer: tuple[int, int, int] = (-1, -1, -1),
    count: int | None = None,
) -> bytes:
    """`producer` is an id, an epoch and the first sequence number. `count` is stated instead of the true number."""
    body, first, count = b"", records[0].time, count or len(records)
    for index, (key, value, time) in enumerate(records):
        record = b"\0" + signed(time - first) + signed(index) + (signed(-1) if key is None else signed(len(key)) + key)
        record += signed(len(value)) + value + b"\0"
        body += signed(len(record)) + record
    body = gzip.compress(body, mtime=0) if attributes & GZIP else body
    newest = max(record.time for record in records)
    checked = struct.pack(">hiqqqhii", attributes, count - 1, first, newest, *producer, count) + body
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def described(data: bytes) -> list[Message]:
    """The fields of the batches in a fetch's answer."""
    names = "BaseOffset Length LeaderEpoch Magic Crc Attributes LastOffsetDelta BaseTimestamp MaxTimestamp"
    names += " ProducerId ProducerEpoch BaseSequence Count"
    found = []
    while len(data) >= HEADER.size:
        fields: Message = dict(zip(names.split(), HEADER.unpack_from(data), strict=True))
        end = fields["Length"] + 12
        # It covers the producer's id.
        del fields["Crc"]
        # A marker's value, its last part, is the number of its coordinator.
        found.append(fields | {"Body": data[HEADER.size : end - 5 if fields["Attributes"] & CONTROL else end]})
        data = data[end:]
    return found
