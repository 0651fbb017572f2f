"""Backups of three nodes under load while the commands are killed, and then the size, memory and speed of backups.
Run by .ci/check backup-trial."""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count, takewhile
from pathlib import Path
from threading import Event

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from nodes import Cluster, Node, wait

from commands import ask, command, run

ACCOUNTS = 6
KEYS = 50
LINE = b"x" * 999 + b"\n"
MIB = 1 << 20
# Memory may grow by this factor, and by one file, for ten times the records.
GROWTH_MAX = 1.3
FILE_BYTES = 18 * MIB


@dataclass
class Load:
    """Clients that run until `over` is set."""

    cluster: Cluster
    over: Event
    enqueued: int = 0
    transfers: int = 0
    committed_offset: int = 0

    def numbers(self) -> Iterator[int]:
        return takewhile(lambda _: not self.over.is_set(), count(1))

    def transfer(self) -> None:
        producer = Producer({"bootstrap.servers": self.cluster.addresses("kafka"), "transactional.id": "bank"})
        producer.init_transactions(60)
        for number in self.numbers():
            producer.begin_transaction()
            for partition, amount in zip(random.sample(range(ACCOUNTS), 2), (-number, number), strict=True):
                producer.produce("accounts", str(amount), partition=partition)
            producer.flush(60)
            (producer.commit_transaction if number % 5 else producer.abort_transaction)(60)
            self.transfers = number

    def read(self) -> None:
        """Writes a compacted topic, and keeps a group at its end."""
        servers = self.cluster.addresses("kafka")
        producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "linger.ms": 0})
        consumer = Consumer({"bootstrap.servers": servers, "group.id": "readers"})
        for number in self.numbers():
            producer.produce("state", str(number), str(number % KEYS))
            assert producer.flush(60) == 0
            with suppress(KafkaException):
                consumer.commit(offsets=[TopicPartition("state", 0, number)], asynchronous=False)
                self.committed_offset = number
        consumer.close()

    def enqueue(self) -> None:
        for number in self.numbers():
            run(self.cluster.nodes[0], "queue", "enqueue", "jobs/q", str(number))
            self.enqueued = number


def timed(words: list[str], source: Path | None = None) -> tuple[float, int, bytes]:
    """The seconds, the peak of memory and the output of a command that must succeed."""
    began = time.monotonic()
    notes = subprocess.DEVNULL if source else None
    with (
        open(source or os.devnull, "rb") as lines,
        subprocess.Popen(words, stdin=lines, stdout=subprocess.PIPE, stderr=notes) as it,
    ):
        assert it.stdout
        output, (_, status, usage) = it.stdout.read(), os.wait4(it.pid, 0)
        it.returncode = status
    assert status == 0, words
    return time.monotonic() - began, usage.ru_maxrss << 10, output


def kill_and_repeat(words: list[str], seconds: float, check: Callable[[], object]) -> float:
    """Kills a command within this time, checks, and runs it again if it had not ended. Returns how long it takes."""
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as process:
        time.sleep(random.uniform(0, seconds))
        process.kill()
    check()
    return seconds if process.returncode == 0 else timed(words)[0]


def worker(node: Node, done: Path) -> subprocess.Popen[bytes]:
    script = f'echo "$(cat)" >>{done}'
    return subprocess.Popen([*command(node, "queue", "work", "jobs/q", "--lease=1s"), "--", "sh", "-c", script])


def check_restored(duramen: str, directory: Path, done: Path, enqueued: int, committed_offset: int) -> None:
    with Cluster(duramen, directory, 1) as cluster:
        node = cluster.nodes[0]
        amounts = [int(line) for line in run(node, "consume", "accounts").split()]
        assert amounts and sum(amounts) == 0 and all(amount % 5 for amount in amounts), "the sums hold"
        state = [int(line) for line in run(node, "consume", "state").split()]
        assert len({number % KEYS for number in state}) == min(KEYS, max(state)), "each key has a value"
        position = ask(node, "group", "describe", "readers")["partitions"][0]["position"]
        assert committed_offset <= position <= max(state), (committed_offset, position, max(state))
        with worker(node, done) as working:
            try:
                jobs = {str(number) for number in range(1, enqueued + 1)}
                wait("every job is done", 60, lambda: jobs <= set(done.read_text().split()))
            finally:
                working.terminate()


