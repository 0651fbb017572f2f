"""Nodes of duramen on loopback for Kafka's clients: one, or a cluster of three."""

import json
import random
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

PORTS = ("rpc", "http", "gossip", "kafka")
# Below the ports that outgoing connections get, so that a killed node finds its own free again.
UNTRIED_PORTS = random.sample(range(12_000, 32_000), 20_000)
SECURED = """
tls = { dir = "%s", client_certificates = "optional" }
access = { enabled = true, admins = ["root"] }
gossip = { key = "%s" }
"""


def free_port() -> int:
    while True:
        port = UNTRIED_PORTS.pop()
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
                return port
            except OSError:
                continue


def wait(what: str, seconds: float, condition: Callable[[], object]) -> None:
    """Waits until the condition is true."""
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"{what}: not within {seconds:.0f} s")
        time.sleep(0.05)


class Node:
    """A node that can be killed and started again with the same directory and addresses."""

    def __init__(self, duramen: str, directory: Path, number: int, founder: "Node | None", *flags: str) -> None:
        self.name = f"n{number}"
        self.addresses = {port: f"127.0.0.1:{free_port()}" for port in PORTS}
        self.data_directory = directory / self.name
        self.log = directory / f"{self.name}.log"
        self.command = [duramen, "serve", f"--data-dir={self.data_directory}"]
        self.command += [f"--node-name={self.name}", *flags]
        self.command += [f"--{port}-addr={address}" for port, address in self.addresses.items()]
        if founder:
            self.command += [f"--join={founder.addresses['gossip']}"]
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def start_secured(duramen: str, directory: Path, stack: ExitStack, count: int = 3, toml: str = "") -> list[Node]:
    """Nodes with TLS, access control and the further settings in `toml`. The certificates are in `tls`."""
    tls = directory / "tls"
    subprocess.run([duramen, "tls", "init", f"--dir={tls}", "--node-name=n1"], capture_output=True, check=True)
    nodes: list[Node] = []
    for number in range(1, count + 1):
        if number > 1:
            subprocess.run([duramen, "tls", "node", f"n{number}", f"--dir={tls}"], capture_output=True, check=True)
        settings = directory / f"n{number}.toml"
        settings.write_text(SECURED % (tls / f"nodes/n{number}" if number > 1 else tls, "5a" * 32) + toml)
        nodes.append(Node(duramen, directory, number, nodes[0] if nodes else None, f"--config={settings}"))
        stack.callback(nodes[-1].kill)
    return nodes


class Cluster:
    """Nodes that know each other. Leaving the block ends them."""

    def __init__(self, duramen: str, directory: Path, count: int, *flags: str) -> None:
        self.duramen, self.nodes = duramen, [Node(duramen, directory, 1, None, *flags)]
        for number in range(2, count + 1):
            self.nodes.append(Node(duramen, directory, number, self.nodes[0], *flags))

    def __enter__(self) -> "Cluster":
        try:
            self.until_healthy()
        except TimeoutError:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()

    def addresses(self, port: str) -> str:
        return ",".join(node.addresses[port] for node in self.nodes)

    def status(self) -> dict[str, Any]:
        """What the nodes say of the cluster; nothing while that fails."""
        ask = [self.duramen, "cluster", "status", "--json", f"--addr={self.addresses('rpc')}"]
        answer = subprocess.run(ask, capture_output=True, text=True, timeout=60, check=False)
        return json.loads(answer.stdout) if answer.returncode == 0 else {}

    def until_healthy(self) -> None:
        """Waits until all nodes are there, and their replicas have all records."""

        def is_healthy() -> bool:
            status = self.status()
            return bool(status.get("healthy")) and len(status["nodes"]) == len(self.nodes)

        wait("a healthy cluster", 60, is_healthy)

    def leader(self, topic: str, partition: int = 0) -> Node:
        """The node that leads a partition."""
        status = self.status()
        names = {node["id"]: node["name"] for node in status["nodes"]}
        partitions = next(one["partitions"] for one in status["topics"] if one["name"] == topic)
        name = names[partitions[partition]["leader"]]
        return next(node for node in self.nodes if node.name == name)
