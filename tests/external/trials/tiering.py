"""A topic with a tenth of it local is read whole by kcat and by duramen, through a failover and an outage of the store.
A replacement node takes only the local part from the others. Run by .ci/check tiering."""

import os
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import IO, Any

from nodes import Cluster, Node, wait

from commands import ask, run

TOPIC = "events"
LINE_BYTES = 1000
MIB = 1 << 20


def line(number: int) -> bytes:
    return b"%012d" % number + b"." * (LINE_BYTES - 13) + b"\n"


def produce(cluster: Cluster, numbers: range) -> None:
    words = ["kcat", "-P", "-b", cluster.addresses("kafka"), "-t", TOPIC, "-Xenable.idempotence=true"]
    with subprocess.Popen([*words, "-Xbatch.size=100000"], stdin=subprocess.PIPE) as kcat:
        assert kcat.stdin
        kcat.stdin.writelines(map(line, numbers))
    assert kcat.returncode == 0


def replica(node: Node) -> Any:
    """The partition as its leader describes it."""
    partitions = ask(node, "describe", TOPIC)["partitions"]
    return partitions[0] if partitions else None


def metric(node: Node, name: str, label: str = "") -> float:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{node.addresses['http']}/metrics", timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    return sum(float(one.split()[-1]) for one in lines if one.startswith(name + "{") and label in one)


def on_disk(node: Node) -> float:
    """The size of the node's own replica."""
    return metric(node, "duramen_log_size_bytes", f'topic="{TOPIC}"')


def has_started(node: Node) -> bool:
    """Until then, its HTTP port answers 503."""
    try:
        on_disk(node)
    except urllib.error.HTTPError:
        return False
    return True


class Readers:
    """kcat, which fails where it would be reset, and duramen. Full pipes keep them from reading far ahead."""

    def __init__(self, cluster: Cluster, records: int) -> None:
        kcat = ["kcat", "-C", "-b", cluster.addresses("kafka"), "-t", TOPIC, "-p0", "-obeginning", "-q", "-E"]
        kcat += [f"-c{records}", "-Xauto.offset.reset=error", "-Xqueued.max.messages.kbytes=1024"]
        own = [cluster.duramen, "consume", TOPIC, f"--addr={cluster.addresses('rpc')}", "--follow", f"-n{records}"]
        self.processes = [subprocess.Popen(words, stdout=subprocess.PIPE) for words in (kcat, own)]
        self.outputs: list[IO[bytes]] = [process.stdout for process in self.processes if process.stdout]
        self.next = 0

    def read_to(self, end: int) -> None:
        for number in range(self.next, end):
            for process, output in zip(self.processes, self.outputs, strict=True):
                found = output.readline()
                assert found == line(number), (process.args, number, found[:12])
        self.next = end

    def end(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()


def outage(cluster: Cluster, readers: Readers, records: int, seconds: float) -> None:
    """The readers go on as far as they can while the store is stopped, and continue after it."""
    store = int(os.environ["SEAWEED_PID"])
    os.kill(store, signal.SIGSTOP)
    with subprocess.Popen(["sh", "-c", f"sleep {seconds}; kill -CONT {store}"]):
        begun, before = time.monotonic(), [replica(node)["tiering"]["local_start"] for node in cluster.nodes]
        produce(cluster, range(records, records + records // 10))
        recent = run(cluster.nodes[0], "consume", TOPIC, f"-o{records}", "-n1")
        assert recent.encode() == line(records)
        time.sleep(max(0, seconds / 2 - (time.monotonic() - begun)))
        after = [replica(node)["tiering"]["local_start"] for node in cluster.nodes]
        assert time.monotonic() - begun < seconds, "the outage ended before the checks"
        assert after == before, "local records were removed"
        readers.read_to(records * 3 // 4)


def replace(cluster: Cluster, directory: Path, lost: Node, local_bytes: int) -> None:
    new = Node(cluster.duramen, directory, 4, cluster.nodes[0])
    others, cluster.nodes = cluster.nodes, [*cluster.nodes, new]
    wait("the new node", 60, lambda: any(one["name"] == new.name for one in cluster.status().get("nodes", [])))
    run(others[0], "node", "remove", lost.name, "--yes")
    wait("its start", 60, lambda: has_started(new))
    wait("the new replica", 300, lambda: on_disk(new) >= 0.99 * min(map(on_disk, others)))
    number = next(one["id"] for one in cluster.status()["nodes"] if one["name"] == new.name)
    sent = sum(metric(node, "duramen_peer_sent_bytes_total", f'node="n{number}"') for node in others)
    print(f"  the replacement received {sent / MIB:.1f} MiB; the local limit is {local_bytes / MIB:.1f} MiB")
    assert 0 < sent <= local_bytes * 1.05 + MIB / 4
    wait("its listing", 60, lambda: metric(new, "duramen_tiering_stored_bytes") > 0)


def trial(cluster: Cluster, directory: Path, megabytes: int, seconds: float) -> None:
    records, local_bytes = megabytes * MIB // LINE_BYTES, megabytes * MIB // 10
    settings = [f"local_retention_bytes={local_bytes}B", f"segment_bytes_max={local_bytes // 4}B"]
    run(cluster.nodes[0], "topic", "create", TOPIC, *(f"--set={setting}" for setting in settings))
    cluster.until_healthy()
    produce(cluster, range(records))

    def until_released() -> None:
        wait("the release", 600, lambda: all(on_disk(node) <= local_bytes for node in cluster.nodes))

    until_released()
    readers = Readers(cluster, records + records // 10)
    try:
        readers.read_to(records // 10)
        lost = cluster.leader(TOPIC)
        lost.kill()
        cluster.nodes.remove(lost)
        readers.read_to(records // 4)
        outage(cluster, readers, records, seconds)
        readers.read_to(records + records // 10)
    finally:
        readers.end()
    print(f"  kcat and duramen read {readers.next} records through a failover and an outage of {seconds:.0f} s")
    until_released()
    replace(cluster, directory, lost, local_bytes)


def main(duramen: str, megabytes: int, seconds: float) -> None:
    os.environ["DURAMEN_STORE_URL"] = "s3://duramen/tiering"
    with tempfile.TemporaryDirectory() as home, Cluster(duramen, Path(home), 3) as cluster:
        trial(cluster, Path(home), megabytes, seconds)
    print("tiering: ok")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))
