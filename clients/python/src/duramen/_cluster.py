"""A request to any node of a cluster: which failures are repeated, where, and when."""

import json
import logging
import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from ._errors import Error, OutcomeUnknown, Rejected, Unavailable, printable
from ._http import Endpoint, NoResponse, Response
from ._messages import Json

log = logging.getLogger("duramen")

PAUSE_SECONDS_FIRST = 0.05
PAUSE_SECONDS_MAX = 2.0
REASON_CHARS_MAX = 500
# Nothing was stored, and another node or a later time may do.
NOT_NOW = {408, 409, 421, 429, 507}


@dataclass(frozen=True)
class Request:
    path: str
    body: object
    """Bytes are sent as they are, and anything else as JSON."""
    expects: str
    """A field that every successful answer has."""
    repeatable: bool
    """Whether it does no harm if it has its effect twice."""
    timeout: float
    deadline: float
    wait: float = 0
    """How long the node may take on purpose, beyond `timeout`."""
    cancel: threading.Event = field(default_factory=threading.Event)
    method: str = "POST"
    headers: Mapping[str, str] = field(default_factory=lambda: {"Content-Type": "application/json"})
    key: str = ""
    """Follows the path. Errors leave it out."""
    unanswered: threading.Event = field(default_factory=threading.Event)
    """Is set once an attempt has had an unknown outcome."""


@dataclass(frozen=True)
class Failure:
    """What one node made of a request."""

    reason: str
    unknown: bool = False
    status: int | None = None
    final: bool = False
    retry_after: float = 0
    tls_rejected: bool = False


def judge(response: Response, request: Request) -> Json | Failure:
    """The answer in a response, or why there is none."""
    if request.method == "GET" and response.status == 200 and "duramen-offset" in response.headers:
        return {"value": response.body, "headers": response.headers}
    try:
        answer = json.loads(response.body)
    except (ValueError, RecursionError):
        answer = None
    answer, status = answer if isinstance(answer, dict) else {}, response.status
    # An empty queue is 404 with an empty list.
    if request.expects in answer and status in (200, 201, 404, 412):
        return answer
    error = answer.get("error", response.body.decode(errors="replace").strip())
    code = error.get("code") if isinstance(error, dict) else None
    if request.key and code == "no_such_key":
        return {}
    error = str(error.get("message") if isinstance(error, dict) else error)[:REASON_CHARS_MAX]
    if error == "invalid namespace":
        error = "there is no such namespace: `Client.create_namespace` or `duramen queue namespace create` makes one"
    # A node answers 503 also when its leader changes while a message is being stored.
    unknown = status >= 500 and status not in NOT_NOW or status < 300
    if request.key and (status == 503 or request.method == "GET"):
        return Failure(f"{status} {error}", False, status, not unknown and status not in NOT_NOW)
    # The status 409 has other causes too, after which a retry can succeed.
    is_name_taken = request.path == "/ns" and error.startswith("there is a topic of this name")
    lacks_index = bool(request.key) and code == "not_now"
    final = not unknown and status not in NOT_NOW or is_name_taken or lacks_index
    is_seconds = response.retry_after.isascii() and response.retry_after.isdigit()
    retry_after = float(response.retry_after) if is_seconds else 0
    return Failure(f"{status} {error}", unknown and not final, status, final, retry_after)


class Cluster:
    """Stays with a node while it answers, and else asks the others in turn. Threads may share it."""

    def __init__(self, endpoints: Sequence[Endpoint], authorization: Callable[[], str | None]) -> None:
        self._endpoints, self._authorization = endpoints, authorization
        self._current = 0
        self._silent: set[int] = set()

    def close(self) -> None:
        for endpoint in self._endpoints:
            endpoint.close()

    def ask(self, request: Request) -> Json:
        body = request.body if isinstance(request.body, bytes) else json.dumps(request.body, allow_nan=False).encode()
        ends = time.monotonic() + request.deadline
        count = len(self._endpoints)
        failures: dict[int, Failure] = {}
        ready = [0.0] * count
        unknown, pause = False, PAUSE_SECONDS_FIRST
        while True:
            first = self._current % count
            node = min([*range(first, count), *range(first)], key=ready.__getitem__)
            if ready[node] >= ends or request.cancel.wait(max(0, ready[node] - time.monotonic())):
                break
            left = ends - time.monotonic()
            if left <= 0:
                break
            outcome = self._ask_node(node, request, body, min(request.timeout, left) + request.wait)
            if not isinstance(outcome, Failure):
                self._current = node
                return outcome
            failures[node], unknown = outcome, unknown or (outcome.unknown and request.method != "GET")
            if unknown:
                request.unanswered.set()
            if self._current == node:
                self._current = (node + 1) % count
            if outcome.final or sum(failure.tls_rejected for failure in failures.values()) == count:
                raise self._rejection(node, outcome, request, unknown)
            if unknown and not request.repeatable:
                break
            # At random, so that the workers of a node that has failed do not all come at once.
            ready[node] = time.monotonic() + max(outcome.retry_after, pause * random.uniform(0.5, 1))
            pause = min(2 * pause, PAUSE_SECONDS_MAX)
        reasons = "; ".join(self._describe(node, failure) for node, failure in failures.items())
        if not unknown:
            raise Unavailable(f"no node accepted {request.path} within {request.deadline:g} s: {reasons}")
        advice = ". Read the key" if request.key else ". With a unique_key, a message is sent again by itself"
        advice = "" if request.repeatable and not request.key else advice
        raise OutcomeUnknown(f"whether {request.path} had an effect is unknown: {reasons}{advice}")

    def _ask_node(self, node: int, request: Request, body: bytes, timeout: float) -> Json | Failure:
        endpoint = self._endpoints[node]
        headers = dict(request.headers)
        if authorization := self._authorization():
            headers["Authorization"] = authorization
        try:
            response = endpoint.send(request.method, request.path + request.key, headers, body, timeout, request.cancel)
        except NoResponse as error:
            failure = Failure(str(error), unknown=error.sent, tls_rejected=error.tls_rejected)
            if node not in self._silent and not request.cancel.is_set():
                self._silent.add(node)
                log.warning("a node does not answer: %s", self._describe(node, failure))
            return failure
        self._silent.discard(node)
        outcome = judge(response, request)
        if not isinstance(outcome, Failure):
            for warning in outcome.get("warnings", ()):
                log.warning("%s", printable(warning))
        return outcome

    def _describe(self, node: int, failure: Failure) -> str:
        return printable(f"{self._endpoints[node].url}: {failure.reason}")

    def _rejection(self, node: int, failure: Failure, request: Request, unknown: bool) -> Error:
        text = self._describe(node, failure)
        if failure.tls_rejected:
            text += ". Check the URL's scheme and host name, and the certificates in tls or DURAMEN_TLS_DIR"
        # Callers take `Rejected` to mean that nothing was stored.
        if unknown and request.expects in ("msgIds", "version"):
            return OutcomeUnknown(f"whether {request.path} had an effect is unknown; its repetition got {text}")
        error = Rejected(text)
        error.status = failure.status
        return error
