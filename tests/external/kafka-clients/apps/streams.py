"""Kafka Streams counts exactly once while nodes are killed, and restores its state from a compacted changelog."""

import subprocess
import threading
from collections import defaultdict
from collections.abc import Callable

from apps.java import Java, Process
from apps.steps import GROUP, TRANSACTION, Topics, ask, compact, coordinator, until
from nodes import Cluster, Node

CHANGELOG = "tally-total-changelog"


class Numbers:
    """Writes numbers without a break for as long as a block runs, so that each kill meets a transaction."""

    def __init__(self, topics: Topics, topic: str = "numbers") -> None:
        self.topics, self.topic, self.written = topics, topic, 0

    def __enter__(self) -> None:
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.write)
        self.thread.start()

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.thread.join()

    def write(self) -> None:
        while not self.is_over.wait(0.1):
            self.topics.write(self.topic, range(self.written, self.written + 10))
            self.written += 10


def counted(topics: Topics) -> int:
    """The sum of the counts. Each digit must have been counted 1, 2, 3, …, with no count missing or repeated."""
    counts = defaultdict(list)
    for record in topics.read("counts"):
        counts[record.key()].append(int(record.value() or b""))
    for digit, seen in counts.items():
        wrong = [(place, count) for place, count in enumerate(seen, 1) if place != count]
        assert not wrong, f"digit {digit!r}: record {wrong[0][0]} has the count {wrong[0][1]}"
    return sum(map(len, counts.values()))


def catch_up(numbers: Numbers, tally: Process, when: str) -> None:
    """Waits until numbers that are written after this moment are counted."""
    written = numbers.written
    until(f"counts {when}", lambda: counted(numbers.topics) > written + 10, tally)


def run(cluster: Cluster, java: Java) -> str:
    topics = Topics(cluster.addresses("kafka"))
    topics.create("numbers", 2)
    topics.create("counts", 2)
    numbers = Numbers(topics)
    victims: dict[str, Callable[[], Node]] = {
        "the transaction's coordinator": lambda: coordinator(
            cluster, TRANSACTION, ask(cluster, "transaction", "list", "--all")["transactions"][0]["id"]
        ),
        "the group's coordinator": lambda: coordinator(cluster, GROUP, "tally"),
        "a leader of the changelog": lambda: cluster.leader(CHANGELOG),
        "a leader of the output": lambda: cluster.leader("counts"),
    }
    java.compile("Tally")
    tally = java.start("Tally", topics.brokers, "first-state")
    with numbers:
        catch_up(numbers, tally, "at the start")
        manifest = java.directory / "cluster.yaml"
        export = [cluster.duramen, "export", f"--addr={cluster.addresses('rpc')}"]
        manifest.write_bytes(subprocess.run(export, stdout=subprocess.PIPE, check=True).stdout)
        assert CHANGELOG in manifest.read_text()
        assert not ask(cluster, "apply", "-f", str(manifest), "--prune")["steps"]
        catch_up(numbers, tally, "after an export was applied")
        for role, find in victims.items():
            node = find()
            node.kill()
            catch_up(numbers, tally, f"without {role}")
            node.start()
            cluster.until_healthy()
        tally.kill()

    until(
        "the end of the last transaction", lambda: not ask(cluster, "transaction", "list")["transactions"], node.process
    )
    removed, kept = compact(cluster, CHANGELOG), len(topics.read(CHANGELOG))
    assert kept == 10, f"the changelog has {kept} records for 10 keys"
    tally = java.start("Tally", topics.brokers, "second-state")
    with numbers:
        catch_up(numbers, tally, "after the restore")
    until("all counts", lambda: counted(topics) >= numbers.written, tally)
    assert counted(topics) == numbers.written, f"{numbers.written} numbers were counted as {counted(topics)}"
    return (
        f"{numbers.written} numbers counted exactly through {len(victims)} kills of nodes and one of Streams; "
        f"restored from {kept} records after {removed} were compacted away"
    )
