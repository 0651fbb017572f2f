"""The clusters and loads that the rows measure."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from nodes import Cluster, Node

from .proxy import DelayingProxy, ObserverFactory

# The data is in memory, so that the machine's disk adds no noise.
DATA_ROOT = "/dev/shm"
TOPIC = "load"


@dataclass(frozen=True)
class Programs:
    duramen: str
    load: str
    baseline: str


@contextmanager
def direct_cluster(duramen: str, count: int, settings: str = "") -> Iterator[Cluster]:
    """Runs nodes with the given settings, which are in TOML."""
    with tempfile.TemporaryDirectory(dir=DATA_ROOT) as directory:
        config = Path(directory, "node.toml")
        config.write_text(settings)
        with Cluster(duramen, Path(directory), count, f"--config={config}") as cluster:
            yield cluster


class ProxiedCluster(Cluster):
    """Nodes that reach each other through one proxy each. Kafka and HTTP clients connect directly."""

    def __init__(self, duramen: str, directory: Path, proxies: list[DelayingProxy]) -> None:
        self.duramen = duramen
        self.nodes = []
        for number, proxy in enumerate(proxies, start=1):
            founder = self.nodes[0] if self.nodes else None
            node = Node(duramen, directory, number, founder, f"--advertise-rpc={proxy.address}")
            proxy.forward_to(node.addresses["rpc"])
            self.nodes.append(node)


@contextmanager
def proxied_cluster(duramen: str, trip_seconds: float, observe: ObserverFactory | None = None) -> Iterator[Cluster]:
    """Runs three nodes with default settings, without TLS, and with the given round trip between them."""
    with tempfile.TemporaryDirectory(dir=DATA_ROOT) as directory, ExitStack() as stack:
        proxies = [stack.enter_context(closing(DelayingProxy(trip_seconds / 2, observe))) for _ in range(3)]
        yield stack.enter_context(ProxiedCluster(duramen, Path(directory), proxies))


class Load:
    """The load program. Inside the block, its topic exists and its producers are connected."""

    def __init__(self, programs: Programs, cluster: Cluster, flags: str) -> None:
        command = [programs.load, "-controlled", "-brokers", cluster.addresses("kafka"), "-topic", TOPIC]
        self.process = subprocess.Popen(
            command + flags.split(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def __enter__(self) -> "Load":
        self.read_line()
        return self

    def __exit__(self, *_: object) -> None:
        with self.process:
            self.process.kill()

    def read_line(self) -> str:
        assert self.process.stdout
        line: str = self.process.stdout.readline()
        if not line:
            raise subprocess.CalledProcessError(self.process.wait(), self.process.args)
        return line

    def start(self) -> None:
        print("start", file=self.process.stdin, flush=True)

    def stop(self) -> dict[str, float]:
        """Waits for the records in flight, and returns the load's results."""
        assert self.process.stdin
        self.process.stdin.close()
        return dict(json.loads(self.read_line()))

    def run(self) -> dict[str, float]:
        """Runs the load for its whole duration, and returns its results."""
        self.start()
        return dict(json.loads(self.read_line()))
