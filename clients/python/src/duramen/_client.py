"""The client: its settings, the producer's requests, and those by key."""

import base64
import os
import ssl
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from . import _keys, _writer
from ._cluster import Cluster, Request
from ._errors import Error
from ._http import Endpoint, tls_context
from ._messages import SECONDS_MAX, Message, Payload, address, batches, check_range, encode, to_bytes

ADDRESS_DEFAULT = "127.0.0.1:8080"


class Client:
    """The way to a node or cluster. It connects when it is used. Threads and forked processes may share it.

    `urls` are the nodes' HTTP ports, as a list or with commas; default: `DURAMEN_URL`, else this machine's port 8080.
    `token` is an access token, or a function that returns the current one; default: `DURAMEN_TOKEN`, else the content
    of `DURAMEN_TOKEN_FILE`. `user` and `password` sign in without a token; default: `DURAMEN_USER`, and
    `DURAMEN_PASSWORD` or the content of `DURAMEN_PASSWORD_FILE`. `tls` is a directory with `ca.pem` and, where nodes
    need them, `client.pem` and `client-key.pem`, or a context; default: `DURAMEN_TLS_DIR`. One node has `timeout`
    seconds to answer a request, and all together `deadline`.
    """

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | Callable[[], str] | None = None,
        user: str | None = None,
        password: str | None = None,
        tls: str | os.PathLike[str] | ssl.SSLContext | None = None,
        timeout: float = 10,
        deadline: float = 30,
    ) -> None:
        check_range("timeout", timeout, 0.001, SECONDS_MAX)
        check_range("deadline", deadline, 0.001, SECONDS_MAX)
        if urls is None:
            urls = os.environ.get("DURAMEN_URL") or ADDRESS_DEFAULT
        urls = [url.strip() for url in (urls.split(",") if isinstance(urls, str) else urls) if url.strip()]
        if not urls:
            raise ValueError("urls is empty: name a node's HTTP port, such as 'http://127.0.0.1:8080'")
        security = _tls(tls or os.environ.get("DURAMEN_TLS_DIR") or None)
        self.timeout, self.deadline = timeout, deadline
        self._cluster = Cluster([Endpoint(url, security) for url in urls], _authorization(token, user, password))
        self._writer = _writer.KeyWriter(self._cluster)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes idle connections. A later request opens a new one."""
        self._cluster.close()

    def get(self, topic: str, key: str | bytes) -> _keys.Entry | None:
        """The newest committed record of a key, in any topic; `None` if there is no such key."""
        return _keys.entry(self._cluster.ask(_keys.request("GET", topic, key, b"", {}, (self.timeout, self.deadline))))

    def put(
        self, topic: str, key: str | bytes, value: Payload, *, if_version: str | None = None, if_absent: bool = False
    ) -> str:
        """Writes a key, and returns its new version.

        In a table, `if_version` and `if_absent` raise `Conflict` unless the key has that version, or does not exist.
        Such a write is repeated until `deadline` if its outcome is unknown, and is stored once. Other writes raise
        `OutcomeUnknown` at once.
        """
        condition = _keys.condition(if_version, if_absent)
        request = _keys.request("PUT", topic, key, to_bytes(value), condition, (self.timeout, self.deadline))
        return _keys.version(self._writer.write(topic, key, request))

    def delete(self, topic: str, key: str | bytes, *, if_version: str | None = None) -> None:
        """Deletes a key, by a record without a value. The errors are those of `put`."""
        request = _keys.request("DELETE", topic, key, b"", _keys.condition(if_version), (self.timeout, self.deadline))
        _keys.version(self._writer.write(topic, key, request))

    def create_namespace(self, name: str) -> None:
        """Creates a namespace, unless it exists."""
        self._cluster.ask(Request("/ns", {"name": name}, "id", True, self.timeout, self.deadline))

    def enqueue(
        self,
        queue: str,
        payload: Payload,
        *,
        metadata: Payload = b"",
        priority: int = 0,
        delay: float = 0,
        ttl: float | None = None,
        attempts: int | None = None,
        unique_key: str | None = None,
        fairness_key: str | None = None,
        traceparent: str | None = None,
    ) -> str:
        """Stores a message in `NAMESPACE/QUEUE`, and returns its id.

        Lower `priority` numbers are delivered first. The message waits `delay` seconds, and is removed after `ttl`.
        After `attempts` failed deliveries (25) it is a dead letter. While a message with the `unique_key` is in the
        queue, its id is returned and nothing is added. Messages with different `fairness_key` take turns.
        `traceparent` is the producer's W3C trace context, which the job has too.

        A request whose outcome is unknown is repeated only with a `unique_key`; else it raises `OutcomeUnknown`.
        """
        message = Message(
            payload,
            metadata=metadata,
            priority=priority,
            delay=delay,
            ttl=ttl,
            attempts=attempts,
            unique_key=unique_key,
            fairness_key=fairness_key,
            traceparent=traceparent,
        )
        return self.enqueue_many(queue, [message])[0]

    def enqueue_many(self, queue: str, messages: Iterable[Message | Payload]) -> list[str]:
        """Stores messages in as few requests as the limits allow, and returns their ids in order.

        If a request fails, the error's `enqueued` has the ids from the requests before it.
        """
        if isinstance(messages, str | bytes | Mapping):
            raise TypeError("enqueue_many takes a list of messages: for one message, call enqueue")
        target = address(queue)
        encoded = [encode(target, one if isinstance(one, Message) else Message(one)) for one in messages]
        ids: list[str] = []
        for batch in batches(encoded):
            repeatable = all("uniqueKey" in message for message in batch)
            request = Request("/message/enqueue", batch, "msgIds", repeatable, self.timeout, self.deadline)
            try:
                ids += self._cluster.ask(request)["msgIds"]
            except Error as error:
                error.enqueued = ids
                raise
        return ids


def _tls(tls: str | os.PathLike[str] | ssl.SSLContext | None) -> Path | ssl.SSLContext | None:
    if tls is None or isinstance(tls, ssl.SSLContext):
        return tls
    directory = Path(tls).absolute()
    try:
        tls_context(directory)
    except OSError as error:
        raise ValueError(
            f"cannot use ca.pem, client.pem and client-key.pem in {directory}: {error}. "
            "`duramen tls client NAME` makes such a directory"
        ) from error
    return directory


def _basic(user: str | None, password: str | None) -> str:
    if password is None:
        password = os.environ.get("DURAMEN_PASSWORD")
        if not password and (file := os.environ.get("DURAMEN_PASSWORD_FILE")):
            password = Path(file).read_text(encoding="utf-8-sig").rstrip("\r\n")
    if not user or ":" in user or not password:
        raise ValueError("give a user, whose name has no colon, and its password: see `duramen user add`")
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def _authorization(
    token: str | Callable[[], str] | None, user: str | None, password: str | None
) -> Callable[[], str | None]:
    """A function that gives the header for a request. A token's file is read each time, because tokens are replaced."""
    is_user = user is not None or password is not None
    if token and is_user:
        raise ValueError("give a token, or a user and its password, but not both")
    token = token or os.environ.get("DURAMEN_TOKEN") or None
    if token is None and (file := os.environ.get("DURAMEN_TOKEN_FILE")):
        token = Path(file).absolute().read_text
    user = user or os.environ.get("DURAMEN_USER")
    if is_user or (user and token is None):
        basic = _basic(user, password)
        return lambda: basic

    def current() -> str | None:
        if token is None:
            return None
        text = (token if isinstance(token, str) else token()).strip()
        if not (text.isascii() and text.isprintable()):
            raise ValueError("the token has a line break or other characters that no token has")
        return f"Bearer {text}" if text else None

    return current
