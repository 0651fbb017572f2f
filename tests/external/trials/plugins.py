"""The sample plugins behind every front end, also while they are killed. Run by .ci/check plugins."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from kafka import KafkaProducer
from kafka.errors import InvalidRecordError
from nodes import Cluster, Node, wait

from commands import ask, command, post, run

BAD, REASON = '{"id": 1, "quantity": 0}', "$.quantity: violates minimum 1"


def pids(node: Node) -> dict[str, int]:
    return {one["name"]: one["pid"] for one in ask(node, "plugin", "list")["plugins"] if one["pid"]}


def calls(node: Node) -> None:
    assert run(node, "plugin", "call", "greeter") == "Hello there!\n"
    assert run(node, "plugin", "doc", "greeter") == "greeter [NAME]: says hello.\n"
    assert abs(int(run(node, "plugin", "call", "curtime", "%s")) - time.time()) < 60
    assert REASON in run(node, "plugin", "call", "schema", "orders", BAD, code=1)


def rejections(node: Node) -> None:
    run(node, "topic", "create", "orders", "--set", "plugins=schema,curtime")
    assert REASON in run(node, "produce", "orders", BAD, code=64)
    for value, reason in [(BAD, REASON), ("{", "not JSON"), ("NaN", "not JSON"), ("[" * 99_999, "too deeply")]:
        status, body = post(node, "orders", value)
        assert status == 400 and reason in body, body
    producer = KafkaProducer(bootstrap_servers=node.addresses["kafka"], compression_type="gzip")
    producer.send("orders", b'{"id": 1}').get(30)
    producer.send("orders", b'{"id": 2}').get(30)
    try:
        producer.send("orders", BAD.encode()).get(30)
        raise AssertionError("the record was stored")
    except InvalidRecordError as error:
        assert REASON in str(error), error
    producer.close()
    stored = [json.loads(line) for line in run(node, "consume", "orders", "--format=json").splitlines()]
    assert [record["value"] for record in stored] == ['{"id": 1}', '{"id": 2}'], stored
    assert all("received-at" in str(record["headers"]) for record in stored), stored


def killed_in_a_stream(node: Node, topic: str, gate: Path) -> None:
    """The topic is named after its setting. Either way every good record is stored once, and in order."""
    run(node, "topic", "create", topic, "--set", "plugins=schema", "--set", f"plugin_unavailable={topic}")
    lines = [f'{{"id": {number}}}\n' for number in range(600)]
    with subprocess.Popen(command(node, "produce", topic), stdin=subprocess.PIPE, text=True, bufsize=1) as producer:
        assert producer.stdin
        producer.stdin.writelines(lines[:200])
        wait("the first records", 30, lambda: run(node, "consume", topic))
        before = pids(node)["schema"]
        os.kill(before, signal.SIGSTOP)  # so that it dies with records in progress
        producer.stdin.writelines(lines[200:400])
        time.sleep(0.2)
        with gate.open() as held:
            # Only a record that arrives before the new process is skipped, so that process waits for it.
            fcntl.flock(held, fcntl.LOCK_EX if topic == "skip" else fcntl.LOCK_SH)
            os.kill(before, signal.SIGKILL)
            killed = time.monotonic()
            status, body = post(node, topic, BAD)
        producer.stdin.writelines(lines[400:])
        wait("a new process", 30, lambda: pids(node).get("schema", before) != before)
        print(f"{topic}: back after {time.monotonic() - killed:.2f} s; a bad record meanwhile: status {status}")
    stored = run(node, "consume", topic)
    assert (BAD in stored) == (status < 300) == (topic == "skip"), body
    assert producer.returncode == 0 and stored.replace(f"{BAD}\n", "") == "".join(lines)
    wait("checks again", 30, lambda: post(node, topic, BAD)[0] == 400)


def has_ended(pid: int) -> bool:
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return True


def main(duramen: str, curtime: str, directory: Path) -> None:
    schema = Path("examples/plugins/schemas/orders.json").read_text()
    for topic, encoding in [("orders", "utf-8"), ("reject", "utf-8-sig"), ("skip", "utf-16")]:
        (directory / f"{topic}.json").write_text(schema, encoding)
    samples = "target/plugins/bin/python -B examples/plugins"
    gate = directory / "gate"
    gate.touch()
    validator = f"sh -c 'flock --shared {gate} true && exec {samples}/schema.py {directory}'"
    programs = f"greeter={samples}/greeter.py,schema={validator},curtime={curtime}"
    os.environ["DURAMEN_PLUGINS_PROGRAMS"] = programs
    with Cluster(duramen, directory, 1) as cluster:
        node = cluster.nodes[0]
        wait("three plugins", 30, lambda: len(pids(node)) == 3)
        calls(node)
        rejections(node)
        killed_in_a_stream(node, "reject", gate)
        killed_in_a_stream(node, "skip", gate)
        running = pids(node).values()
    wait("the plugins of a killed node end", 30, lambda: all(map(has_ended, running)))
    print("plugins: ok")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as home:
        main(sys.argv[1], sys.argv[2], Path(home))
