"""Numbers conditional writes, so that a repeated one is stored once and does not conflict with itself."""

import os
import secrets
from dataclasses import replace

from ._cluster import Cluster, Request
from ._messages import Json


class KeyWriter:
    """Reuses its producer ids, because a partition remembers only a limited number. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._partitions: dict[str, int] = {}
        # Idle ids with their next sequence numbers, by process, topic and partition. A fork must not reuse them.
        self._idle: dict[tuple[int, str, int], list[tuple[int, int]]] = {}

    def write(self, topic: str, key: str | bytes, request: Request) -> Json:
        if "If-Match" in request.headers or "If-None-Match" in request.headers:
            return self._write_numbered(topic, key.encode() if isinstance(key, str) else key, request)
        return self._cluster.ask(request)

    def _write_numbered(self, topic: str, key: bytes, request: Request) -> Json:
        partition = (murmur2(key) & 0x7FFFFFFF) % self._partitions.get(topic, 1)
        idle = self._idle.setdefault((os.getpid(), topic, partition), [])
        try:
            producer, sequence = idle.pop()
        except IndexError:
            producer, sequence = secrets.randbits(63), 0
        request = replace(request, key=f"{request.key}?producer_id={producer}&sequence={sequence}", repeatable=True)
        answer = self._cluster.ask(request)
        if "partitions" in answer:
            self._partitions[topic] = answer["partitions"]
        if answer.get("partition") == partition:
            idle.append((producer, (sequence + 1) % 2**31))
        # An unanswered attempt may still arrive, so no other write may get its number.
        elif "error" in answer and not request.unanswered.is_set():
            idle.append((producer, sequence))
        return answer


def murmur2(data: bytes) -> int:
    """The hash by which tables, like Kafka's Java client, assign keys to partitions."""

    def mix(number: int) -> int:
        return number * 0x5BD1E995 % 2**32

    state = 0x9747B28C ^ len(data)
    whole = len(data) - len(data) % 4
    for start in range(0, whole, 4):
        word = mix(int.from_bytes(data[start : start + 4], "little"))
        state = mix(state) ^ mix(word ^ (word >> 24))
    if data[whole:]:
        state = mix(state ^ int.from_bytes(data[whole:], "little"))
    state = mix(state ^ (state >> 13))
    return state ^ (state >> 15)
