"""What every client of Kafka must be able to do with a cluster of duramen."""

import signal
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from nodes import Cluster, wait
from programs import PATIENCE_S, Client

# A JVM that is asked to end says so.
ENDED = (0, 128 + signal.SIGTERM)


class Trial:
    """A client with a cluster, on a topic and with a group of its own. Its records are numbers."""

    def __init__(self, client: Client, cluster: Cluster, errors: Path) -> None:
        self.client, self.cluster, self.sent = client, cluster, 0
        self.topic = f"{client.name}-{len(cluster.nodes)}"
        self.printed, self.errors = errors.with_suffix(".out"), errors
        self.names = {"nodes": cluster.addresses("kafka"), "topic": self.topic}
        self.names |= {"group": f"of-{self.topic}", "replicas": str(len(cluster.nodes))}

    def run(self) -> str:
        """Does it all, and returns what was seen."""
        self.end(self.start(self.client.create))
        self.produce(1_000)
        if self.client.idempotent:
            self.produce(1_000, self.client.idempotent)
        with self.consumer():
            self.until_printed(range(self.sent))
        # The group goes on where it stopped.
        before = self.sent
        self.produce(100)
        with self.consumer():
            self.until_printed(range(before, self.sent))
        assert len(self.values()) == 100, f"{len(self.values())} records instead of the last 100"
        seen = self.lose_leader() if len(self.cluster.nodes) > 1 else ""
        self.check_stored()
        return f"{self.sent} records{seen}"

    def lose_leader(self) -> str:
        """Kills the leader of a partition while records are written and read."""
        before, self.sent = self.sent, self.sent + 1_500
        leader = self.cluster.leader(self.topic)
        try:
            with self.consumer():
                producer = self.start(self.client.produce + self.client.idempotent)
                assert producer.stdin
                for number in range(before, self.sent):
                    print(number, file=producer.stdin, flush=True)
                    time.sleep(0.002)
                    if number == before + 500:
                        leader.kill()
                self.end(producer)
                self.until_printed(range(before, self.sent))
        finally:
            leader.start()
            self.cluster.until_healthy()
        return f", a leader killed, {len(self.values()) - 1_500} read twice"

    def check_stored(self) -> None:
        """Every record is there once: the producers are idempotent while a leader fails."""
        read = f"kcat -b {self.names['nodes']} -C -t {self.topic} -o beginning -e -q"
        stored = subprocess.run(read.split(), capture_output=True, text=True, timeout=PATIENCE_S, check=True)
        numbers = sorted(int(line) for line in stored.stdout.splitlines())
        assert numbers == list(range(self.sent)), f"{len(numbers)} records are stored, not {self.sent}"

    def produce(self, count: int, option: str = "") -> None:
        numbers = range(self.sent, self.sent + count)
        self.end(self.start(self.client.produce + option), "".join(f"{n}\n" for n in numbers))
        self.sent += count

    @contextmanager
    def consumer(self) -> Iterator[None]:
        """A member of the group, which leaves it in the end."""
        with self.printed.open("w") as printed:
            member = self.start(self.client.consume, printed.fileno())
        try:
            yield
        finally:
            member.terminate()
            self.end(member)

    def values(self) -> list[int]:
        """What the last consumer has printed."""
        whole, _, _ = self.printed.read_text().rpartition("\n")
        return [int(line) for line in whole.splitlines()]

    def until_printed(self, numbers: Iterable[int]) -> None:
        missing = set(numbers)
        wait("reading all records", PATIENCE_S, lambda: missing.issubset(self.values()))

    def start(self, command: str, output: int | None = None) -> subprocess.Popen[str]:
        words = [word.format(**self.names) for word in command.split()]
        with self.errors.open("a") as errors:
            output = errors.fileno() if output is None else output
            pipe = subprocess.PIPE
            return subprocess.Popen(words, stdin=pipe, stdout=output, stderr=errors, text=True)

    def end(self, process: subprocess.Popen[str], text: str = "") -> None:
        """Gives a command the rest of its input, and waits until it is done."""
        try:
            process.communicate(text, timeout=PATIENCE_S)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
        assert process.returncode in ENDED, f"{process.args!r} ended with {process.returncode}"
