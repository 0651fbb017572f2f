"""Runs the commands of a check, and creates hosts as network namespaces. Those need `isolated` of lib.sh."""

import itertools
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
BRIDGE = "10.84.0.1"
Word = str | Path
Process = subprocess.Popen[bytes]
started: list[Process] = []


def run(*command: Word, stdin: str = "") -> str:
    """The output of a command that must succeed."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout[-2000:]}{done.stderr}"
    return done.stdout


def succeeds(*command: Word) -> bool:
    return subprocess.run(command, input=b"", capture_output=True, timeout=300).returncode == 0


def start(name: str, *command: Word) -> Process:
    """Starts a command whose output goes to NAME.log."""
    with open(f"{name}.log", "ab") as log:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
    started.append(process)
    return process


def until(what: str, holds: Callable[[], object], seconds: float = 120) -> float:
    """Waits for a condition, and returns how long that took."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < seconds, f"not within {seconds} s: {what}"
        time.sleep(0.2)
    return time.monotonic() - begun


def replace_file(path: str, text: str) -> None:
    """Shows these processes another content of a system file."""
    own = Path(Path(path).name)
    own.write_text(text)
    run("mount", "--bind", own, path)


@contextmanager
def network() -> Iterator[None]:
    """Makes the bridge and enters an empty directory."""
    assert os.getpid() == 1, "run this with .ci/check, which gives it namespaces of its own"
    for name in [name for name in os.environ if name.upper().endswith("_PROXY") or name.startswith("DURAMEN_")]:
        del os.environ[name]
    run("ip", "link", "add", "name", "bridge0", "address", "02:00:00:00:00:01", "type", "bridge", "mcast_snooping", "0")
    run("ip", "address", "add", f"{BRIDGE}/16", "dev", "bridge0")
    run("ip", "link", "set", "bridge0", "up")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work:
        os.chdir(work)
        with supervised():
            yield


@contextmanager
def supervised() -> Iterator[None]:
    """Ends all started processes. After a failure it shows the ends of their logs."""
    try:
        yield
    except (Exception, SystemExit):
        for log in sorted(Path().glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()[-8:]
            print(f"== {log}", *(line[:400] for line in lines), sep="\n", file=sys.stderr)
        raise
    finally:
        for process in started:
            process.kill()
            process.wait()


def run_steps(steps: Mapping[str, Callable[[], None]], chosen: list[str]) -> None:
    """Runs the chosen steps, or else all, in the order of `steps`."""
    assert set(chosen) <= set(steps), f"the steps are {', '.join(steps)}"
    for name, step in steps.items():
        if name in chosen or not chosen:
            begun = time.monotonic()
            step()
            print(f"{name}: passed in {time.monotonic() - begun:.0f} s", flush=True)


def manual_block(page: str, text: str) -> str:
    """Returns the one code block of a page that contains `text`."""
    blocks: list[str] = re.findall(r"```\w*\n(.*?)```", (DEPLOY.parent / "docs" / page).read_text(), re.DOTALL)
    [block] = [block for block in blocks if text in block]
    return block


class Host:
    """A namespace with an address that no host had before."""

    numbers = itertools.count(2)

    def __init__(self, ip: str = "") -> None:
        number = next(self.numbers)
        self.name, self.ip = f"host{number}", ip or f"10.84.1.{number}"
        self.enter = ["nsenter", f"--net=/run/netns/{self.name}"]
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", "name", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "link", "set", self.name, "master", "bridge0", "up")
        inside = f"address add {self.ip}/16 dev eth0\nlink set eth0 up\nlink set lo up\n"
        run(*self.enter, "ip", "-batch", "-", stdin=inside)

    def unplug(self) -> None:
        """From now on, packets to this host get no answer of any kind."""
        run("ip", "link", "delete", self.name)

    def serve(self, duramen: str, name: str, seed: "Host", *flags: Word) -> Process:
        """Starts a node without TLS in the cluster of `seed`."""
        ports = {"rpc": 8400, "gossip": 8401, "http": 8080, "kafka": 9092}
        own = [f"--{kind}-addr={self.ip}:{port}" for kind, port in ports.items()]
        own += [f"--node-name={name}", f"--data-dir={self.name}", "--insecure-listen"]
        own += [] if seed is self else [f"--join={seed.ip}:8401"]
        return start(self.name, *self.enter, duramen, "serve", *own, *flags)
