"""How many threads a node has with many busy partitions, and how its shards share a load. Run by .ci/check threads."""

import gzip
import json
import os
import random
import socket
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cpu_time import thread_seconds
from nodes import Cluster, Node, wait

from commands import ask, run

THREADS_MAX = 48
SHARDS, SHARE_MAX = 4, 0.4
PARTITIONS, RECORDS = 16, 200
TOPIC = "spread"


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def varint(number: int) -> bytes:
    """Kafka's encoding of a number from 0 to 8191."""
    return bytes([number << 1] if number < 64 else [number << 1 & 0x7F | 0x80, number >> 6])


def compressed_batch() -> bytes:
    """A batch in gzip. It is made once, so that the client leaves the processors to the node."""
    records = b""
    for offset in range(RECORDS):
        value = random.randbytes(50).hex().encode()
        record = b"\0\0" + varint(offset) + b"\1" + varint(len(value)) + value + b"\0"
        records += varint(len(record)) + record
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 1, RECORDS - 1, now, now, -1, -1, -1, RECORDS) + gzip.compress(records)
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def produce(connection: socket.socket, partition: int, batch: bytes, end: float) -> int:
    """Sends Produce requests of version 3, one at a time. Returns the acknowledged records."""
    request = struct.pack(">hhihhhiih", 0, 3, 1, -1, -1, -1, 30_000, 1, len(TOPIC)) + TOPIC.encode()
    request += struct.pack(">iii", 1, partition, len(batch)) + batch
    request, records = struct.pack(">i", len(request)) + request, 0
    with connection, connection.makefile("rb") as answers:
        while time.monotonic() < end:
            connection.sendall(request)
            answer = answers.read(int.from_bytes(answers.read(4), "big"))
            (error,) = struct.unpack_from(">h", answer, 18 + len(TOPIC))
            assert error == 0, f"partition {partition} answered with Kafka's error {error}"
            records += RECORDS
    return records


def shard_seconds(node: Node) -> dict[str, float]:
    """The processor time of each shard's thread, as the kernel counts it."""
    threads = thread_seconds(node.process.pid)
    return {name: seconds for name, seconds in threads.items() if name.startswith("duramen-shard")}


def shards_share_the_load(duramen: str, seconds: float, directory: Path) -> bool:
    os.environ["DURAMEN_NODE_SHARDS"] = str(SHARDS)
    with Cluster(duramen, directory, 1) as cluster, ThreadPoolExecutor(PARTITIONS) as pool:
        node, batch = cluster.nodes[0], compressed_batch()
        run(node, "topic", "create", TOPIC, f"--partitions={PARTITIONS}")

        def all_lead() -> bool:
            return [one["role"] for one in ask(node, "describe", TOPIC)["partitions"]] == ["leader"] * PARTITIONS

        wait("a leader for each partition", 60, all_lead)
        host, port = node.addresses["kafka"].split(":")
        connections = [socket.create_connection((host, int(port)), timeout=60) for _ in range(PARTITIONS)]
        before, end = shard_seconds(node), time.monotonic() + seconds
        producers = [pool.submit(produce, one, partition, batch, end) for partition, one in enumerate(connections)]
        records = sum(producer.result() for producer in producers)
        spent = {name: after - before.get(name, 0) for name, after in shard_seconds(node).items()}
    total = sum(spent.values())
    print(f"{records / seconds:.0f} records/s over {PARTITIONS} connections; no shard may take over {SHARE_MAX:.0%}")
    for name, one in sorted(spent.items()):
        print(f"  {name}: {one:.2f} s, {one / total:.0%}")
    return len(spent) == SHARDS and max(spent.values()) <= SHARE_MAX * total


def threads_are_few(duramen: str, seconds: float, directory: Path) -> bool:
    load = ["steady", "--partitions=1000", "--size=1024", f"--seconds={seconds}", f"--dir={directory}"]
    (row,) = json.loads(subprocess.check_output([duramen, "bench", "--json", *load]))
    threads, rate = row["threads"]["median"], row["records_per_second"]["median"]
    print(f"{threads:.0f} threads with 1,000 partitions at {rate:.0f} records/s; at most {THREADS_MAX} are allowed")
    return bool(threads <= THREADS_MAX and rate * seconds >= 1000)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/var/tmp") as home:
        trials = (threads_are_few, shards_share_the_load)
        failed = [trial.__name__ for trial in trials if not trial(sys.argv[1], float(sys.argv[2]), Path(home))]
    if failed:
        sys.exit(f"threads: not true: {', '.join(failed)}")
    print("threads: ok")
