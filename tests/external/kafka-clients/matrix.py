"""Kafka's clients, one after the other, against one node and against three.

usage: matrix.py DURAMEN INSTALLED [TRIAL…] [CLIENT…] [1|3]

INSTALLED is where .ci/check kafka-clients keeps the clients. Further words choose trials, clients and numbers of nodes;
by default all run. The trials are `records` (trial.py), `holes`, `transactions` and, with one node, `passwords`.
"""

import itertools
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka import KafkaException

import holes
import java_tools
import passwords
import transactions
from nodes import Cluster
from programs import Client, clients
from trial import Trial

HERE = Path(__file__).parent
PINNED = ("../requirements.txt", "go/go.mod", "js/package.json", "java/pom.xml")
TRIALS = ("records", "holes", "transactions", "passwords")
COUNTS = ("1", "3")


def versions() -> str:
    """Names of clients, each with its version somewhere behind it."""
    kcat = subprocess.run(["kcat", "-V"], capture_output=True, text=True, check=True).stdout
    return "\n".join([kcat, *((HERE / file).read_text() for file in PINNED)])


def records(client: Client, cluster: Cluster, installed: Path, errors: Path) -> str:
    trial = Trial(client, cluster, errors)
    seen = [trial.run()]
    if client.name == "kafka-tools":
        nodes = cluster.addresses("kafka")
        seen.append(java_tools.count(installed, nodes, trial.topic, trial.sent, errors.parent))
        seen.append(java_tools.run(installed, nodes))
    return ", ".join(seen)


def attempt(trial: str, client: Client, cluster: Cluster, installed: Path, directory: Path) -> tuple[bool, str]:
    """Whether the client can do it all, and what was seen."""
    errors = directory / f"{client.name}.err"
    errors.touch()
    try:
        if trial == "records":
            return True, records(client, cluster, installed, errors)
        if trial == "passwords":
            return True, passwords.run(client, cluster.duramen, installed, errors)
        return True, (holes if trial == "holes" else transactions).run(client, cluster, errors)
    except (AssertionError, TimeoutError, subprocess.SubprocessError, KafkaException) as error:
        return False, f"FAILED: {error}\n{errors.read_text()[-3000:]}"


def main(duramen: str, tools: str, *words: str) -> None:
    def chosen(among: Sequence[str]) -> Sequence[str]:
        return [one for one in among if one in words] or among

    failed, text, installed = [], versions(), Path(tools).resolve()
    known = {client.name: client for client in clients(installed)}
    if unknown := set(words) - {*TRIALS, *known, *COUNTS}:
        sys.exit(f"kafka-clients: unknown: {', '.join(unknown)}. Choose among {', '.join([*TRIALS, *known, *COUNTS])}")
    for count, trial in itertools.product(map(int, chosen(COUNTS)), chosen(TRIALS)):
        if trial == "passwords" and count > 1:
            continue
        with tempfile.TemporaryDirectory() as place, Cluster(duramen, Path(place), count) as cluster:
            for name in chosen(list(known)):
                is_well, seen = attempt(trial, known[name], cluster, installed, Path(place))
                failed += [] if is_well else [f"{name} ({trial})"]
                version = re.search(rf"{name}.*?(\d+(\.\d+)+)", text, re.DOTALL)
                print(f"{count} nodes  {trial}  {name} {version and version[1]}  {seen}", flush=True)
    if failed:
        sys.exit(f"kafka-clients: failed: {', '.join(failed)}")


if __name__ == "__main__":
    main(*sys.argv[1:])
