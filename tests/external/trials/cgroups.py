"""Limits the memory and the CPU time of the processes that a check starts, with cgroups of version 1 or 2. Needs root.

A cgroup is created below the caller's own, so the caller's limits still apply, and no existing cgroup is changed.
Version 2 offers no controllers below a cgroup that has processes. There, set CHECK_CGROUP to the directory of an empty
cgroup that has `memory` and `cpu` in its cgroup.subtree_control.
"""

import os
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
IS_VERSION_2 = (ROOT / "cgroup.controllers").exists()
PERIOD_MICROSECONDS = 100_000


class CgroupsUnavailable(Exception):
    pass


def parent_directory(controller: str) -> Path:
    if IS_VERSION_2 and "CHECK_CGROUP" in os.environ:
        return Path(os.environ["CHECK_CGROUP"])
    hierarchy = "" if IS_VERSION_2 else controller
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if hierarchy in controllers.split(","):
            return ROOT / hierarchy / path.lstrip("/")
    raise CgroupsUnavailable(f"this system has no {controller} controller")


class Cgroup:
    """A new cgroup. Leaving the block removes it, so its processes must have exited by then."""

    def __init__(self, name: str, memory_bytes: int | None = None, cpus: float | None = None) -> None:
        name = f"duramen-check-{os.getpid()}-{name}"
        self.memory = parent_directory("memory") / name
        self.cpu = parent_directory("cpu") / name
        self.directories: list[Path] = []
        try:
            for directory in {self.memory, self.cpu}:
                directory.mkdir()
                self.directories.append(directory)
            self.set_cpus(cpus)
            if memory_bytes is not None:
                self.limit_memory(memory_bytes)
        except OSError as error:
            self.__exit__()
            raise CgroupsUnavailable(f"{error}; the top of {__file__} says what is needed") from error

    def __enter__(self) -> "Cgroup":
        return self

    def __exit__(self, *_: object) -> None:
        for directory in self.directories:
            directory.rmdir()

    def limit_memory(self, limit_bytes: int) -> None:
        """Also turns swapping off, as in a container."""
        (self.memory / ("memory.max" if IS_VERSION_2 else "memory.limit_in_bytes")).write_text(str(limit_bytes))
        swap = self.memory / ("memory.swap.max" if IS_VERSION_2 else "memory.swappiness")
        if swap.exists():
            swap.write_text("0")

    def set_cpus(self, cpus: float | None) -> None:
        """Allows this many CPUs, or any number."""
        quota = None if cpus is None else round(cpus * PERIOD_MICROSECONDS)
        if IS_VERSION_2:
            (self.cpu / "cpu.max").write_text(f"{quota or 'max'} {PERIOD_MICROSECONDS}")
        else:
            (self.cpu / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (self.cpu / "cpu.cfs_quota_us").write_text(str(quota or -1))

    def add(self, pid: int) -> None:
        for directory in self.directories:
            (directory / "cgroup.procs").write_text(str(pid))

    def wrap(self, command: list[str]) -> list[str]:
        """Returns a command that enters the cgroup, and then becomes `command`."""
        for directory in self.directories:
            command = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(directory), *command]
        return command

    def oom_kills(self) -> int:
        lines = (self.memory / ("memory.events" if IS_VERSION_2 else "memory.oom_control")).read_text().splitlines()
        return int(dict(line.split() for line in lines)["oom_kill"])
