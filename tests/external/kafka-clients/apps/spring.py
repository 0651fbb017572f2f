"""A listener of Spring for Apache Kafka with a transaction id prefix: what it rolls back is never read."""

from apps.java import Java
from apps.steps import Topics, until
from nodes import Cluster

RECORDS = 100


def run(cluster: Cluster, java: Java) -> str:
    topics = Topics(cluster.addresses("kafka"))
    topics.create("numbers", 2)
    topics.create("relayed", 2)
    topics.write("numbers", range(RECORDS))
    java.compile("Relay")
    relay = java.start("Relay", topics.brokers)
    until("all numbers", lambda: len(set(topics.numbers("relayed"))) == RECORDS, relay)
    assert topics.numbers("relayed") == list(range(RECORDS)), "a number was relayed twice"
    assert not topics.read("numbers", group="relay"), "the positions were not committed with the records"
    aborted = len(topics.read("relayed", "read_uncommitted")) - RECORDS
    assert aborted == RECORDS // 10, f"{aborted} records were rolled back"
    return f"{RECORDS} records once each, {aborted} rolled back"
