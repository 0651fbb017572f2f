"""Waiting, commands, workers in the background, and a proxy that fails as networks and nodes do."""

import contextlib
import http.client
import json
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from duramen import Client, Job, Worker
from duramen.testing import Node

PATIENCE = 60


def until(holds: Callable[[], object]) -> None:
    ends = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < ends, "the state was not reached"
        time.sleep(0.02)


def output(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=2 * PATIENCE)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def drain(client: Client, queue: str = "n/q") -> list[Job]:
    """Finishes the messages that are ready."""
    jobs: list[Job] = []
    Worker(client, queue, jobs.append).run(until_idle=0)
    return jobs


def post(node: Node, path: str, body: object) -> tuple[int, bytes]:
    with contextlib.closing(http.client.HTTPConnection(node.ports["http"], timeout=PATIENCE)) as connection:
        connection.request("POST", path, json.dumps(body))
        answer = connection.getresponse()
        return answer.status, answer.read()


@contextlib.contextmanager
def running(worker: Worker) -> Iterator[Worker]:
    with ThreadPoolExecutor() as threads:
        ended = threads.submit(worker.run)
        try:
            yield worker
        finally:
            worker.stop()
            ended.result(PATIENCE)


@contextlib.contextmanager
def program(script: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """Runs a script in its directory, and appends what it prints to `log` there."""
    with (script.parent / "log").open("ab") as log:
        process = subprocess.Popen([sys.executable, script], cwd=script.parent, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


Fault = int | str | Callable[[], object]


class Proxy(ThreadingHTTPServer):
    """Passes requests to a node. Each takes the next of the `faults` of its path, if there is one:

    a status, which is answered with `retry_after`; "hang"; "lose" or "cut", for an answer that is dropped or
    incomplete; or a function, which is called between the node's answer and the proxy's.
    """

    def __init__(self, node: Node) -> None:
        super().__init__(("127.0.0.1", 0), Relay)
        self.node, self.url = node, f"http://127.0.0.1:{self.server_port}"
        self.faults: dict[str, list[Fault]] = defaultdict(list)
        self.seen: dict[str, list[Any]] = defaultdict(list)
        self.retry_after = "0"
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, *_: object) -> None:
        """Clients and nodes go away on purpose."""


class Relay(BaseHTTPRequestHandler):
    server: Proxy

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        faults = self.server.faults[self.path]
        fault = faults.pop(0) if faults else None
        self.server.seen[self.path].append(request)
        if fault == "hang":
            self.rfile.read()
            return
        is_own = isinstance(fault, int)
        status, body = (fault, b"<b>\x1b[2J") if isinstance(fault, int) else post(self.server.node, self.path, request)
        if callable(fault):
            fault()
        if fault == "lose":
            return
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        if is_own:
            self.send_header("Retry-After", self.server.retry_after)
        self.end_headers()
        self.wfile.write(body[:5] if fault == "cut" else body)

    def log_message(self, *_: object) -> None:
        pass
