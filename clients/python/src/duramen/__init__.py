"""Producers and workers for duramen's work queue, and reads and writes by key."""

from pkgutil import extend_path

from ._client import Client
from ._errors import Conflict, Error, OutcomeUnknown, Rejected, Unavailable
from ._keys import Entry
from ._messages import Dead, Job, Message, Payload, Result
from ._worker import Worker

__all__ = [
    "Client",
    "Conflict",
    "Dead",
    "Entry",
    "Error",
    "Job",
    "Message",
    "OutcomeUnknown",
    "Payload",
    "Rejected",
    "Result",
    "Unavailable",
    "Worker",
]

# protoc writes `duramen.v1` and `duramen.plugin` into a directory of the same name, which this package would hide.
__path__ = extend_path(__path__, __name__)
