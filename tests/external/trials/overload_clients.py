"""The clients of overload.py. They send prepared requests, so that they leave the processors to the nodes."""

import gzip
import http.client
import json
import random
import socket
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from threading import Event
from typing import Any

from nodes import Cluster

from threads import crc32c, varint

PARTITIONS = 12
PRODUCE, FETCH = (0, 3), (1, 4)
TIMEOUT_SECONDS = 40
RETRY_SECONDS = 0.2
KEYS_AT_ONCE = 100_000
QUEUE = {"namespace": "jobs", "topic": "q"}


def make_batch(count: int, value_bytes: int, is_compressed: bool) -> bytes:
    value = random.randbytes(value_bytes)
    records = (b"\0\0" + varint(offset) + b"\1" + varint(len(value)) + value + b"\0" for offset in range(count))
    body = b"".join(varint(len(record)) + record for record in records)
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", is_compressed, count - 1, now, now, -1, -1, -1, count)
    checked += gzip.compress(body, 1) if is_compressed else body
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def checksum_of(batch: bytes | memoryview) -> bytes:
    return bytes(batch[17:21])


class KafkaClient:
    """A connection for one topic. After any failure it raises OSError, and continues at the next node."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.addresses = cluster.addresses("kafka").split(",")
        random.shuffle(self.addresses)
        self.topic = struct.pack(">ih", 1, len(topic)) + topic.encode()
        self.socket: socket.socket | None = None

    def close(self) -> None:
        if self.socket:
            self.socket.close()
        self.socket = None

    def fail(self, reason: object) -> OSError:
        self.close()
        self.addresses.append(self.addresses.pop(0))
        time.sleep(RETRY_SECONDS)
        return OSError(reason)

    def call(self, api: tuple[int, int], body: bytes, read_after: float = 0) -> memoryview:
        try:
            host, port = self.addresses[0].split(":")
            self.socket = self.socket or socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
            self.socket.sendall(struct.pack(">ihhih", len(body) + 10, *api, 1, -1) + body)
            time.sleep(read_after)
            with self.socket.makefile("rb") as responses:
                length = int.from_bytes(responses.read(4), "big")
                response = responses.read(length)
        except OSError as error:
            raise self.fail(error) from error
        if not response or len(response) < length:
            raise self.fail("the node closed the connection")
        return memoryview(response)[4:]

    def produce(self, partition: int, batch: bytes) -> int:
        """Returns the offset of the batch."""
        request = struct.pack(">hhi", -1, -1, 30_000) + self.topic + struct.pack(">iii", 1, partition, len(batch))
        error, offset = struct.unpack_from(">hq", self.call(PRODUCE, request + batch), len(self.topic) + 8)
        if error:
            raise self.fail(f"Kafka's error {error}")
        return int(offset)

    def fetch(self, offsets: dict[int, int], read_after: float = 0) -> memoryview:
        """Fetches with the default sizes of Kafka's clients. Returns the response from its first partition on."""
        request = struct.pack(">iiiib", -1, 500, 1, 50 << 20, 0) + self.topic + struct.pack(">i", len(offsets))
        request += b"".join(struct.pack(">iqi", partition, offset, 1 << 20) for partition, offset in offsets.items())
        return self.call(FETCH, request, read_after)[len(self.topic) + 8 :]

    def batches(self, partition: int, offset: int) -> Iterator[tuple[range, bytes]]:
        """Yields the offsets and the checksum of each batch that one fetch returns."""
        response = self.fetch({partition: offset})
        (error,) = struct.unpack_from(">h", response, 4)
        if error:
            raise self.fail(f"Kafka's error {error}")
        rest = response[30:]
        while rest:
            base, length, last_delta = struct.unpack_from(">qi11xi", rest)
            yield range(base, base + last_delta + 1), checksum_of(rest)
            rest = rest[12 + length :]


