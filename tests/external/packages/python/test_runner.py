"""What happens when pytest fails, or is killed."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from support import is_running, output, until

NEVER_ENDS = """
import json, pathlib, signal, pytest

@pytest.mark.duramen(nodes={nodes})
def test_waits(duramen_cluster):
    pathlib.Path("new").write_text(json.dumps([node.pid for node in duramen_cluster.nodes]))
    pathlib.Path("new").rename("pids")
    signal.pause()
"""


@pytest.mark.parametrize(("kill", "nodes"), [(os.kill, 3), (os.killpg, 1)])
def test_nothing_remains_after_kill_9(kill: Callable[[int, int], None], nodes: int, tmp_path: Path) -> None:
    (tmp_path / "test_waits.py").write_text(NEVER_ENDS.format(nodes=nodes))
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    variables = {**os.environ, "TMPDIR": str(temporary)}
    with subprocess.Popen([sys.executable, "-m", "pytest"], cwd=tmp_path, env=variables, start_new_session=True) as run:
        try:
            until(lambda: (tmp_path / "pids").exists() or run.poll() is not None)
            pids = json.loads((tmp_path / "pids").read_text())
            assert len(pids) == nodes and all(map(is_running, pids)) and any(temporary.glob("duramen-*"))
            kill(run.pid, signal.SIGKILL)
        finally:
            run.kill()
    until(lambda: not any(map(is_running, pids)) and not any(temporary.glob("duramen-*")))


def test_a_failed_test_shows_the_log(tmp_path: Path) -> None:
    (tmp_path / "test_fails.py").write_text("def test_fails(duramen_cluster):\n    assert False\n")
    shown = output(sys.executable, "-m", "pytest", tmp_path, code=1)
    assert "127.0.0.1" in shown.partition("log of duramen's node 1")[2], shown
