"""Real nodes for tests, as processes on free ports of this machine."""

import json
import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from ._program import check_strings, find_program, neutral_environment
from ._temporary import Cluster, ClusterNode, Fault

__all__ = ["Cluster", "ClusterNode", "Fault", "Node"]

START_SECONDS_MAX = 60
LOG_CHARS_SHOWN = 2_000


class Node:
    """Starts `duramen serve` with its data and log in `directory`, and waits until it is ready.

    `flags` are added to the command. The node gets no `DURAMEN_` variable of this process.
    """

    url: str
    """Of the HTTP port, for `Client`."""
    ports: dict[str, str]
    """The addresses `http`, `rpc` and `kafka`."""
    process: "subprocess.Popen[bytes]"

    def __init__(
        self, directory: str | os.PathLike[str], *, binary: str = "duramen", flags: Sequence[str] = ()
    ) -> None:
        check_strings("flags", flags)
        self.binary = find_program(binary)
        self.directory = Path(directory).absolute()
        self.directory.mkdir(parents=True, exist_ok=True)
        self.log = self.directory / "node.log"
        ports = self.directory / "data" / "ports.json"
        # A node that was killed has left its file.
        ports.unlink(missing_ok=True)
        command = [self.binary, "serve", f"--data-dir={ports.parent}"]
        command += [f"--{port}-addr=127.0.0.1:0" for port in ("rpc", "http", "kafka", "gossip")]
        variables = neutral_environment()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*command, *flags], cwd=self.directory, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            self.ports = self._wait_for(ports)
        except BaseException:
            self.kill()
            raise
        has_tls = any(flag.startswith("--tls-dir") for flag in flags)
        self.url = f"{'https' if has_tls else 'http'}://{self.ports['http']}"

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        """Ends the node as `kill -9` does. A new `Node` in the same directory has its data, and other ports."""
        self.process.kill()
        self.process.wait()

    def _wait_for(self, ports: Path) -> dict[str, str]:
        ends = time.monotonic() + START_SECONDS_MAX
        while not ports.exists():
            if self.process.poll() is not None or time.monotonic() > ends:
                log = self.log.read_text(errors="replace")[-LOG_CHARS_SHOWN:]
                raise RuntimeError(f"the node did not start; {self.log} ends with:\n{log}")
            time.sleep(0.005)
        listed = json.loads(ports.read_text())
        return {name: listed[name] for name in ("http", "rpc", "kafka") if name in listed}
