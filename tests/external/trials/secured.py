"""A cluster with TLS and access control, and a client for each of its interfaces."""

import http.client
import json
import os
import socket
import ssl
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient
from nodes import Node, start_secured, wait

PATIENCE_S = 300
PASSWORD = "a password for a trial"


def kafka_text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


class KafkaConnection:
    """Speaks the protocol itself, for the loads that would need thousands of real clients."""

    def __init__(self, tls: ssl.SSLContext, node: Node, client_id: str) -> None:
        host, port = node.addresses["kafka"].split(":")
        self.socket = tls.wrap_socket(socket.create_connection((host, int(port)), PATIENCE_S), server_hostname=host)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader, self.client_id = self.socket.makefile("rb"), client_id

    def ask(self, key: int, version: int, body: bytes) -> bytes:
        """Returns the response without its header."""
        frame = struct.pack(">hhi", key, version, 1) + kafka_text(self.client_id) + body
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        return self.reader.read(int.from_bytes(self.reader.read(4)))[4:]


class SecuredCluster:
    """Real Kafka clients sign in as `app`, whom ACLs permit everything. The others have an admin's certificate."""

    def __init__(self, duramen: str, directory: Path, nodes: list[Node]) -> None:
        self.duramen, self.directory, self.nodes = duramen, directory, nodes
        certificates = directory / "tls"
        self.environment = os.environ | {
            "DURAMEN_TLS_DIR": str(certificates),
            "DURAMEN_ADDR": nodes[0].addresses["rpc"],
        }
        self.tls = ssl.create_default_context(cafile=certificates / "ca.pem")
        self.tls.load_cert_chain(certificates / "client.pem", certificates / "client-key.pem")
        self.connection = http.client.HTTPSConnection(nodes[0].addresses["http"], context=self.tls, timeout=PATIENCE_S)
        self.kafka_settings: dict[str, Any] = {
            "bootstrap.servers": ",".join(node.addresses["kafka"] for node in nodes),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(certificates / "ca.pem"),
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "app",
            "sasl.password": PASSWORD,
            "log_level": 0,
        }

    @cached_property
    def admin(self) -> AdminClient:
        return AdminClient(self.kafka_settings)

    def attempt(self, command: str, text: str = "") -> subprocess.CompletedProcess[str]:
        words = [self.duramen, *command.split()]
        return subprocess.run(
            words, input=text, env=self.environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )

    def run(self, command: str, text: str = "") -> str:
        """Returns the output of a command that must succeed. `text` is its input."""
        done = self.attempt(command, text)
        assert done.returncode == 0, f"{command}: exit code {done.returncode}: {done.stderr or done.stdout}"
        return done.stdout

    def http(self, path: str, body: object = None, method: str = "POST") -> str:
        """Returns the response to a request that must succeed. Without a body, the request is a GET."""
        if body is None:
            self.connection.request("GET", path)
        else:
            self.connection.request(method, path, json.dumps(body), {"content-type": "application/json"})
        response = self.connection.getresponse()
        text = response.read().decode()
        assert response.status < 300, f"{path}: status {response.status}: {text}"
        return text

    def apply(self, manifest: object, flags: str = "") -> str:
        file = self.directory / "manifest.yaml"
        file.write_text(json.dumps(manifest, indent=1))
        return self.run(f"apply -f {file} {flags}")

    def until_healthy(self) -> None:
        command = f"cluster health --nodes {len(self.nodes)} --exit-when-healthy"
        wait("a healthy cluster", PATIENCE_S, lambda: self.attempt(command).returncode == 0)

    def leader(self, topic: str) -> Node:
        """Returns the node that leads the topic's first partition."""
        metadata = self.admin.list_topics(topic, PATIENCE_S)
        broker = metadata.brokers[metadata.topics[topic].partitions[0].leader]
        return next(node for node in self.nodes if node.addresses["kafka"].endswith(f":{broker.port}"))


@contextmanager
def secured_cluster(duramen: str, count: int, toml: str = "") -> Iterator[SecuredCluster]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        nodes = start_secured(duramen, Path(directory), stack, count, toml)
        cluster = SecuredCluster(duramen, Path(directory), nodes)
        cluster.until_healthy()
        cluster.run("user add app", PASSWORD)
        cluster.run("acl add app * produce,consume,create,alter,delete,describe")
        cluster.run("acl add app group:* All")
        yield cluster
