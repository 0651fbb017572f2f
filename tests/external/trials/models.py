"""examples/models with the real model, while its classifier is killed. Run by .ci/check models."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from nodes import Cluster, Node, wait

from commands import ask, run

EXAMPLE = Path(__file__).parents[3] / "examples/models"
TICKETS, RESULTS, NAME = "tickets", "ticket-results", "ticket-classifier"
KILLS = 3
# The samples are appended this many times for each kill, so that a run lasts several transactions.
ROUNDS = 10
SAMPLES = [line.split("\t") for line in (EXAMPLE / "tickets.tsv").read_text().splitlines() if line[0] != "#"]
# No query shares a word with its ticket.
QUERIES = {
    "double billing of one purchase": "T-01",
    "dishes broken in transit": "T-07",
    "erase our personal information": "T-24",
    "shipment held by border authorities": "T-21",
}
CONTROLS = "\x1b\x07\x9b\u202e\r"
UNUSUAL: list[tuple[bytes | None, bytes | None]] = [
    (b"empty", b""),
    (b"binary", b"my invoice \xff\xfe\x00 is wrong"),
    (b"long", b"The parcel is late. " * 45_000),
    (b"one-word", b"a" * 900_000),
    (b"k" * 900_000, b"The key of this ticket is too long."),
    (b"\xff", b"The key of this ticket is not UTF-8."),
    (None, b"This ticket has no key."),
    (f"controls{CONTROLS}".encode(), f"{CONTROLS}[2J purple giraffe".encode()),
    (b"withdrawn", b"A flamingo is sitting on my router."),
    (b"withdrawn", None),
]


def command(node: Node, *words: str) -> list[str]:
    return [str(EXAMPLE / "run"), *words, f"--kafka={node.addresses['kafka']}"]


def example(node: Node, *words: str) -> str:
    output = subprocess.run(command(node, *words), stdout=subprocess.PIPE, timeout=600, check=True).stdout.decode()
    assert not set(output) & set(CONTROLS), f"a ticket has written to the terminal: {output!r}"
    return output


def append(node: Node, topic: str, records: Sequence[tuple[bytes | None, bytes | None]]) -> None:
    producer = Producer({"bootstrap.servers": node.addresses["kafka"], "enable.idempotence": True})
    errors: list[KafkaError | None] = []
    for key, value in records:
        producer.produce(topic, key=key, value=value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None] * len(records), errors


def consumer(node: Node, settings: dict[str, Any]) -> Consumer:
    return Consumer({"bootstrap.servers": node.addresses["kafka"], "enable.auto.commit": False, **settings})


def read(node: Node, topic: str, isolation: str = "read_committed") -> list[Message]:
    reader = consumer(node, {"group.id": "trial", "isolation.level": isolation, "enable.partition.eof": True})
    reader.assign([TopicPartition(topic, 0, 0)])
    records = []
    while (record := reader.poll(60)) is not None and not record.error():
        records.append(record)
    assert record is not None and (end := record.error()) and end.code() == KafkaError._PARTITION_EOF
    reader.close()
    return records


def kill_in_transaction(node: Node) -> None:
    """Starts the classifier, and kills it after a commit, while its next transaction has results in the log."""
    ends = [consumer(node, {"group.id": "trial", "isolation.level": f"read_{x}"}) for x in ("committed", "uncommitted")]

    def has_open_results() -> bool:
        stable, high = (one.get_watermark_offsets(TopicPartition(RESULTS, 0), 60)[1] for one in ends)
        return stable < high

    with tempfile.NamedTemporaryFile() as output, subprocess.Popen(command(node, "classify"), stdout=output) as process:

        def is_stopped_in_transaction() -> bool:
            assert process.poll() is None, "the classifier has ended by itself"
            # It prints only after a commit.
            if not (os.path.getsize(output.name) and has_open_results()):
                return False
            process.send_signal(signal.SIGSTOP)
            if ask(node, "transaction", "describe", NAME)["state"] == "open" and has_open_results():
                return True
            process.send_signal(signal.SIGCONT)
            return False

        try:
            wait("a transaction with results", 300, is_stopped_in_transaction)
        finally:
            process.kill()
    for one in ends:
        one.close()


def check_exactly_once(node: Node) -> list[dict[str, Any]]:
    tickets, committed = read(node, TICKETS), read(node, RESULTS)
    offsets = {record.offset() for record in committed}
    aborted = {record.offset() or 0 for record in read(node, RESULTS, "read_uncommitted")} - offsets
    transactions = sum(offset - 1 not in aborted for offset in aborted)
    assert transactions == KILLS, f"{transactions} aborted transactions have results"
    (replica,) = ask(node, "topic", "describe", RESULTS)["compaction"]["replicas"]
    assert replica["compaction"]["passes"] == 0, "compaction could have removed duplicates"
    results = [json.loads(value) for record in committed if (value := record.value())]
    expected = [f"{TICKETS}/0@{ticket.offset()}" for ticket in tickets if ticket.value() is not None]
    assert [result["source"] for result in results] == expected and len(committed) == len(tickets)
    print(f"{len(tickets)} tickets, {len(committed)} results; {len(aborted)} more in {KILLS} aborted transactions")
    return results


def check_jobs(node: Node, results: list[dict[str, Any]]) -> None:
    lines = run(node, "queue", "peek", "support/review", "--json", "--limit=10000").splitlines()
    jobs = Counter(json.loads(json.loads(line)["payload"])["id"] for line in lines)
    assert jobs == Counter(result["id"] for result in results if result["doubt"]), jobs
    assert jobs["empty"] == jobs["binary"] == 1, jobs
    print(f"{jobs.total()} jobs, one for each doubtful result")


def check_categories(results: list[dict[str, Any]]) -> None:
    newest = {result["id"]: result for result in results}
    agrees = [newest[key]["category"] == label for key, label, _ in SAMPLES if not newest[key]["doubt"]]
    print(f"of {len(SAMPLES)} samples {len(agrees)} are not doubtful; {sum(agrees)} of those match their label")
    assert len(agrees) > len(SAMPLES) / 2 and sum(agrees) > len(agrees) * 3 / 4


def check_queries(node: Node) -> None:
    for query, ticket in QUERIES.items():
        best = example(node, "similar", query, "--count=1")
        print(f"{query}: {best}", end="")
        assert repr(ticket) in best
    everything = example(node, "similar", "flamingo", "--count=1000")
    assert "giraffe" in everything and "withdrawn" not in everything and everything.count("'T-01'") == 1


def check_restart_of_node(node: Node) -> None:
    """A classifier that has committed before goes on by itself."""
    with tempfile.NamedTemporaryFile() as output, subprocess.Popen(command(node, "classify"), stdout=output) as process:

        def classify(key: bytes) -> None:
            append(node, TICKETS, [(key, b"Please refund my payment.")])
            wait(f"the result of {key!r}", 120, lambda: key in Path(output.name).read_bytes())

        try:
            classify(b"before-restart")
            node.kill()
            node.start()
            classify(b"after-restart")
        finally:
            process.kill()


def trial(node: Node) -> None:
    os.environ["DURAMEN_URL"] = node.addresses["http"]
    assert "'T-01'" in example(node).split("Tickets like")[1]
    for _ in range(KILLS):
        append(node, TICKETS, [(key.encode(), text.encode()) for key, _, text in SAMPLES] * ROUNDS)
        kill_in_transaction(node)
    append(node, TICKETS, UNUSUAL)
    example(node, "classify", "--until-done")
    results = check_exactly_once(node)
    check_jobs(node, results)
    check_categories(results)

    # As after a crash between an enqueue and its commit, for all results at once. Foreign records are skipped.
    member = consumer(node, {"group.id": NAME})
    member.commit(offsets=[TopicPartition(RESULTS, 0, 0)], asynchronous=False)
    member.close()
    append(node, RESULTS, [(b"foreign", b"[1]")])
    assert example(node, "classify", "--until-done") == ""
    check_jobs(node, results)

    assert "withdrawn" not in example(node, "similar", "flamingo", "--count=1000")
    run(node, "topic", "compact", RESULTS)
    keys = Counter(record.key() for record in read(node, RESULTS))
    assert set(keys.values()) == {1}, keys
    print(f"{len(keys)} records after compaction")
    check_queries(node)
    check_restart_of_node(node)


if __name__ == "__main__":
    for variable in [name for name in os.environ if name.startswith("DURAMEN_")]:
        del os.environ[variable]
    with tempfile.TemporaryDirectory() as directory, Cluster(sys.argv[1], Path(directory), 1) as cluster:
        trial(cluster.nodes[0])
    print("models: ok")