class TopicLoad:
    """Produces to a topic, and keeps the offset and the checksum of each acknowledged batch."""

    def __init__(self, cluster: Cluster, topic: str, batches: list[bytes]) -> None:
        self.cluster, self.topic, self.batches = cluster, topic, batches
        self.acknowledged: list[list[tuple[int, bytes]]] = [[] for _ in range(PARTITIONS)]

    def client(self) -> closing[KafkaClient]:
        return closing(KafkaClient(self.cluster, self.topic))

    def count(self) -> int:
        return sum(map(len, self.acknowledged))

    def try_append(self, client: KafkaClient, partition: int) -> bool:
        batch = random.choice(self.batches)
        try:
            self.acknowledged[partition].append((client.produce(partition, batch), checksum_of(batch)))
        except OSError:
            return False
        return True

    def produce(self, partition: int, stop: Event) -> None:
        with self.client() as client:
            while not stop.is_set():
                self.try_append(client, partition)

    def lag(self, stop: Event) -> None:
        """Keeps fetching the oldest records, and leaves each response with the node for some seconds."""
        with self.client() as client:
            while not stop.is_set():
                with suppress(OSError):
                    client.fetch(dict.fromkeys(range(PARTITIONS), 0), read_after=random.uniform(2, 10))

    def count_reused_offsets(self) -> int:
        """All batches have as many records, so a lost one makes a later one get the same offset."""
        return sum(len(batches) - len(dict(batches)) for batches in self.acknowledged)

    def count_missing(self, partition: int) -> int:
        missing, offset = set(self.acknowledged[partition]), 0
        last_offset, progress_at = max(missing)[0], time.monotonic()
        with self.client() as client:
            while offset <= last_offset and time.monotonic() < progress_at + TIMEOUT_SECONDS:
                with suppress(OSError):
                    for offsets, checksum in client.batches(partition, offset):
                        missing.discard((offsets.start, checksum))
                        offset, progress_at = offsets.stop, time.monotonic()
        return len(missing)


class TableLoad:
    """Adds new keys to a table, in numbered loads."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: list[int] = []
        self.loads = 0

    def command(self, verb: str, *flags: str) -> list[str]:
        return [self.cluster.duramen, verb, "table", *flags, f"--addr={self.cluster.addresses('rpc')}"]

    def try_load(self, lines: str) -> bool:
        produce = self.command("produce", "--key-separator=:", "--partition=key", "--deadline=20s")
        return subprocess.run(produce, input=lines, text=True, capture_output=True, check=False).returncode == 0

    def grow(self, stop: Event) -> None:
        template = "".join(f"@-{number}:@ {number}\n" for number in range(KEYS_AT_ONCE))
        while not stop.wait(RETRY_SECONDS):
            self.loads += 1
            if self.try_load(template.replace("@", str(self.loads))):
                self.acknowledged.append(self.loads)

    def accepts_writes(self) -> bool:
        """Writes enough keys to reach every partition."""
        return self.try_load("".join(f"probe-{number}:0 0\n" for number in range(1000)))

    def count_missing(self) -> int:
        seen = [bytearray(KEYS_AT_ONCE) for _ in range(self.loads + 1)]
        with subprocess.Popen(self.command("consume"), stdout=subprocess.PIPE) as consumer:
            for line in consumer.stdout or ():
                load, number = line.split()
                seen[int(load)][int(number)] = 1
        return sum(seen[load].count(0) for load in self.acknowledged)


class QueueLoad:
    """Enqueues messages, and keeps the ids of those that no worker has finished."""

    def __init__(self, cluster: Cluster) -> None:
        self.addresses = cluster.addresses("http").split(",")
        self.waiting: set[str] = set()
        self.last_error = "none"

    def post(self, verb: str, body: object) -> Any:
        """Returns the response, or an empty one after a failure."""
        with closing(http.client.HTTPConnection(random.choice(self.addresses), timeout=TIMEOUT_SECONDS)) as connection:
            try:
                connection.request("POST", f"/message/{verb}", json.dumps(body))
                response = json.load(connection.getresponse())
            except (OSError, http.client.HTTPException) as error:
                response = {"error": str(error)}
        if "error" not in response:
            return response
        self.last_error = response["error"]
        time.sleep(RETRY_SECONDS)
        return {}

    def try_enqueue(self, count: int) -> bool:
        ids = self.post("enqueue", [QUEUE | {"payload": "job"}] * count).get("msgIds", [])
        self.waiting.update(ids)
        return bool(ids)

    def grow(self, stop: Event) -> None:
        while not stop.is_set():
            self.try_enqueue(5000)

    def drain_some(self) -> bool:
        """Finishes some messages. Returns whether all were delivered, and the queue has no more."""
        response = self.post("dequeue", QUEUE | {"limit": 5000, "timeoutSeconds": 1, "leaseSeconds": 10})
        if messages := response.get("messages"):
            self.waiting.difference_update(one["id"] for one in messages)
            self.post("ack", [{"id": one["id"], "attempt": one["attempt"], "ack": True} for one in messages])
        return messages == [] and not self.waiting
