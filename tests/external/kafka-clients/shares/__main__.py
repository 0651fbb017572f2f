"""usage: python -m shares DURAMEN TOOLS [TRIAL…]     a TRIAL is a worker's name, `manual` or `speed`

Each worker joins the share group of its name, on the topic of its name. For each record it prints `job VALUE COUNT`,
and does what the value says:

    accept, reject, release   acknowledges so
    once                      releases the first delivery
    renew                     renews the lock for longer than it lasts, prints `job renewed`, and accepts
    die                       ends its process at the first delivery
    slow                      sleeps for longer than the lock lasts at the first delivery

What it prints must be the same on Apache Kafka, and on three nodes of duramen with TLS and passwords.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from confluent_kafka.cimpl import NewTopic

from apps.broker import start_broker
from apps.java import Java
from nodes import Cluster, start_secured, wait
from shares.worker import LOCK_S

HERE = Path(__file__).parent
PATIENCE_S = 180
PASSWORD = "s3cret"
GROUP = {"auto.offset.reset": "earliest", "record.lock.duration.ms": f"{LOCK_S}000", "delivery.count.limit": "3"}
# How often each job is delivered. The slow one outlasts all earlier locks, so a record that is not settled shows.
# A worker dies first: later it could take unsent acknowledgements with it.
JOBS = {"die": 2, "accept": 1, "reject": 1, "once": 2, "release": 3, "renew": 1, "slow": 2, "end": 1}
IMPLICIT = ["die", "accept", "slow", "end"]
SPEED_RECORDS, SPEED_MEMBERS = 2_000_000, 16


@dataclass
class Broker:
    name: str
    address: str
    # How clients sign in: for librdkafka, and for the workers.
    security: dict[str, str] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)

    def settings(self) -> dict[str, str | int | float | bool]:
        return {"bootstrap.servers": self.address, "log_level": 0, **self.security}

    def prepare(self, name: str, partitions: int, group: dict[str, str]) -> None:
        admin = AdminClient(self.settings())
        admin.create_topics([NewTopic(name, partitions)], request_timeout=PATIENCE_S)[name].result()
        set_to = AlterConfigOpType.SET
        entries = [ConfigEntry(f"share.{key}", value, incremental_operation=set_to) for key, value in group.items()]
        resource = ConfigResource(ResourceType.GROUP, name, incremental_configs=entries)
        admin.incremental_alter_configs([resource])[resource].result()


def transcript(broker: Broker, java: Java, name: str, command: list[str], jobs: list[str]) -> list[str]:
    """Gives a worker one job after the other, and returns what it has printed."""
    broker.prepare(name, 3, GROUP)
    producer, log = Producer(broker.settings()), java.directory / f"{name}-{broker.name}.log"
    words = [*command, broker.address, name, "implicit" if name.endswith("implicit") else "explicit"]
    worker = java.spawn(log.stem, words, **broker.environment)

    def printed() -> list[str]:
        return re.findall(r"(?m)^job (.*)$", log.read_text())

    for number, job in enumerate(jobs):
        producer.produce(name, job, partition=number % 3)
        assert producer.flush(PATIENCE_S) == 0
        if job == "die":
            worker.wait(PATIENCE_S)
            worker = java.spawn(log.stem, words, **broker.environment)
        last = "renewed" if job == "renew" else f"{job} {JOBS[job]}"
        wait(f"{log.name}: {last}", PATIENCE_S, lambda: last in printed())  # noqa: B023
    worker.kill()
    return printed()


def secured(duramen: str, directory: Path, stack: ExitStack) -> Broker:
    nodes, ca = start_secured(duramen, directory, stack), f"{directory}/tls/ca.pem"

    def as_root(command: str, text: str = "") -> subprocess.CompletedProcess[str]:
        words = [duramen, *command.split(), f"--tls-dir={directory}/tls", f"--addr={nodes[0].addresses['rpc']}"]
        return subprocess.run(words, input=text, capture_output=True, text=True, timeout=90, check=False)

    wait("three nodes", 90, lambda: as_root("cluster health --nodes 3").returncode == 0)
    as_root("user add app", PASSWORD).check_returncode()
    as_root("acl add app * produce,consume,create,describe").check_returncode()
    as_root("acl add app group:* All").check_returncode()
    security = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-256", "ssl.ca.location": ca}
    properties = directory / "client.properties"
    properties.write_text(f"""
        security.protocol=SASL_SSL
        sasl.mechanism=SCRAM-SHA-256
        ssl.truststore.type=PEM
        ssl.truststore.location={ca}
        sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule \\
            required username="app" password="{PASSWORD}";
    """)
    environment = {"SASL_MECHANISM": "SCRAM-SHA-256", "SASL_USER": "app", "SASL_PASSWORD": PASSWORD, "SASL_CA": ca}
    return Broker(
        "duramen",
        ",".join(node.addresses["kafka"] for node in nodes),
        security | {"sasl.username": "app", "sasl.password": PASSWORD},
        environment | {"CLIENT_PROPERTIES": str(properties)},
    )


def manual(broker: Broker, java: Java) -> str:
    """Runs the worker of the manual, as it stands there."""
    page = (HERE.parents[3] / "docs/build/share-groups.md").read_text()
    program = re.findall(r"(?s)```python\n(.*?)```", page)[0].replace("127.0.0.1:9092", broker.address)
    broker.prepare("jobs", 1, {"auto.offset.reset": "earliest"})
    producer = Producer(broker.settings())
    for job in ("7", "seven"):
        producer.produce("jobs", job)
    producer.flush(PATIENCE_S)
    java.spawn("manual", [sys.executable, "-u", "-c", program.replace('"workers"', '"jobs"')])
    wait("the manual's worker", PATIENCE_S, lambda: "rejected" in (java.directory / "manual.log").read_text())
    return "its worker runs"


def speed(broker: Broker, java: Java) -> int:
    """Records a second that Kafka's own tool gets with its consumers. The first run warms the broker up."""
    tools = [*(word for word in java.command if "TieredStopAtLevel" not in word)]
    produce = f"ProducerPerformance --num-records {SPEED_RECORDS} --record-size 100 --throughput -1"
    consume = f"ShareConsumerPerformance --num-records {SPEED_RECORDS} --threads {SPEED_MEMBERS} --timeout 60000"
    for name in ("warm", "speed"):
        broker.prepare(name, 8, {"auto.offset.reset": "earliest"})
        for tool in (produce, f"{consume} --group {name}"):
            words = f"org.apache.kafka.tools.{tool} --topic {name} --bootstrap-server {broker.address}".split()
            printed = subprocess.run([*tools, *words], capture_output=True, text=True, check=True).stdout
    heads, values = (line.split(", ") for line in printed.splitlines() if line.count(", ") >= 5)
    return round(float(values[heads.index("nMsg.sec")]))


