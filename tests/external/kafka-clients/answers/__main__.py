"""usage: python -m answers DURAMEN INSTALLED     INSTALLED is where Apache Kafka's jars are kept

Runs each scenario against both brokers, in the lowest and in the highest versions that duramen offers. Fails for a
difference that permitted.py lacks, for an entry there that names no row of the manual or is no longer needed, and for
an offered request whose lowest or highest version has no case.
"""

import re
import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from answers import cluster, groups, records, security, shares, topics, transactions, wire
from answers.client import PATIENCE_S, Broker, Client
from answers.compare import Difference, differences
from answers.permitted import PERMITTED
from apps.broker import start_broker
from apps.java import Java
from nodes import Cluster, free_port, wait

DOCS = Path(__file__).parents[4] / "docs"
PAGES = (DOCS / "reference/kafka-differences.md", DOCS / "dev/wire-differences.md")
MODULES = (records, topics, groups, transactions, security, cluster, shares)
SCENARIOS = [one for module in MODULES for one in module.SCENARIOS]
SCRAM = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;"
# Rules and users, as many internal partitions as duramen has, no waits for groups, and no retention during the test.
KAFKA_SETTINGS = f"""
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:ANONYMOUS
    sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
    listener.name.sasl_plaintext.scram-sha-256.{SCRAM}
    listener.name.sasl_plaintext.scram-sha-512.{SCRAM}
    offsets.topic.num.partitions=8
    transaction.state.log.num.partitions=8
    group.initial.rebalance.delay.ms=0
    group.consumer.assignment.interval.ms=0
    group.consumer.assignor.offload.enable=false
    group.share.assignment.interval.ms=0
    group.share.assignor.offload.enable=false
    log.initial.task.delay.ms=86400000
"""


def listens(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def offered(duramen: Broker) -> dict[str, tuple[int, int]]:
    requests = (one for one in duramen.definitions.values() if one["type"] == "request")
    names = {one["apiKey"]: one["name"].removesuffix("Request") for one in requests}
    client = Client(duramen, "", False)
    listed = client.send("ApiVersions", 0, {})["ApiKeys"]
    client.close()
    return {names[one["ApiKey"]]: (one["MinVersion"], one["MaxVersion"]) for one in listed}


def run(kafka: Broker, duramen: Broker) -> tuple[list[tuple[str, int, str]], list[Difference]]:
    """The cases that were compared, and all differences."""
    cases, found = list[tuple[str, int, str]](), list[Difference]()
    for number, scenario in enumerate(SCENARIOS):
        for is_highest in (False, True):
            clients = [Client(broker, f"s{number:02}{is_highest:d}-", is_highest) for broker in (kafka, duramen)]
            for client in clients:
                scenario(client)
                client.close()
            cases += clients[0].answers
            found += differences(*clients)
    return cases, found


def faults(duramen: Broker, cases: list[tuple[str, int, str]], found: list[Difference]) -> Iterator[str]:
    rows = re.findall(r"(?m)^\| (.+?) \|", "".join(page.read_text() for page in PAGES))
    asked = {(request, version) for request, version, _ in cases}
    for request, versions in duramen.versions.items():
        yield from (f"no case: {request} {version}" for version in set(versions) if (request, version) not in asked)
    yield from (f"a new difference: {one}" for one in found if not any(it.covers(one) for it in PERMITTED))
    for permitted in PERMITTED:
        if permitted.row not in rows:
            yield f"the manual has no row for {permitted}"
        if not any(permitted.covers(one) for one in found):
            yield f"no longer a difference: {permitted}"


def main(program: str, installed: str) -> None:
    directory = Path(tempfile.mkdtemp(prefix="kafka-answers-"))
    print(f"kafka-answers: the logs are in {directory} until it passes", flush=True)
    with Java("kafka", Path(installed), directory) as java, Cluster(program, directory, 1) as nodes:
        definitions = wire.definitions(next(Path(installed).glob("kafka/kafka-clients-*.jar")))
        duramen = Broker(nodes.addresses("kafka"), nodes.addresses("kafka"), definitions, {})
        duramen.versions = offered(duramen)
        with_sasl = f"127.0.0.1:{free_port()}"
        kafka = Broker(start_broker(java, KAFKA_SETTINGS, with_sasl), with_sasl, definitions, duramen.versions)
        wait("Apache Kafka's start", 3 * PATIENCE_S, lambda: listens(kafka.address))
        cases, found = run(kafka, duramen)
    if wrong := list(faults(duramen, cases, found)):
        advice = "fix each difference, or add it to docs/reference/kafka-differences.md and to answers/permitted.py"
        sys.exit("\n".join([*wrong, f"kafka-answers: {len(wrong)} faults; {advice}"]))
    shutil.rmtree(directory)
    print(f"kafka-answers: {len(cases)} answers to {len(duramen.versions)} requests differ only as the manual says")


main(*sys.argv[1:])
