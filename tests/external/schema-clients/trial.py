"""The registry's clients against three nodes with TLS and passwords. usage: trial.py DURAMEN TOOLS

Each client's program writes and reads its topics, and prints as JSON what `duramen consume --decode` must show.
indexes.py checks Protobuf's message indexes.
Then fastavro checks the registry's verdicts, and lookups are timed among 1,000 and among 10,000 schemas.
"""

import http.client
import json
import os
import random
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import indexes
import resolution
from nodes import Cluster, Node, start_secured, wait

HERE = Path(__file__).parent
PASSWORD = "s3cret"
# The clients' topics and subjects, and the file that their Protobuf schema imports.
OBJECTS = ("py*", "go*", "js*", "shared_money.proto")


def with_clients(duramen: str, tools: Path, directory: Path, nodes: list[Node]) -> None:
    def as_root(command: str, text: str = "") -> subprocess.CompletedProcess[str]:
        words = [duramen, *command.split(), f"--tls-dir={directory}/tls", f"--addr={nodes[2].addresses['rpc']}"]
        return subprocess.run(words, input=text, capture_output=True, text=True, timeout=90, check=False)

    wait("three nodes", 90, lambda: as_root("cluster health --nodes 3").returncode == 0)
    as_root("user add app", PASSWORD).check_returncode()
    for name in OBJECTS:
        as_root(f"acl add app {name} produce,consume,create,describe").check_returncode()
    as_root("acl add app group:* Read").check_returncode()
    # This client sets the level of each new subject.
    as_root("acl add app js-kafkajs* alter").check_returncode()
    protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{HERE}/protos", f"-I{sysconfig.get_path('purelib')}"]
    outputs = [f"--python_out={directory}", f"--descriptor_set_out={directory}/shop.bin", "--include_imports"]
    subprocess.run([*protoc, *outputs, "shop.proto", "shared/money.proto"], check=True)
    variables = {
        "KAFKA": ",".join(node.addresses["kafka"] for node in nodes),
        "REGISTRIES": ",".join(f"https://{node.addresses['http']}" for node in nodes),
        "SASL_USER": "app",
        "SASL_PASSWORD": PASSWORD,
        "SASL_CA": f"{directory}/tls/ca.pem",
        "NODE_EXTRA_CA_CERTS": f"{directory}/tls/ca.pem",
        "DESCRIPTORS": f"{directory}/shop.bin",
        "PYTHONPATH": str(directory),
    }
    for name, command in {
        "confluent-kafka": [sys.executable, "-B", f"{HERE}/confluent.py"],
        "franz-go": [f"{tools}/franz"],
        "@confluentinc/schemaregistry": ["node", f"{tools}/js/confluent.js"],
        "@kafkajs/confluent-schema-registry": ["node", f"{tools}/js/kafkajs.js"],
    }.items():
        ran = subprocess.run(command, env=os.environ | variables, stdout=subprocess.PIPE, timeout=300, check=True)
        topics = json.loads(ran.stdout)
        for topic, expected in topics.items():
            decoded = as_root(f"consume {topic} --decode --consistency linearizable")
            assert not decoded.stderr, decoded.stderr
            assert [json.loads(line) for line in decoded.stdout.splitlines()] == expected, (decoded.stdout, expected)
        print(f"{name}: writes and reads {', '.join(topics)}; consume --decode prints the same")


class Registry:
    """One connection to a node without TLS."""

    def __init__(self, node: Node) -> None:
        self.connection = http.client.HTTPConnection(node.addresses["http"], timeout=60)
        self.count = 0

    def ask(self, path: str, body: Any = None) -> Any:
        self.connection.request("POST" if body else "GET", path, body and json.dumps(body))
        answer = self.connection.getresponse()
        read = json.loads(answer.read())
        assert answer.status == 200, (path, body, read)
        return read

    def schema(self, number: int) -> dict[str, str]:
        return {"schema": json.dumps({"type": "fixed", "name": f"F{number}", "size": 1})}

    def fill(self, count: int) -> None:
        for number in range(count):
            self.ask(f"/subjects/s{number}/versions", self.schema(number))
        self.count = count

    def lookup_seconds(self) -> float:
        """By id, and by subject and schema."""
        number, began = random.randrange(self.count), time.perf_counter()
        self.ask(f"/schemas/ids/{number + 1}")
        self.ask(f"/subjects/s{number}", self.schema(number))
        return (time.perf_counter() - began) / 2


def with_many(duramen: str, directory: Path) -> None:
    # The nodes inherit it. Otherwise the one that shares a processor with this program answers at another speed.
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    places = [Path(tempfile.mkdtemp(dir=directory)) for _ in range(2)]
    with Cluster(duramen, places[0], 1) as one, Cluster(duramen, places[1], 1) as other:
        small, large = Registry(one.nodes[0]), Registry(other.nodes[0])
        large.fill(10_000)
        small.fill(1_000)
        times = [(small.lookup_seconds(), large.lookup_seconds()) for _ in range(1_000)]
        few, many = (statistics.median(column) * 1e6 for column in zip(*times, strict=True))
        print(f"a lookup takes {few:.0f} µs among 1,000 schemas, and {many:.0f} µs among 10,000")
        assert many < 1.2 * few
        print(resolution.check(small.ask, 2_000))


def main(duramen: str, tools: str) -> None:
    with tempfile.TemporaryDirectory() as place:
        with ExitStack() as stack:
            with_clients(duramen, Path(tools), Path(place), start_secured(duramen, Path(place), stack))
        indexes.check(duramen, Path(tools), Path(tempfile.mkdtemp(dir=place)))
        with_many(duramen, Path(place))


if __name__ == "__main__":
    main(*sys.argv[1:])
