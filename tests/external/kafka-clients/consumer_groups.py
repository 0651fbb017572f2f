"""A group with `group.protocol=consumer` whose members and coordinators are killed.

usage: consumer_groups.py DURAMEN JARS [SECONDS]

Twenty members share thirty partitions on three nodes, and records are written all the time. Half of the members are
Java's and half librdkafka's, five in each process. Members leave and are replaced, processes are killed, and so is the
coordinator. It fails if two members own a partition at once, a living member loses its partitions, an acknowledged
record is not processed, or a committed position goes back.

Members print `assigned|revoked|lost MEMBER PARTITION TIME`, by the machine's monotonic clock in nanoseconds,
`PARTITION OFFSET` for each record, and `uses PLACE PROTOCOL` as they start. A file names their protocol: `consumer`,
or a classic assignor. They restart when it changes.
"""

import itertools
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from groups import GROUP, PARTITIONS, PATIENCE_S, TOPIC, Positions, Records, coordinator
from nodes import Cluster, wait

HERE = Path(__file__).parent
CLIENTS = ("java", "librdkafka", "java", "librdkafka")
MEMBERS_PER_PROCESS = 5
SESSION_TIMEOUT_S = 12
# In turn a coordinator is killed, it is started again, a process is killed, and the group has time to settle.
STEP_S = 5
JAVA = ("java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


class Tenure(NamedTuple):
    """A time during which a member owned a partition."""

    partition: int
    begin_ns: int
    end_ns: int
    member: str


def overlaps(tenures: list[Tenure]) -> list[tuple[Tenure, Tenure]]:
    pairs = itertools.pairwise(sorted(tenures))
    return [(a, b) for a, b in pairs if a.partition == b.partition and b.begin_ns < a.end_ns]


class Process:
    """Several members, and what they have printed."""

    def __init__(self, program: list[str], output: Path, protocol: str) -> None:
        self.output, self.errors = output, output.with_suffix(".errors")
        self.killed_ns = sys.maxsize
        self.protocol = output.with_suffix(".protocol")
        self.use(protocol)
        with self.output.open("ab") as out, self.errors.open("ab") as errors:
            self.process = subprocess.Popen([*program, self.protocol], stdout=out, stderr=errors)

    def use(self, protocol: str) -> None:
        new = self.protocol.with_suffix(".new")
        new.write_text(protocol)
        new.replace(self.protocol)

    def uses_its_protocol(self) -> bool:
        assert self.process.poll() is None, f"{self.output.name} ended: {self.errors.read_text()[-2000:]}"
        latest = {line[1]: line[2] for line in self.lines() if line[0] == "uses"}
        return list(latest.values()) == [self.protocol.read_text()] * MEMBERS_PER_PROCESS

    def kill(self) -> None:
        assert self.process.poll() is None, f"{self.output.name} ended: {self.errors.read_text()[-2000:]}"
        self.process.kill()
        self.process.wait()
        self.killed_ns = time.monotonic_ns()

    def lines(self) -> list[list[str]]:
        return [line.split() for line in self.output.read_text().split("\n")[:-1]]

    def tenures(self) -> list[Tenure]:
        ended: list[Tenure] = []
        begun: dict[tuple[str, int], int] = {}
        for event, member, number, at in (line for line in self.lines() if len(line) == 4):
            assert event != "lost", f"{member} lost partition {number}: {self.errors.read_text()[-2000:]}"
            partition = int(number)
            if event == "assigned":
                begun.setdefault((member, partition), int(at))
            elif (member, partition) in begun:
                ended.append(Tenure(partition, begun.pop((member, partition)), int(at), member))
        return ended + [Tenure(partition, at, self.killed_ns, member) for (member, partition), at in begun.items()]


class Members:
    """The processes of the group. Leaving the block ends them."""

    def __init__(self, nodes: str, jars: Path, directory: Path, protocol: str = "consumer") -> None:
        self.nodes, self.directory, self.protocol = nodes, directory, protocol
        needed = [*jars.glob("kafka-clients-*"), *jars.glob("slf4j-api-*"), *jars.glob("slf4j-simple-*")]
        classes = ":".join(map(str, [directory, *needed]))
        subprocess.run(["javac", "-cp", classes, "-d", directory, HERE / "java/Members.java"], check=True)
        self.programs = {
            "java": [*JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", classes, "Members"],
            "librdkafka": [sys.executable, f"{HERE}/python/members.py"],
        }
        self.all: list[Process] = []

    def __enter__(self) -> "Members":
        for _ in CLIENTS:
            self.add()
        return self

    def __exit__(self, *_: object) -> None:
        for one in self.all:
            one.process.kill()

    def add(self) -> None:
        client = CLIENTS[len(self.all) % len(CLIENTS)]
        name = f"{client}-{len(self.all)}"
        program = [*self.programs[client], self.nodes, TOPIC, GROUP, name, str(MEMBERS_PER_PROCESS)]
        self.all.append(Process(program, self.directory / name, self.protocol))

    def running(self) -> list[Process]:
        return self.all[-len(CLIENTS) :]

    def replace_oldest(self) -> None:
        self.running()[0].kill()
        self.add()

    def processed(self) -> list[tuple[int, int]]:
        """Partitions and offsets of records."""
        return [(int(line[0]), int(line[1])) for one in self.all for line in one.lines() if len(line) == 2]

    def tenures(self) -> list[Tenure]:
        return [tenure for one in self.all for tenure in one.tenures()]


def churn(cluster: Cluster, settings: dict[str, Any], members: Members, records: Records, seconds: float) -> int:
    """Returns how many coordinators were killed."""
    end, killed = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        records.send_for(STEP_S)
        cluster.until_healthy()
        try:
            # A new client each time: librdkafka's waits for ever for a coordinator that it knew before a kill.
            down = coordinator(cluster, AdminClient(settings))
        except KafkaException as moved:
            print(f"asks again: {moved}", flush=True)
            continue
        print(f"{end - time.monotonic():.0f} s left: kills {down.name}, the coordinator", flush=True)
        down.kill()
        killed += 1
        records.send_for(STEP_S)
        down.start()
        members.replace_oldest()
        records.send_for(2 * STEP_S)
    return killed


def check_owners(tenures: list[Tenure]) -> None:
    assert not (both := overlaps(tenures)), f"{len(both)} times a partition had two owners: {both[:3]}"
    for client in CLIENTS:
        assert any(one.member.startswith(client) for one in tenures), f"no member of {client} got a partition"
    # The check must notice if the first owner never lets go.
    first, *rest = sorted(tenures)
    assert overlaps([first._replace(end_ns=sys.maxsize), *rest]), "partition 0 has never moved"


def main(duramen: str, jars: str, seconds: str = "180") -> None:
    os.environ["DURAMEN_KAFKA_GROUP_SESSION_TIMEOUT"] = f"{SESSION_TIMEOUT_S}s"
    with tempfile.TemporaryDirectory() as place, Cluster(duramen, Path(place), 3) as cluster:
        settings: dict[str, Any] = {"bootstrap.servers": cluster.addresses("kafka"), "log_level": 2}
        admin = AdminClient(settings)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result()
        positions, records = Positions(settings), Records(settings)
        with Members(settings["bootstrap.servers"], Path(jars), Path(place)) as members:
            positions.start()
            wait("members of all processes read", PATIENCE_S, lambda: all(one.tenures() for one in members.all))
            killed = churn(cluster, settings, members, records, float(seconds))
            assert killed, "no coordinator was found"
            left = records.producer.flush(PATIENCE_S)
            assert not left and not records.refused, f"{left} unanswered, refused: {records.refused[:3]}"
            wait("all is processed", PATIENCE_S, lambda: records.acknowledged <= set(members.processed()))
            wait("all is committed", PATIENCE_S, lambda: positions.last == records.ends())
            admin = AdminClient(settings)
            kind = admin.describe_consumer_groups([GROUP])[GROUP].result(PATIENCE_S).type
            assert kind.name == "CONSUMER", f"the group is of type {kind}"
            for one in members.running():
                one.kill()
        positions.ended.set()
        positions.join()
        assert not positions.went_back, f"committed positions went back: {positions.went_back[:5]}"
        tenures = members.tenures()
        check_owners(tenures)
        again = f"{len(members.processed()) - records.sent} processed again"
    moves = f"{len(tenures)} assignments to {len({one.member for one in tenures})} members"
    print(f"kafka-groups: ok (consumer): {records.sent} records, {again}, {moves}, {killed} coordinators killed")


if __name__ == "__main__":
    main(*sys.argv[1:])
