"""One HTTP request to one node: connections, TLS and time limits.

`urllib` would send requests and tokens to the proxies of the environment and after redirects. Neither it nor
`HTTPConnection` tells whether a failed request was sent, or can give up waiting without losing an answer on its way.
"""

import contextlib
import http.client
import io
import os
import socket
import ssl
import threading
import time
import weakref
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast
from urllib.parse import quote, urlsplit

CONNECT_SECONDS_MAX = 3.0
# A node closes a connection after 30 s without a request. One that is sent at that moment has an unknown outcome.
IDLE_SECONDS_MAX = 15.0
IDLE_CONNECTIONS_MAX = 16
ANSWER_BYTES_MAX = 64 << 20
# How often a wait looks whether it was cancelled, and how long it then waits for an answer that is on its way.
CANCEL_CHECK_SECONDS = 0.1
LAST_ANSWER_SECONDS = 2.0


@dataclass(frozen=True)
class Response:
    status: int
    retry_after: str
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)
    """By their names in lower case."""


class NoResponse(Exception):
    """`sent`: the node may have read the whole request. `tls_rejected`: one side does not accept the other."""

    def __init__(self, cause: Exception, sent: bool) -> None:
        super().__init__(str(cause) or type(cause).__name__)
        reason = str(getattr(cause, "reason", "")) if isinstance(cause, ssl.SSLError) else ""
        self.tls_rejected = any(word in reason for word in ("CERTIFICATE", "UNKNOWN_CA", "WRONG_VERSION"))
        self.sent = sent and not self.tls_rejected


def tls_context(directory: Path) -> ssl.SSLContext:
    """Reads a directory as `duramen tls client` writes it."""
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    certificate, key = directory / "client.pem", directory / "client-key.pem"
    if certificate.exists() or key.exists():
        context.load_cert_chain(certificate, key)
    return context


class Endpoint:
    """A node's HTTP port, with its idle connections. Threads may share it."""

    def __init__(self, url: str, tls: Path | ssl.SSLContext | None) -> None:
        if "@" in url:
            raise ValueError("a node's URL has a user or password: give them, or a token, as arguments instead")
        self.url = url if "://" in url else f"{'https' if tls else 'http'}://{url}"
        parts = urlsplit(self.url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
            raise ValueError(f"{url!r} is not the URL of a node's HTTP port, such as 'http://127.0.0.1:8080'")
        if tls and parts.scheme == "http":
            raise ValueError(f"TLS is set up (tls or DURAMEN_TLS_DIR), but {url!r} does not use it: write https://")
        self._tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        self._address = (parts.hostname, parts.port or (443 if self._tls else 80))
        self._host, self._prefix = parts.netloc, quote(parts.path.rstrip("/"), safe="/%")
        self._idle: deque[tuple[socket.socket, float, int]] = deque()
        weakref.finalize(self, _close_all, self._idle)

    def close(self) -> None:
        _close_all(self._idle)

    def send(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes, timeout: float, cancel: threading.Event
    ) -> Response:
        """Sends a request and reads its answer within `timeout` seconds, or raises `NoResponse`."""
        ends = time.monotonic() + timeout
        lines = [f"{method} {self._prefix}{path} HTTP/1.1", f"Host: {self._host}", "User-Agent: duramen-python"]
        lines += [f"Content-Length: {len(body)}", *(f"{name}: {value}" for name, value in headers.items())]
        try:
            connection = self._reuse() or self._connect(min(timeout, CONNECT_SECONDS_MAX))
        except OSError as error:
            raise NoResponse(error, sent=False) from error
        sent = reusable = False
        try:
            try:
                connection.settimeout(timeout)
                connection.sendall("\r\n".join([*lines, "", ""]).encode() + body)
                sent = True
            except OSError:
                # A node that rejects a request by its head may have answered before it closed the connection.
                ends = time.monotonic() + CANCEL_CHECK_SECONDS
            response, reusable = _read(_Reader(connection, ends, cancel))
            return response
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise NoResponse(error, sent) from error
        finally:
            if sent and reusable and not cancel.is_set() and len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append((connection, time.monotonic(), os.getpid()))
            else:
                connection.close()

    def _reuse(self) -> socket.socket | None:
        while True:
            try:
                connection, since, process = self._idle.pop()
            except IndexError:
                return None
            # After a fork, the parent still uses the connection.
            if process == os.getpid() and time.monotonic() - since < IDLE_SECONDS_MAX and _is_open(connection):
                return connection
            connection.close()

    def _connect(self, timeout: float) -> socket.socket:
        # The files are read for each connection, because certificates are replaced while workers run.
        context = tls_context(self._tls) if isinstance(self._tls, Path) else self._tls
        connection = socket.create_connection(self._address, timeout)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return context.wrap_socket(connection, server_hostname=self._address[0]) if context else connection


class _Reader(io.RawIOBase):
    """Reads an answer until a time, however slowly its bytes come."""

    def __init__(self, connection: socket.socket, ends: float, cancel: threading.Event) -> None:
        self._connection, self._ends = connection, ends
        self._cancel: threading.Event | None = cancel
        connection.settimeout(CANCEL_CHECK_SECONDS)

    def makefile(self, _mode: str) -> io.BufferedIOBase:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while time.monotonic() < self._ends:
            with contextlib.suppress(TimeoutError):
                return self._connection.recv_into(buffer)
            if self._cancel and self._cancel.is_set():
                # The node drops the request when it reads the end; what it has sent until then still arrives.
                # `SSLSocket.shutdown` would also stop decrypting.
                socket.socket.shutdown(self._connection, socket.SHUT_WR)
                self._cancel, self._ends = None, min(self._ends, time.monotonic() + LAST_ANSWER_SECONDS)
        raise TimeoutError("no answer in time")


def _read(reader: _Reader) -> tuple[Response, bool]:
    """The answer, and whether its connection can take another request."""
    with http.client.HTTPResponse(cast(socket.socket, reader), method="POST") as answer:
        answer.begin()
        body = answer.read(ANSWER_BYTES_MAX)
        if answer.length or answer.read(1):
            raise OSError(f"the answer is incomplete, or has more than {ANSWER_BYTES_MAX} bytes")
        headers = {name.lower(): value for name, value in answer.getheaders()}
        return Response(answer.status, headers.get("retry-after", ""), body, headers), not answer.will_close


def _is_open(connection: socket.socket) -> bool:
    connection.setblocking(False)
    try:
        connection.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
    return False


def _close_all(idle: deque[tuple[socket.socket, float, int]]) -> None:
    with contextlib.suppress(IndexError):
        while True:
            idle.pop()[0].close()
