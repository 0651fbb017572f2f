"""Java, librdkafka and franz-go clients keep running while two of five nodes are lost and `duramen cluster recover`
brings the partitions back. The survivor lacks records that the clients have written and read.

Idempotent producers and group consumers must continue. Transactional producers must do what
docs/reference/reliability.md says.

usage: recovery.py DURAMEN TOOLS [CLIENT…]
"""

import itertools
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from nodes import Cluster, wait
from programs import PATIENCE_S, Client, Running, clients, running

CLIENTS = ("kafka-tools", "confluent-kafka", "franz-go")
# The replicas of a partition that loses its majority with n4 and n5, and of one that keeps it.
DOOMED, SAFE = "n4,n5,n3", "n1,n2,n3"
COORDINATORS = 8
# The transactional producers by their situation at the loss. Only `forgotten` loses its coordinator.
SITUATIONS = ("idle", "open", "forgotten")


def coordinator_of(name: str) -> int:
    """Returns the partition that coordinates a group or a transactional id, which follows from its CRC-32C."""
    crc = 0xFFFFFFFF
    for byte in name.encode():
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return (crc ^ 0xFFFFFFFF) % COORDINATORS


def name_at(prefix: str, coordinator: int) -> str:
    names = (f"{prefix}-{number}" for number in itertools.count())
    return next(name for name in names if coordinator_of(name) == coordinator)


def run(cluster: Cluster, line: str) -> str:
    words = [cluster.duramen, *line.split(), f"--addr={cluster.nodes[0].addresses['rpc']}"]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert ended.returncode == 0, f"{line}: {ended.stderr}"
    return ended.stdout


def pin(cluster: Cluster, targets: dict[str, str]) -> None:
    """Moves partitions to their nodes, and waits until the cluster can lose any two nodes of the controller."""
    for partition, nodes in targets.items():
        run(cluster, f"partition move {partition} --to {nodes}")

    def is_done() -> bool:
        status = cluster.status()
        names = {node["id"]: node["name"] for node in status["nodes"]}
        placed = {
            f"{topic['name']}/{partition['partition']}": {names[it["node"]] for it in partition["replicas"]}
            for topic in status["topics"]
            for partition in topic["partitions"]
        }
        have_moved = all(placed[partition] == set(nodes.split(",")) for partition, nodes in targets.items())
        return have_moved and all(node["controller_voter"] for node in status["nodes"])

    wait("moving the partitions", PATIENCE_S, is_done)
    cluster.until_healthy()


def first_error(program: Running, *steps: str) -> str:
    for step in steps:
        if (outcome := program.ask(step)) != "ok":
            return f"{step}: {outcome}"
    return ""


def succeed(program: Running, *steps: str) -> None:
    error = first_error(program, *steps)
    assert not error, f"{program.process.args!r}: {error}"


