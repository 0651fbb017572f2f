"""A client signs in by SCRAM over TLS, without a certificate of its own, and not with a wrong password.

kafka-python also does so in its release 2.0.2, which sends raw tokens after `SaslHandshake` 0, and with `PLAIN` too.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import java_tools
from nodes import Node, wait
from programs import PATIENCE_S, Client, Running, old_kafka_python, running

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
PASSWORD = "s3cret,with=signs"
REJECTED = re.compile(r"authentication.?(failed|error|exception)|SASL.*failed", re.IGNORECASE)
SETTINGS = """
tls = { dir = "%s", client_certificates = "optional" }
access = { enabled = true, admins = ["root"] }
"""


class Trial:
    """Has a node of its own, because wrong passwords slow down all clients of an address."""

    def __init__(self, client: Client, duramen: str, directory: Path, errors: Path) -> None:
        self.client, self.duramen, self.directory, self.errors = client, duramen, directory, errors
        self.tls, self.settings = directory / "tls", directory / "client.properties"
        subprocess.run([duramen, "tls", "init", f"--dir={self.tls}", "--node-name=n1"], capture_output=True, check=True)
        (directory / "node.toml").write_text(SETTINGS % self.tls)
        self.node = Node(duramen, directory, 1, None, f"--config={directory}/node.toml")
        self.nodes = self.node.addresses["kafka"]

    def as_root(self, command: str, text: str = "") -> subprocess.CompletedProcess[str]:
        words = [self.duramen, *command.split(), f"--tls-dir={self.tls}", f"--addr={self.node.addresses['rpc']}"]
        return subprocess.run(words, input=text, capture_output=True, text=True, timeout=PATIENCE_S, check=False)

    def write_settings(self, mechanism: str, user: str, password: str) -> None:
        """For kcat and Java, which do not read them from the environment."""
        lines = ["security.protocol=SASL_SSL", f"sasl.mechanism={mechanism}"]
        if self.client.name == "kcat":
            lines += [f"ssl.ca.location={self.tls}/ca.pem", f"sasl.username={user}", f"sasl.password={password}"]
        else:
            module = "org.apache.kafka.common.security.scram.ScramLoginModule"
            lines += ["ssl.truststore.type=PEM", f"ssl.truststore.location={self.tls}/ca.pem"]
            lines += [f'sasl.jaas.config={module} required username="{user}" password="{password}";']
        self.settings.write_text("".join(f"{line}\n" for line in lines))

    def start(self, command: str, mechanism: str, password: str, user: str) -> AbstractContextManager[Running]:
        self.write_settings(mechanism, user, password)
        command = command.format(nodes=self.nodes, topic="signed", group=mechanism, replicas=1)
        command += f" --command-config {self.settings}" if self.client.name == "kafka-tools" else ""
        variables = {"SASL_MECHANISM": mechanism, "SASL_USER": user, "SASL_PASSWORD": password}
        variables |= {"SASL_CA": f"{self.tls}/ca.pem", "KCAT_CONFIG": str(self.settings)}
        return running(command, self.errors, os.environ | variables)

    def succeed(
        self, command: str, mechanism: str, text: str = "", password: str = PASSWORD, user: str = "alice"
    ) -> str:
        with self.start(command, mechanism, password, user) as one:
            one.process.communicate(text, timeout=PATIENCE_S)
            assert one.process.returncode == 0, f"{command} ended with {one.process.returncode}"
            return one.printed.read_text()

    def is_rejected(self, command: str, mechanism: str, password: str, user: str = "alice") -> None:
        """Some clients try again without end, so this waits for the error's text."""
        before = len(self.errors.read_text())
        with self.start(command, mechanism, password, user) as one:
            assert one.process.stdin
            one.process.stdin.write("never\n")
            one.process.stdin.close()

            def said() -> str:
                return self.errors.read_text()[before:] + one.printed.read_text()

            wait(f"the error for a wrong password of {mechanism}", PATIENCE_S, lambda: REJECTED.search(said()))

    def until_consumed(self, mechanism: str, value: str) -> None:
        with self.start(self.client.consume, mechanism, PASSWORD, "alice") as one:
            wait("reading as a member", PATIENCE_S, lambda: value in one.lines() or one.has_ended())

    def run(self, installed: Path) -> str:
        wait("a user", PATIENCE_S, lambda: self.as_root("user add alice", PASSWORD).returncode == 0)
        self.as_root("acl add alice * *").check_returncode()
        self.succeed(self.client.create, MECHANISMS[0])
        for number, mechanism in enumerate(MECHANISMS):
            self.succeed(self.client.produce, mechanism, f"{number}\n")
            self.until_consumed(mechanism, str(number))
        seen = "signs in with both hashes, and not with a wrong password"
        if self.client.name == "kafka-tools":
            for mechanism in MECHANISMS:
                self.write_settings(mechanism, "alice", PASSWORD)
                # Each application counts from the start, and has the name of its topic.
                topic = mechanism.lower()
                self.as_root(f"topic create {topic}").check_returncode()
                self.as_root(f"produce {topic}", "1\n2\n").check_returncode()
                java_tools.count(installed, self.nodes, topic, 2, self.directory, str(self.settings))
            self.change_users(java_tools.command(installed))
            seen += "; so does Kafka Streams; kafka-configs changes users"
        for mechanism in MECHANISMS:
            self.is_rejected(self.client.produce, mechanism, "wrong")
        stored = sorted(self.as_root("consume signed").stdout.split())
        assert stored == ["0", "1"], f"{stored} is stored"
        assert PASSWORD not in self.node.log.read_text(), "the password is in the node's log"
        return seen

    def run_with_raw_tokens(self) -> str:
        wait("a user", PATIENCE_S, lambda: self.as_root("user add alice", PASSWORD).returncode == 0)
        self.as_root("acl add alice * *").check_returncode()
        self.as_root("topic create signed --partitions 3").check_returncode()
        mechanisms = ("PLAIN", *MECHANISMS)
        for mechanism in mechanisms:
            self.succeed(self.client.produce, mechanism, f"{mechanism}\n")
            self.until_consumed(mechanism, mechanism)
        # Raw tokens have no error code: the client sees only that the connection is closed.
        for mechanism in mechanisms:
            with self.start(self.client.produce, mechanism, "wrong", "alice") as one:
                one.process.communicate("never\n", timeout=PATIENCE_S)
                assert one.process.returncode != 0, f"{mechanism} accepts a wrong password"
        stored = sorted(self.as_root("consume signed").stdout.split())
        assert stored == sorted(mechanisms), f"{stored} is stored"
        assert "SASL authentication failed" in self.node.log.read_text(), "the node's log lacks the reason"
        assert PASSWORD not in self.node.log.read_text(), "the password is in the node's log"
        return "so does 2.0.2, also with PLAIN"

    def change_users(self, tools: str) -> None:
        weak, strong = MECHANISMS
        configs = tools + "ConfigCommand --bootstrap-server {nodes} --entity-type users --entity-name bob"
        topics = tools + "TopicCommand --bootstrap-server {nodes} --list"
        self.as_root("acl add bob signed consume").check_returncode()
        self.succeed(f"{configs} --alter --add-config {weak}=[iterations=8192,password=first]", strong)
        assert "signed" in self.succeed(topics, weak, password="first", user="bob")
        self.is_rejected(topics, strong, "first", "bob")
        self.succeed(f"{configs} --alter --add-config {weak}=[password=second],{strong}=[password=third]", strong)
        described = self.succeed(f"{configs} --describe", strong)
        assert all(f"{one}=iterations=4096" in described for one in MECHANISMS), described
        self.is_rejected(topics, weak, "first", "bob")
        assert "signed" in self.succeed(topics, strong, password="third", user="bob")
        self.succeed(f"{configs} --alter --delete-config {weak},{strong}", strong)
        assert "bob" not in self.as_root("user list").stdout
        self.is_rejected(topics, strong, "third", "bob")


def run(client: Client, duramen: str, installed: Path, errors: Path) -> str:
    with new_trial(client, duramen, errors) as trial:
        seen = trial.run(installed)
    if client.name == "kafka-python":
        with new_trial(old_kafka_python(installed), duramen, errors) as trial:
            seen += f"; {trial.run_with_raw_tokens()}"
    return seen


@contextmanager
def new_trial(client: Client, duramen: str, errors: Path) -> Iterator[Trial]:
    with tempfile.TemporaryDirectory() as place:
        trial = Trial(client, duramen, Path(place), errors)
        try:
            yield trial
        finally:
            trial.node.kill()
