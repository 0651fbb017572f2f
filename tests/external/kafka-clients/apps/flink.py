"""Flink's exactly-once sink: a new process commits the transactions of a checkpoint by producer id and epoch."""

from apps.java import Java
from apps.steps import PATIENCE_S, TRANSACTION, Topics, ask, coordinator, until
from nodes import Cluster

RECORDS = 3000
SINKS = ("incrementing", "pooling")
STATUS_OF_DEATH = 3


def run(cluster: Cluster, java: Java) -> str:
    topics, checkpoints = Topics(cluster.addresses("kafka")), java.directory / "checkpoints"
    for topic in ("numbers", *SINKS):
        topics.create(topic, 2)
    topics.write("numbers", range(RECORDS))
    java.compile("Copy")
    status = java.start("Copy", topics.brokers, checkpoints).wait(PATIENCE_S)
    assert status == STATUS_OF_DEATH, f"the first run ended with status {status}"

    # The checkpoint's source is past these records: they are lost unless their transaction is resumed.
    pending = [len(topics.read(sink, "read_uncommitted")) - len(topics.read(sink)) for sink in SINKS]
    assert all(pending), f"records in open transactions: {pending}"
    node = coordinator(cluster, TRANSACTION, ask(cluster, "transaction", "list")["transactions"][0]["id"])
    node.kill()
    node.start()
    newest = max(checkpoints.glob("*/chk-*/_metadata"), key=lambda file: int(file.parent.name.removeprefix("chk-")))
    copy = java.start("Copy", topics.brokers, checkpoints, newest.parent)
    until("all records", lambda: all(len(set(topics.numbers(sink))) == RECORDS for sink in SINKS), copy)

    aborted = [len(topics.read(sink, "read_uncommitted")) - RECORDS for sink in SINKS]
    for sink in SINKS:
        copied = topics.numbers(sink)
        assert copied == list(range(RECORDS)), f"{sink} has {len(copied)} records, {len(set(copied))} different ones"
    assert all(aborted), f"the task's failure aborted {aborted} records"
    return (
        f"{RECORDS} records once in both sinks; a new process committed {pending} after a kill of a coordinator, "
        f"and aborted {aborted} after a task failed"
    )