def main(duramen: str, tools: str, *chosen: str) -> None:
    directory, installed = Path(tempfile.mkdtemp(prefix="kafka-shares-")), Path(tools) / "kafka-apps"
    print(f"kafka-shares: the logs are in {directory} until it passes", flush=True)
    with ExitStack() as stack, ThreadPoolExecutor() as both:
        java, spring = (stack.enter_context(Java(name, installed, directory)) for name in ("kafka", "spring"))
        java.compile("Worker")
        spring.compile("Listener")
        kafka = Broker("kafka", start_broker(java, "group.share.min.record.lock.duration.ms=1000"))
        brokers = kafka, secured(duramen, directory, stack)
        python = [sys.executable, "-B", str(HERE / "worker.py")]
        workers = {
            "java": ([*java.command, "Worker"], list(JOBS)),
            "java-implicit": ([*java.command, "Worker"], IMPLICIT),
            "spring": ([*spring.command, "Listener"], list(JOBS)),
            "franz-go": ([f"{tools}/kafka-clients/go/share"], list(JOBS)),
            "confluent-kafka": (python, [job for job in JOBS if job != "renew"]),
            "confluent-kafka-implicit": (python, IMPLICIT),
        }
        for name, (command, jobs) in workers.items():
            if name in (chosen or workers):
                runs = [both.submit(transcript, broker, java, name, command, jobs) for broker in brokers]
                theirs, ours = (run.result() for run in runs)
                assert theirs == ours, f"{name}:\n  Kafka    {theirs}\n  duramen  {ours}"
                print(f"{name}: on both {', '.join(ours)}", flush=True)
        (directory / "plain").mkdir()
        plain = Broker("plain", stack.enter_context(Cluster(duramen, directory / "plain", 1)).addresses("kafka"))
        if "manual" in (chosen or ["manual"]):
            print(f"manual: {manual(plain, java)}", flush=True)
        if "speed" in chosen:
            rates = [speed(broker, java) for broker in (kafka, plain)]
            print(f"speed: Kafka {rates[0]}, duramen {rates[1]} records/s on {os.cpu_count()} processors")
    shutil.rmtree(directory)


main(*sys.argv[1:])
