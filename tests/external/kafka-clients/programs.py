"""The clients, and how their programs are called.

A program takes `COMMAND NODES TOPIC …`. `Client` says what its commands do. With SASL_MECHANISM in its environment it
signs in as SASL_USER with SASL_PASSWORD, over TLS with the CA in the file SASL_CA.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import java_tools
from nodes import wait

HERE = Path(__file__).parent
# Some clients wait for 30 s for an answer that they missed, several times after a failure.
PATIENCE_S = 120
ISOLATIONS = ("read_committed", "read_uncommitted")


class Client(NamedTuple):
    """A client's commands. {nodes}, {topic}, {replicas} and {group} are filled in."""

    name: str
    # Makes a topic of three partitions.
    create: str
    # Sends the lines of its input, and ends with 0 only if all are acknowledged.
    produce: str
    # Prints records as a member of a group that begins at the start, until SIGTERM.
    consume: str
    # What makes `produce` idempotent, where that is not its default.
    idempotent: str
    # A program with two more commands, which run until it is killed.
    # `read NODES TOPIC ISOLATION START…`, with an offset for each partition, prints `PARTITION OFFSET KEY VALUE`, with
    # NULL for no value. If the client can tell that it is at the end, it prints `end PARTITION OFFSET`.
    # `transact NODES TOPIC [GROUP]` has the topic's name as its id. For each line of its input it prints `ok` or an
    # error: `init`, `begin`, `send PARTITION VALUE`, `commit`, `abort`, and `position OFFSET` in the topic GROUP.
    program: str


def program(name: str, command: str, idempotent: str = "") -> Client:
    """A client whose program is in a folder beside this file."""
    create = f"{command} create {{nodes}} {{topic}} {{replicas}}"
    produce, consume = (f"{command} {does} {{nodes}} {{topic}}" for does in ("produce", "consume"))
    return Client(name, create, produce, consume + " {group}", idempotent, command)


def old_kafka_python(installed: Path) -> Client:
    """kafka-python 2.0.2. Of its program only `produce` and `consume` work."""
    python = f"env PYTHONPATH={installed}/old-python {sys.executable}"
    return program("kafka-python", f"{python} {HERE}/python/kafka_python.py")


def clients(installed: Path) -> list[Client]:
    python, java = f"{sys.executable} {HERE}/python", java_tools.command(installed)
    to = " --bootstrap-server {nodes} --topic {topic} "
    return [
        Client(
            "kcat",
            # It has no command for that: the node creates topics on first use.
            "kcat -b {nodes} -L -t {topic}",
            "kcat -b {nodes} -P -t {topic}",
            "kcat -b {nodes} -G {group} -X auto.offset.reset=earliest -q -u {topic}",
            " -X enable.idempotence=true",
            f"{python}/kcat.py",
        ),
        program("confluent-kafka", f"{python}/confluent.py", " idempotent"),
        program("kafka-python", f"{python}/kafka_python.py"),
        program("aiokafka", f"{python}/aio_kafka.py", " idempotent"),
        program("franz-go", f"{installed}/go/franz"),
        program("sarama", f"{installed}/go/sarama", " idempotent"),
        program("kafkajs", f"node {installed}/js/kafkajs.js", " idempotent"),
        Client(
            "kafka-tools",
            java + "TopicCommand --create --partitions 3 --replication-factor {replicas}" + to,
            java + "ConsoleProducer" + to,
            java + "consumer.ConsoleConsumer --group {group} --from-beginning" + to,
            "",
            f"{java.rpartition(' ')[0]} {HERE}/java/Program.java",
        ),
    ]


class Running(NamedTuple):
    """A program that runs, and the file of what it prints."""

    process: subprocess.Popen[str]
    printed: Path

    def lines(self) -> list[str]:
        return self.printed.read_text().rpartition("\n")[0].splitlines()

    def ask(self, line: str) -> str:
        """Gives it a line, and waits for the line that it prints then."""
        before = len(self.lines())
        print(line, file=self.process.stdin, flush=True)
        wait(f"the answer to `{line}`", PATIENCE_S, lambda: len(self.lines()) > before or self.has_ended())
        return self.lines()[before]

    def has_ended(self) -> bool:
        """Fails if so."""
        assert self.process.poll() is None, f"{self.process.args!r} ended with {self.process.returncode}"
        return False


@contextmanager
def running(command: str, errors: Path, environment: Mapping[str, str] | None = None) -> Iterator[Running]:
    """Runs a command, and those that it starts, until the block is left."""
    printed = errors.with_suffix(f".{len(list(errors.parent.iterdir()))}.out")
    with printed.open("w") as out, errors.open("a") as err:
        pipe = subprocess.PIPE
        process = subprocess.Popen(
            command.split(), stdin=pipe, stdout=out, stderr=err, text=True, env=environment, start_new_session=True
        )
    try:
        yield Running(process, printed)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
