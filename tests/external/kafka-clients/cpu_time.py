"""The CPU time of processes and their threads, as Linux counts it."""

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path


def read_stat(directory: Path) -> tuple[str, float]:
    """The name and the CPU seconds of the process or thread that has this directory below /proc."""
    # The name is in parentheses, and may contain spaces and parentheses itself.
    name, _, fields = (directory / "stat").read_text().partition("(")[2].rpartition(")")
    user_ticks, system_ticks = fields.split()[11:13]
    return name, (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")


def process_seconds(pid: int) -> float:
    """The CPU time of a process, including that of its threads that have ended."""
    return read_stat(Path(f"/proc/{pid}"))[1]


def thread_seconds(pid: int) -> dict[str, float]:
    """The CPU time of a process's running threads, summed by their names. Linux cuts a name to 15 bytes."""
    by_name: dict[str, float] = defaultdict(float)
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            name, seconds = read_stat(thread)
            by_name[name] += seconds
    return dict(by_name)
