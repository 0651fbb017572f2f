"""`Cluster`: nodes of `duramen serve --temporary --nodes N`, which takes a command and answers in a line each."""

import contextlib
import http.client
import json
import selectors
import subprocess
import tempfile
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from ._program import check_strings, find_program, node_environment

# Longer than the program waits for its nodes, so that its reason is the one that is shown.
ANSWER_SECONDS_MAX = 180
HTTP_SECONDS_MAX = 60

Request = Literal["produce", "fetch", "offset-commit", "heartbeat", "end-txn"]


@dataclass(frozen=True)
class ClusterNode:
    """A node as it was when `Cluster` was asked. Addresses are `host:port`."""

    id: int
    """Kafka's broker id, from 1."""
    name: str
    pid: int | None
    """`None` after `kill` or `stop`."""
    kafka: str
    rpc: str
    http: str
    data_dir: Path
    log: Path


@dataclass(frozen=True)
class Fault:
    """A fault on one node, with the arguments of `Cluster.add_fault`."""

    node: int
    request: Request
    error: str | None
    delay: float | None
    lose_answer: bool
    disconnect: bool
    topic: str | None
    client_id: str | None
    times: int
    fired: int
    """How many requests it has hit."""


class Cluster:
    """Starts nodes on free ports in a temporary directory, and waits until they serve.

    `topics` are `NAME` or `NAME:PARTITIONS`. Each node gets `flags` and the variables `env`, but no `DURAMEN_` variable
    of this process. Nodes and directory go at `close`, and when this process ends, in whatever way.
    """

    bootstrap_servers: str
    """Kafka's addresses, with commas. A restart does not change them."""
    schema_registry_url: str
    """The schema registry, at the first node."""
    nodes: tuple[ClusterNode, ...]
    directory: Path

    def __init__(
        self,
        nodes: int = 1,
        *,
        topics: Sequence[str] = (),
        flags: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
        binary: str = "duramen",
    ) -> None:
        check_strings("topics", topics)
        check_strings("flags", flags)
        variables = node_environment(env or {})
        self.binary = find_program(binary)
        command = [self.binary, "serve", "--temporary", f"--nodes={nodes}", *(f"--topic={topic}" for topic in topics)]
        self._lock = threading.Lock()
        with tempfile.TemporaryFile() as errors:
            # In a session of its own it survives a kill of the test runner's process group, and cleans up.
            self._process = subprocess.Popen(
                [*command, *flags],
                env=variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
            try:
                self._ask(None)
            except RuntimeError as error:
                errors.seek(0)
                reason = errors.read().decode(errors="replace").strip() or str(error)
                raise RuntimeError(f"{self.binary} did not start: {reason}") from None

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def node(self, id: int = 1) -> ClusterNode:
        """The node with that broker id."""
        if not 1 <= id <= len(self.nodes):
            raise ValueError(f"there is no node {id}: the ids are 1 to {len(self.nodes)}")
        return self.nodes[id - 1]

    def kill(self, id: int = 1) -> None:
        """Ends a node as `kill -9` does."""
        self._ask(f"kill {self.node(id).id}")

    def stop(self, id: int = 1) -> None:
        """Ends a node by SIGTERM, at which it hands its partitions over."""
        self._ask(f"stop {self.node(id).id}")

    def start(self, id: int = 1) -> None:
        """Starts a node again, with its data and ports but without its faults, and waits until it serves."""
        self._ask(f"start {self.node(id).id}")

    def add_fault(
        self,
        request: Request,
        *,
        error: str | None = None,
        delay: float | None = None,
        lose_answer: bool = False,
        disconnect: bool = False,
        times: int = 1,
        topic: str | None = None,
        client_id: str | None = None,
        node: int | None = None,
    ) -> None:
        """Makes the next `times` requests of a kind fail, on one node or on each that runs. Give one of these:

        `error` is answered instead of the work, such as `NOT_LEADER_OR_FOLLOWER`. `delay` is in seconds, before the
        work. `lose_answer` closes the connection after the work, and `disconnect` before it.
        """
        fields = {
            "request": request,
            "error": error,
            "delay_ms": None if delay is None else round(delay * 1000),
            "lose_answer": lose_answer or None,
            "disconnect": disconnect or None,
            "times": times,
            "topic": topic,
            "client_id": client_id,
        }
        self._call("POST", node, json.dumps({name: value for name, value in fields.items() if value is not None}))

    def faults(self, node: int | None = None) -> list[Fault]:
        """The faults of one node or of all that run, also those that are spent."""
        return self._call("GET", node)

    def clear_faults(self, node: int | None = None) -> None:
        """Removes the faults of one node or of all that run."""
        self._call("DELETE", node)

    def close(self) -> None:
        """Kills the nodes and removes their directory. A second call does nothing."""
        assert self._process.stdin and self._process.stdout
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.close()
        # A process that the test has forked may keep the pipe open.
        self._process.terminate()
        try:
            self._process.wait(ANSWER_SECONDS_MAX)
        finally:
            self._process.kill()
            self._process.stdout.close()

    def _ask(self, command: str | None) -> None:
        with self._lock:
            if self._process.returncode is not None:
                raise RuntimeError(f"cannot {command}: the cluster is closed")
            try:
                answer = json.loads(self._exchange(command))
            except BaseException:
                # A late answer would pass for that of the next command.
                self.close()
                raise
            if "error" in answer:
                raise RuntimeError(f"cannot {command}: {answer['error']}")
            self.bootstrap_servers = answer["kafka"]
            self.directory = Path(answer["dir"])
            self.nodes = tuple(_node(id, node) for id, node in enumerate(answer["nodes"], 1))
            self.schema_registry_url = f"http://{self.nodes[0].http}"

    def _exchange(self, command: str | None) -> bytes:
        assert self._process.stdin and self._process.stdout
        if command is not None:
            with contextlib.suppress(BrokenPipeError):
                self._process.stdin.write(f"{command}\n".encode())
                self._process.stdin.flush()
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            if not selector.select(ANSWER_SECONDS_MAX):
                raise RuntimeError(f"duramen gave no answer in {ANSWER_SECONDS_MAX} s")
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError(f"duramen has ended with code {self._process.wait()}")
        return line

    def _call(self, method: str, id: int | None, body: str | None = None) -> list[Fault]:
        if self._process.returncode is not None:
            raise RuntimeError("cannot reach the faults: the cluster is closed")
        nodes = [node for node in (self.nodes if id is None else [self.node(id)]) if node.pid is not None]
        if not nodes and body is not None:
            raise RuntimeError(f"cannot add a fault to a node that is down: call start({id or 1}) first")
        return [_fault(node.id, fault) for node in nodes for fault in _call_node(node, method, body)]


def _call_node(node: ClusterNode, method: str, body: str | None) -> Any:
    with contextlib.closing(http.client.HTTPConnection(node.http, timeout=HTTP_SECONDS_MAX)) as connection:
        connection.request(method, "/v1/faults", body, {"content-type": "application/json"})
        answer = connection.getresponse()
        text = answer.read().decode(errors="replace")
    if answer.status != 200:
        with contextlib.suppress(ValueError, KeyError, TypeError):
            text = json.loads(text)["error"]["message"]
        kind = ValueError if answer.status == 400 else RuntimeError
        raise kind(f"node {node.id} rejected the request for faults with status {answer.status}: {text}")
    return json.loads(text)["faults"]


def _node(id: int, node: Any) -> ClusterNode:
    addresses = node["kafka"], node["rpc"], node["http"]
    return ClusterNode(id, node["name"], node["pid"], *addresses, Path(node["data_dir"]), Path(node["log"]))


def _fault(node: int, fault: Any) -> Fault:
    return Fault(
        node=node,
        request=fault["request"],
        error=fault.get("error"),
        delay=fault["delay_ms"] / 1000 if "delay_ms" in fault else None,
        lose_answer=fault.get("lose_answer", False),
        disconnect=fault.get("disconnect", False),
        topic=fault.get("topic"),
        client_id=fault.get("client_id"),
        times=fault["times"],
        fired=fault["fired"],
    )