class Application:
    """One client's programs. Coordinator 0 of each kind is lost, and so are all their partitions."""

    def __init__(self, client: Client, cluster: Cluster, directory: Path, stack: ExitStack) -> None:
        self.client, self.cluster, self.stack = client, cluster, stack
        self.bootstrap = cluster.addresses("kafka")
        self.errors = directory / f"{client.name}.errors"
        self.topics = {it: name_at(f"{client.name}-{it}", 0 if it == "forgotten" else 1) for it in SITUATIONS}
        self.topics["plain"] = client.name
        for topic in self.topics.values():
            run(cluster, f"topic create {topic} --partitions 1 --replication-factor 3")
        self.producer = self.start(client.produce + client.idempotent, "plain")
        self.consumer = self.start(client.consume + (" rejoin" if client.name == "franz-go" else ""), "plain")
        self.transactional = {it: self.start_transactional(it) for it in SITUATIONS}

    def start(self, command: str, situation: str) -> Running:
        group = name_at(self.client.name, 0)
        line = command.format(nodes=self.bootstrap, topic=self.topics[situation], group=group)
        return self.stack.enter_context(running(line, self.errors))

    def start_transactional(self, situation: str) -> Running:
        return self.start(self.client.program + " transact {nodes} {topic}", situation)

    def send_and_read(self, value: str) -> None:
        print(value, file=self.producer.process.stdin, flush=True)

        def is_read() -> bool:
            return self.producer.has_ended() or self.consumer.has_ended() or value in self.consumer.lines()

        wait(f"{self.client.name} reading `{value}`", PATIENCE_S, is_read)

    def warm_up(self) -> None:
        """Creates the internal topics. franz-go also initializes its producer again after the first transaction."""
        self.send_and_read("before")
        for program in self.transactional.values():
            succeed(program, "init", "begin", "send 0 aborted", "abort")

    def before_loss(self) -> None:
        for program in self.transactional.values():
            succeed(program, "begin", "send 0 before", "commit")
        succeed(self.transactional["open"], "begin", "send 0 unfinished")

    def after_recovery(self) -> None:
        self.send_and_read("after")
        assert self.values("plain") == ["before", "after"], self.values("plain")
        print(f"{self.client.name:16} idempotent producer and group consumer continue")
        for situation in SITUATIONS:
            outcome = self.resume(situation)
            assert self.values(situation) == ["before", "after"], self.values(situation)
            print(f"{self.client.name:16} {situation} transactional producer {outcome}", flush=True)

    def resume(self, situation: str) -> str:
        """Commits one transaction, and returns what that took."""
        program = self.transactional[situation]
        transaction = ("begin", "send 0 after", "commit")
        if situation == "idle":
            succeed(program, *transaction)
            return "continues"
        error = first_error(program, "commit") if situation == "open" else first_error(program, *transaction)
        assert error, f"{self.client.name} has committed in the situation `{situation}`"
        if not first_error(program, "abort", *transaction):
            return f"continues after an abort ({error})"
        if self.client.name == "franz-go":
            # As the runbook says. franz-go gives up after two dead addresses in a row, also with Apache Kafka.
            remaining = (node for node in self.cluster.nodes if node.process.poll() is None)
            self.bootstrap = ",".join(node.addresses["kafka"] for node in remaining)
        succeed(self.start_transactional(situation), "init", *transaction)
        return f"needs a restart ({error})"

    def values(self, situation: str) -> list[str]:
        return run(self.cluster, f"consume {self.topics[situation]}").split()


def trial(cluster: Cluster, applications: Sequence[Application]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(Application.warm_up, applications))
        targets = {f"{topic}/0": DOOMED for it in applications for topic in it.topics.values()}
        targets |= {"__consumer_offsets/0": DOOMED, "__transaction_state/0": DOOMED}
        pin(cluster, targets | {"__transaction_state/1": SAFE, "log/0": SAFE})
        list(pool.map(Application.before_loss, applications))

        survivor, *lost = cluster.nodes[2:]
        survivor.kill()
        list(pool.map(lambda it: it.send_and_read("lost"), applications))
        for node in lost:
            node.kill()
        survivor.start()
        print(run(cluster, "cluster recover --yes --table --lost n4,n5"), flush=True)
        list(pool.map(Application.after_recovery, applications))


def print_logs(directory: Path) -> None:
    """Prints the last lines of the clients' errors and of the nodes' logs."""
    for log in [*directory.glob("*.errors"), *directory.glob("n?.log"), *directory.glob("*/n?.log")]:
        print(f"== {log.relative_to(directory)}", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)


def main(duramen: str, tools: str, *names: str) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = stack.enter_context(Cluster(duramen, directory, 5))
        chosen = [client for client in clients(Path(tools)) if client.name in (names or CLIENTS)]
        try:
            trial(cluster, [Application(client, cluster, directory, stack) for client in chosen])
        except (AssertionError, TimeoutError, subprocess.TimeoutExpired):
            print_logs(directory)
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
