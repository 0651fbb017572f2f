"""Nodes with TLS and access control, each of which runs the released program or the new one."""

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodes import PORTS, free_port

SETTINGS = """
tls = { dir = "%s" }
access = { enabled = true, admins = ["root"] }
gossip = { key = "%s" }
"""
COMMAND_SECONDS_MAX = 120
NO_PERMISSION = 77


@dataclass(frozen=True)
class Program:
    path: str


class Node:
    """A directory and its addresses."""

    def __init__(self, home: Path, name: str, directory: str, join: "Node | None" = None) -> None:
        self.home, self.name, self.directory, self.join = home, name, home / directory, join
        self.addresses = {port: f"127.0.0.1:{free_port()}" for port in PORTS}

    def start(self, program: Program) -> None:
        settings = self.home / f"{self.name}.toml"
        settings.write_text(SETTINGS % (self.home / "tls/nodes" / self.name, "5a" * 32))
        words = [program.path, "serve", f"--config={settings}", f"--data-dir={self.directory}"]
        words += [f"--node-name={self.name}", *([f"--join={self.join.addresses['gossip']}"] if self.join else [])]
        words += [f"--{port}-addr={self.addresses[port]}" for port in PORTS]
        store = {"DURAMEN_STORE_URL": str(self.home / "store")}
        with self.directory.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | store)

    def stop(self) -> None:
        self.process.terminate()
        code = self.process.wait(60)
        assert code == 0, f"{self.name} has ended with code {code}"

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@dataclass(frozen=True)
class Client:
    """One program with the certificate of one name."""

    program: Program
    home: Path
    name: str
    nodes: list[Node]

    def addresses(self, port: str) -> str:
        return ",".join(node.addresses[port] for node in self.nodes)

    def words(self, *words: str) -> list[str]:
        flags = [f"--rpc-addr={self.addresses('rpc')}", f"--tls-dir={self.file('')}"]
        return [self.program.path, *words, *flags]

    def attempt(self, *words: str, text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.words(*words), input=text, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False
        )

    def run(self, *words: str, text: str = "") -> str:
        done = self.attempt(*words, text=text)
        assert done.returncode == 0, (words, done.returncode, done.stderr)
        return done.stdout

    def ask(self, *words: str) -> Any:
        return json.loads(self.run(*words, "--json"))

    def read(self, topic: str, *flags: str) -> list[str]:
        return self.run("consume", topic, "--consistency=linearizable", *flags).splitlines()

    def file(self, name: str) -> str:
        return str(self.home / "tls/clients" / self.name / name)

    def kafka(self, settings: dict[str, Any]) -> dict[str, Any]:
        """The settings for librdkafka."""
        return settings | {
            "bootstrap.servers": self.addresses("kafka"),
            "security.protocol": "SSL",
            "ssl.ca.location": self.file("ca.pem"),
            "ssl.certificate.location": self.file("client.pem"),
            "ssl.key.location": self.file("client-key.pem"),
            # It reports each node that stops as an error.
            "log_level": 2,
        }


def make_certificates(program: Program, home: Path) -> None:
    rows = [["init", "--node-name=unused"]]
    rows += [["node", name] for name in ("n1", "n2", "n3")] + [["client", name] for name in ("root", "app", "stranger")]
    for row in rows:
        subprocess.run([program.path, "tls", *row, f"--dir={home / 'tls'}"], capture_output=True, check=True)
