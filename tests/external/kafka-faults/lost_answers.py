"""A lost answer on request, with real producers; and a node that must reject faults.

usage: lost_answers.py PATH/TO/duramen TOOLS

A producer takes `NODES TOPIC idempotent|plain`. It sends the record `paid` once, and prints the offset that it is told.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

DURAMEN, TOOLS = sys.argv[1:]
HERE = Path(__file__).parent
PRODUCERS = {
    "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{TOOLS}/java/*:{TOOLS}/classes", "Produce"],
    "librdkafka": [sys.executable, f"{HERE}/produce.py"],
    "franz-go": [f"{TOOLS}/produce"],
}
COPIES = {"idempotent": 1, "plain": 2}
Node = dict[str, str]


def attempt(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input="", capture_output=True, text=True, timeout=120)


def run(*command: str) -> str:
    done = attempt(*command)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stderr[-2000:]}"
    return done.stdout


def http(node: Node, method: str, fault: dict[str, object] | None = None) -> tuple[int, Any]:
    connection = HTTPConnection(node["http"], timeout=30)
    body = json.dumps(fault) if fault else None
    connection.request(method, "/v1/faults", body, {"Content-Type": "application/json"})
    with connection.getresponse() as answer:
        return answer.status, json.load(answer)


@contextmanager
def temporary(count: int) -> Iterator[list[Node]]:
    topics = [f"--topic={name}-{kind}" for name in PRODUCERS for kind in COPIES]
    command = [DURAMEN, "serve", "--temporary", f"--nodes={count}", *topics]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout
        yield json.loads(process.stdout.readline())["nodes"]


@contextmanager
def ordinary(*flags: str) -> Iterator[Node]:
    addresses = [f"--{port}-addr=127.0.0.1:0" for port in ("rpc", "http", "gossip", "kafka")]
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile() as log:
        command = [DURAMEN, "serve", f"--data-dir={directory}", *addresses, *flags]
        with subprocess.Popen(command, stdout=log, stderr=log) as process:
            try:
                ports, end = Path(directory, "ports.json"), time.monotonic() + 60
                while not ports.exists():
                    assert process.poll() is None and time.monotonic() < end, f"{command} does not start"
                    time.sleep(0.05)
                node = json.loads(ports.read_text())
                run(DURAMEN, "cluster", "health", "--exit-when-healthy", f"--addr={node['rpc']}")
                run(DURAMEN, "topic", "create", "orders", f"--addr={node['rpc']}")
                yield node
            finally:
                process.kill()


def copies(nodes: list[Node], name: str, topic: str, kind: str) -> int:
    """Lets a producer send its record. Returns how often it is stored."""
    offset = run(*PRODUCERS[name], ",".join(node["kafka"] for node in nodes), topic, kind)
    stored = run(DURAMEN, "consume", topic, f"--addr={nodes[0]['rpc']}").split()
    assert set(stored) == {"paid"} and offset == f"{len(stored) - 1}\n", f"{name} was told {offset!r} of {stored}"
    return len(stored)


def check_producer(nodes: list[Node], name: str, kind: str) -> None:
    topic = f"{name}-{kind}"
    for node in nodes:
        run(DURAMEN, "fault", "add", "produce", "--lose-answer", f"--topic={topic}", f"--addr={node['rpc']}")
    stored = copies(nodes, name, topic, kind)
    fired = sum(fault["fired"] for node in nodes for fault in http(node, "GET")[1]["faults"])
    print(f"{len(nodes)} node(s), {name}, {kind}: {fired} answer lost, {stored} stored", flush=True)
    assert (fired, stored) == (1, COPIES[kind])
    for node in nodes:
        assert http(node, "DELETE") == (200, {"faults": []})


def check_permission() -> None:
    fault: dict[str, object] = {"request": "produce", "lose_answer": True}
    with ordinary() as node:
        done = attempt(DURAMEN, "fault", "add", "produce", "--lose-answer", f"--addr={node['rpc']}")
        assert done.returncode != 0 and "--allow-faults" in done.stderr, done
        status, error = http(node, "POST", fault)
        assert status == 409 and "--allow-faults" in str(error), (status, error)
        assert copies([node], "librdkafka", "orders", "plain") == 1, "a rejected fault has happened"
    with ordinary("--allow-faults") as node:
        assert http(node, "POST", fault)[0] == 200
        assert copies([node], "librdkafka", "orders", "plain") == 2, "--allow-faults has no effect"
    print(f"without --allow-faults, the command fails and HTTP answers {status}", flush=True)


def check_limits() -> None:
    """Those that docs/build/faults.md names."""
    with temporary(1) as [node]:
        assert http(node, "POST", {"request": "fetch", "delay_ms": 600_001})[0] == 400
        for _ in range(64):
            assert http(node, "POST", {"request": "fetch", "delay_ms": 600_000})[0] == 200
        assert http(node, "POST", {"request": "fetch", "delay_ms": 1})[0] == 409
    print("a node takes 64 faults, and delays of up to 10 minutes", flush=True)


if __name__ == "__main__":
    for count in (1, 3):
        with temporary(count) as cluster:
            for producer in PRODUCERS:
                for mode in COPIES:
                    check_producer(cluster, producer, mode)
    check_permission()
    check_limits()
