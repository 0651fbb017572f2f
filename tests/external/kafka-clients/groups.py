"""A consumer group whose members, leaders and coordinator are killed.

usage: groups.py DURAMEN [SECONDS]

Twenty members share thirty partitions on three nodes, and records are written all the time. Members are killed and
replaced, and in between the leaders of three partitions and the group's coordinator. It fails if an acknowledged
record is not processed, a committed position goes back, or a member finds its position gone.
"""

import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from nodes import Cluster, Node, wait

HERE = Path(__file__).parent
TOPIC, GROUP = "work", "workers"
PARTITIONS, MEMBERS = 30, 20
MEMBERS_REPLACED_EVERY_S = 5
RECORDS_PER_S = 400
# Failures of nodes, each at its part of the time.
NODES_KILLED = {0.15: "leader", 0.35: "leader", 0.55: "coordinator", 0.75: "leader"}
PATIENCE_S = 90
OF_GROUP = [TopicPartition(TOPIC, partition) for partition in range(PARTITIONS)]


class Members:
    """The processes of the group, and what they have printed. Leaving the block ends them."""

    def __init__(self, nodes: str, directory: Path, strategy: str) -> None:
        self.nodes, self.directory, self.strategy = nodes, directory, strategy
        self.running: list[subprocess.Popen[bytes]] = []
        self.started = 0

    def __enter__(self) -> "Members":
        for _ in range(MEMBERS):
            self.add()
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.running:
            member.kill()

    def add(self) -> None:
        program = [sys.executable, f"{HERE}/python/member.py", self.nodes, TOPIC, GROUP, self.strategy]
        with (self.directory / f"member-{self.started}").open("wb") as output:
            self.running.append(subprocess.Popen(program, stdout=output, stderr=output))
        self.started += 1

    def replace(self) -> None:
        """One is killed, one is asked to end, and two are new."""
        for end in (signal.SIGKILL, signal.SIGTERM):
            member = self.running.pop(random.randrange(len(self.running)))
            self.end(member, end)
            self.add()

    def end(self, member: subprocess.Popen[bytes], by: signal.Signals) -> None:
        assert member.poll() is None, f"a member ended by itself: {self.printed()[-3:]}"
        member.send_signal(by)
        assert member.wait(PATIENCE_S) in (0, -by), f"a member ended with {member.returncode}"

    def printed(self) -> list[str]:
        files = self.directory.glob("member-*")
        return [line for file in files for line in file.read_text().splitlines()]

    def processed(self) -> list[tuple[int, int]]:
        """Partitions and offsets of records."""
        pairs = (line.split() for line in self.printed() if line[:1].isdigit())
        return [(int(pair[0]), int(pair[1])) for pair in pairs if len(pair) == 2]


class Positions(threading.Thread):
    """Looks at the committed positions all the time."""

    def __init__(self, settings: dict[str, Any]) -> None:
        super().__init__(daemon=True)
        self.consumer = Consumer(settings | {"group.id": GROUP})
        # Members find a position to begin from, and none that is missing later is taken for a new one.
        beginning = [TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)]
        self.consumer.commit(offsets=beginning, asynchronous=False)
        self.last = [0] * PARTITIONS
        self.went_back: list[str] = []
        self.ended = threading.Event()

    def run(self) -> None:
        while not self.ended.wait(0.2):
            try:
                found = self.consumer.committed(OF_GROUP, timeout=5)
            except KafkaException:
                continue
            for at in found:
                if at.error is None and at.offset < self.last[at.partition]:
                    self.went_back.append(f"{at.partition}: from {self.last[at.partition]} to {at.offset}")
                elif at.error is None:
                    self.last[at.partition] = at.offset


class Records:
    """The producer, and what was acknowledged of its records."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self.producer = Producer(settings | {"enable.idempotence": True})
        self.acknowledged: set[tuple[int, int]] = set()
        self.refused: list[str] = []
        self.sent = 0

    def answered(self, error: KafkaError | None, message: Message) -> None:
        if error:
            self.refused.append(str(error))
        else:
            self.acknowledged.add((message.partition() or 0, message.offset() or 0))

    def send_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for _ in range(RECORDS_PER_S // 20):
                partition = self.sent % PARTITIONS
                self.producer.produce(TOPIC, str(self.sent), partition=partition, on_delivery=self.answered)
                self.sent += 1
            self.producer.poll(0)
            time.sleep(0.05)

    def ends(self) -> list[int]:
        """Of each partition."""
        ends = [0] * PARTITIONS
        for partition, offset in self.acknowledged:
            ends[partition] = max(ends[partition], offset + 1)
        return ends


def coordinator(cluster: Cluster, admin: AdminClient) -> Node:
    port = admin.describe_consumer_groups([GROUP])[GROUP].result(PATIENCE_S).coordinator.port
    return next(node for node in cluster.nodes if node.addresses["kafka"].endswith(f":{port}"))


def churn(cluster: Cluster, admin: AdminClient, members: Members, records: Records, seconds: float) -> None:
    """Replaces members all the time, and kills nodes in between."""
    begun, due, down = time.monotonic(), dict(NODES_KILLED), None
    while (passed := time.monotonic() - begun) < seconds or down:
        records.send_for(MEMBERS_REPLACED_EVERY_S)
        members.replace()
        if down:
            down.start()
            down = None
        elif due and passed > min(due) * seconds:
            role = due.pop(min(due))
            cluster.until_healthy()
            is_leader = role == "leader"
            partition = random.randrange(PARTITIONS)
            down = cluster.leader(TOPIC, partition) if is_leader else coordinator(cluster, admin)
            print(f"{passed:.0f} s: kills {down.name}, a {role}", flush=True)
            down.kill()


def main(duramen: str, seconds: str = "180") -> None:
    strategy = random.choice(("range", "cooperative-sticky"))
    with tempfile.TemporaryDirectory() as place, Cluster(duramen, Path(place), 3) as cluster:
        settings: dict[str, Any] = {"bootstrap.servers": cluster.addresses("kafka"), "log_level": 2}
        admin = AdminClient(settings)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result()
        positions, records = Positions(settings), Records(settings)
        with Members(settings["bootstrap.servers"], Path(place), strategy) as members:
            positions.start()
            churn(cluster, admin, members, records, float(seconds))
            left = records.producer.flush(PATIENCE_S)
            assert not left and not records.refused, f"{left} unanswered, refused: {records.refused[:3]}"
            wait("all is processed", PATIENCE_S, lambda: records.acknowledged <= set(members.processed()))
            wait("all is committed", PATIENCE_S, lambda: positions.last == records.ends())
            while members.running:
                members.end(members.running.pop(), signal.SIGTERM)
        positions.ended.set()
        positions.join()
        assert not positions.went_back, f"committed positions went back: {positions.went_back[:5]}"
        again = f"{len(members.processed()) - records.sent} processed again"
    print(f"kafka-groups: ok ({strategy}): {records.sent} records, {again}, {members.started} members")


if __name__ == "__main__":
    main(*sys.argv[1:])
