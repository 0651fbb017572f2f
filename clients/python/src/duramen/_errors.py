"""The errors of requests, and text that is safe to show."""

from collections.abc import Sequence


class Error(Exception):
    """A request failed."""

    enqueued: Sequence[str] = ()
    """After `enqueue_many`: the ids of the first messages, which earlier requests have stored."""


class Rejected(Error):
    """Repeating the request does not help: it is invalid, or not permitted."""

    status: int | None = None
    """The HTTP status; `None` if TLS failed."""


class Conflict(Rejected):
    """The condition of a write does not hold, and nothing was stored."""

    version: str | None = None
    """The key's version; `None` if there is no such key."""


class Unavailable(Error):
    """No node accepted the request before the deadline. It had no effect."""


class OutcomeUnknown(Error):
    """The request may or may not have had its effect."""


def printable(text: str) -> str:
    """Escapes line breaks and control codes, so that foreign text cannot forge a log's lines or drive a terminal."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
