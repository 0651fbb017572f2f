"""Waiting, and commands."""

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

PATIENCE = 60


def until(holds: Callable[[], object]) -> None:
    ends = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < ends, "the state was not reached"
        time.sleep(0.02)


def is_running(pid: int | None) -> bool:
    assert pid is not None
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def output(*command: str | Path, code: int = 0) -> str:
    """Standard output and standard error of a command that must end with `code`."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=3 * PATIENCE)
    assert done.returncode == code, done.stdout
    return done.stdout
