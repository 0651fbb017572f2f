"""The programs of docs/build/python.md, exactly as the page prints them."""

import contextlib
import gzip
import json
import os
import re
import sys
from pathlib import Path
from typing import Any

import pytest
from support import PATIENCE, output, program, until

from duramen.testing import Node


@pytest.fixture
def page(pytestconfig: pytest.Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """The page's text. Its programs are in the current directory, under the names in their first lines."""
    text = Path(pytestconfig.getoption("manual")).read_text(encoding="utf-8")
    for code, name in re.findall(r"^```python\n(# (\S+)\n.*?)^```", text, re.MULTILINE | re.DOTALL):
        (tmp_path / name).write_text(code)
    monkeypatch.chdir(tmp_path)
    return text


def test_the_programs_are_short_and_typed_and_the_test_passes(page: str, pytestconfig: pytest.Config) -> None:
    assert len(Path("worker.py").read_text().splitlines()) <= 10
    output(sys.executable, "-m", "mypy", "--strict", ".")
    output(sys.executable, "-m", "pytest", "test_mail.py", f"--duramen={pytestconfig.getoption('duramen')}")


def start_cluster(binary: str, stack: contextlib.ExitStack) -> list[Node]:
    """Three nodes, in the order of their numbers."""
    nodes = [stack.enter_context(Node("n1", binary=binary, flags=["--node-name=n1"]))]

    def members() -> Any:
        return json.loads(output(binary, "node", "list", "--json", "--addr", nodes[0].ports["rpc"]))

    # The first node is listed with port 0 until its gossip has a port.
    until(lambda: any(not member["gossip_addr"].endswith(":0") for member in members()))
    for name in ("n2", "n3"):
        flags = [f"--node-name={name}", f"--join={members()[0]['gossip_addr']}"]
        nodes.append(stack.enter_context(Node(name, binary=binary, flags=flags)))
        until(lambda: len(members()) == len(nodes))
    return nodes


def submit(*names: str) -> None:
    assert output(sys.executable, "submit.py", *names) == f"{len(names)} jobs\n"


def write(*names: str) -> None:
    for name in names:
        Path("new").write_text(f"content of {name}")
        Path("new").replace(name)


def hold(name: str, stack: contextlib.ExitStack) -> None:
    """Submits a named pipe, and waits until a handler reads it. That handler does not end."""

    def is_read() -> bool:
        with contextlib.suppress(OSError):
            stack.callback(os.close, os.open(name, os.O_WRONLY | os.O_NONBLOCK))
            return True
        return False

    os.mkfifo(name)
    submit(name)
    until(is_read)


def test_no_job_is_lost_when_a_node_and_a_worker_are_killed(
    page: str, tmp_path: Path, pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    binary = pytestconfig.getoption("duramen")
    early, later = [f"early-{n}" for n in range(100)], [f"later-{n}" for n in range(30)]
    write(*early, *later)
    with contextlib.ExitStack() as stack:
        nodes = start_cluster(binary, stack)
        monkeypatch.setenv("DURAMEN_URL", ",".join(node.url for node in nodes))
        monkeypatch.setenv("DURAMEN_ADDR", ",".join(node.ports["rpc"] for node in nodes))
        submit()
        output(binary, "cluster", "health", "--exit-when-healthy")
        # Programs begin with the node that leads the queue, and that one is killed.
        leader = json.loads(output(binary, "describe", "files", "--json"))["partitions"][0]["leader"]
        nodes.insert(0, nodes.pop(leader - 1))
        monkeypatch.setenv("DURAMEN_URL", ",".join(node.url for node in nodes))

        first = stack.enter_context(program(tmp_path / "worker.py"))
        hold("held", stack)
        second = stack.enter_context(program(tmp_path / "worker.py"))
        submit(*early)
        until(Path("early-10.gz").exists)
        nodes[0].kill()
        monkeypatch.setenv("DURAMEN_ADDR", ",".join(node.ports["rpc"] for node in nodes[1:]))
        write("held")
        submit(*later)
        first.kill()
        first.wait()

        submit("missing.txt", "late")
        until(lambda: "directory: 'late'" in Path("log").read_text())
        write("late")
        until(lambda: "FileNotFoundError" in output(binary, "queue", "peek", "files/compress.dead"))
        assert f"$ python report.py\n{output(sys.executable, 'report.py')}```" in page
        until(lambda: not json.loads(output(binary, "queue", "stats", "files", "--json"))["queues"])
        second.terminate()
        assert second.wait(PATIENCE) == 0
    for name in [*early, *later, "held", "late"]:
        assert gzip.decompress(Path(f"{name}.gz").read_bytes()).decode() == f"content of {name}"