def one_round(load: Load, directory: Path, seconds: list[float]) -> None:
    """Creates, deletes and restores. `seconds` has how long each took the last time."""
    node, duramen, url = load.cluster.nodes[0], load.cluster.duramen, str(directory / "backups")
    run(node, "topic", "compact", "state", "--no-wait")
    verify = partial(timed, [duramen, "backup", "verify", url, "--all"])
    enqueued = load.enqueued
    committed_offset = load.committed_offset
    seconds[0] = kill_and_repeat(command(node, "backup", "create", url), seconds[0], verify)
    done = shutil.copy(directory / "done", directory / "done-at-the-backup")
    seconds[1] = kill_and_repeat([duramen, "backup", "delete", url, "--keep=2"], seconds[1], verify)
    restore = [duramen, "restore", url, "--reuse-offsets", f"--data-dir={directory / 'new/n1'}"]
    (directory / "new").mkdir()

    def forget_if_finished() -> None:
        """A restore that was killed after it wrote `VERSION` has made a node, which the next one would not touch."""
        if (directory / "new/n1/VERSION").exists():
            shutil.rmtree(directory / "new/n1")

    seconds[2] = kill_and_repeat(restore, seconds[2], forget_if_finished)
    if not (directory / "new/n1").exists():
        timed(restore)
    check_restored(duramen, directory / "new", Path(done), enqueued, committed_offset)
    shutil.rmtree(directory / "new")


def under_load(duramen: str, directory: Path, kills: int) -> None:
    with Cluster(duramen, directory, 3) as cluster, ThreadPoolExecutor() as threads:
        node, load = cluster.nodes[0], Load(cluster, Event())
        run(node, "topic", "create", "accounts", f"--partitions={ACCOUNTS}")
        run(node, "topic", "create", "state", "--set=cleanup=compact")
        run(node, "queue", "namespace", "create", "jobs")
        (directory / "done").touch()
        working = worker(node, directory / "done")
        clients = [threads.submit(client) for client in (load.transfer, load.read, load.enqueue)]
        try:
            wait("the load runs", 60, lambda: load.transfers > 10 and load.enqueued > 3)
            wait("the group has committed an offset", 60, lambda: load.committed_offset > 0)
            seconds = [timed(command(node, "backup", "create", str(directory / "backups")))[0], 0.05, 0.2]
            for _ in range(kills):
                one_round(load, directory, seconds)
        finally:
            load.over.set()
            working.terminate()
            working.wait()
        for client in clients:
            client.result()
        print(f"{kills} rounds of kills beside {load.transfers} transfers and {load.enqueued} jobs: all restored")


def measure(duramen: str, directory: Path, megabytes: int) -> int:
    """Prints the speeds, checks what a second backup adds, and returns the memory of the first."""
    with Cluster(duramen, directory, 1) as cluster:
        node, lines, url = cluster.nodes[0], directory / "lines", directory / "backups"
        produce = command(node, "produce", "log")
        lines.write_bytes(LINE * (megabytes * 10))
        alone = sum(timed(produce, lines)[0] for _ in range(100)) / 100
        seconds, memory, output = timed(command(node, "backup", "create", str(url)))
        first = json.loads(output)["backup"]
        timed(produce, lines)
        added = ask(node, "backup", "create", str(url))["backup"]
        manifest = (url / "backups" / added["name"]).stat().st_size
        assert added["added_bytes"] + manifest <= first["bytes"] / 20, (first, added)
        copying = timed(["sh", "-c", 'cp -r "$0" "$1" && sync -f "$1"', str(url), str(directory / "copy")])[0]
        restoring = timed([duramen, "restore", str(url), f"--data-dir={directory / 'new'}"])[0]
        for name in ("copy", "new", "backups"):
            shutil.rmtree(directory / name)
        with subprocess.Popen(command(node, "backup", "create", str(url)), stdout=subprocess.DEVNULL) as backup:
            beside = [timed(produce, lines)[0]]
            while backup.poll() is None:
                beside.append(timed(produce, lines)[0])
        print(
            f"{megabytes} MB: {memory / MIB:.0f} MiB of memory; the second backup adds "
            f"{(added['added_bytes'] + manifest) / first['bytes']:.1%}; of the speed of cp and sync, backup has "
            f"{copying / seconds:.2f} and restore {copying / restoring:.2f} (aim: 0.5); a producer keeps "
            f"{alone * len(beside) / sum(beside):.2f} of its rate (aim: 0.8)"
        )
        return memory


def main(duramen: str, megabytes: str, kills: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        under_load(duramen, Path(directory), int(kills))
    memory = []
    for size in (int(megabytes) // 10, int(megabytes)):
        with tempfile.TemporaryDirectory() as directory:
            memory.append(measure(duramen, Path(directory), size))
    assert memory[1] <= GROWTH_MAX * memory[0] + FILE_BYTES, memory


if __name__ == "__main__":
    main(*sys.argv[1:])
