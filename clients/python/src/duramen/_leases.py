"""A worker's leases: takes, extends and settles them.

Threads of their own do this, so that a handler which blocks the event loop loses no lease.
"""

import threading
import time
from concurrent.futures import Future
from queue import SimpleQueue
from typing import NamedTuple

from ._client import Client
from ._cluster import Request, log
from ._errors import Rejected, printable
from ._messages import Job, Json, Lease, batches, decode

# A node gets a quarter of the lease to answer, so that another can still be asked in time, but not less than this.
TIMEOUT_SECONDS_MIN = 1.0


class Settlement(NamedTuple):
    job: Job
    verdict: Json
    sent: Future[None]


class Leases:
    def __init__(self, client: Client, queue: Json, seconds: float) -> None:
        self._client, self._queue, self._seconds = client, queue, seconds
        self._timeout = min(client.timeout, max(seconds / 4, TIMEOUT_SECONDS_MIN))
        # Each job, and whether its handler has yet to end.
        self._held: dict[Job, bool] = {}
        self._verdicts: SimpleQueue[tuple[Settlement, int] | None] = SimpleQueue()
        self._closed = threading.Event()
        self._extender = threading.Thread(target=self._keep_extending, name="duramen-extend", daemon=True)
        self._settler = threading.Thread(target=self._keep_settling, name="duramen-settle", daemon=True)
        self._extender.start()
        self._settler.start()

    def close(self) -> None:
        """Sends the remaining verdicts, and ends the threads."""
        self._verdicts.put(None)
        self._settler.join()
        self._closed.set()
        self._extender.join()

    def take(self, limit: int, wait: float, cancel: threading.Event) -> list[Job]:
        """Leases messages. Those of an answer that is lost are delivered again when their lease ends."""
        body = self._queue | {"limit": limit, "timeoutSeconds": wait, "leaseSeconds": self._seconds}
        client = self._client
        request = Request("/message/dequeue", body, "messages", True, client.timeout, client.deadline, wait, cancel)
        deliveries = client._cluster.ask(request)["messages"]
        # Not `leaseEndsMs`: this machine's clock may differ from the node's.
        jobs = [decode(delivery, Lease(time.monotonic() + self._seconds)) for delivery in deliveries]
        self._held.update(dict.fromkeys(jobs, True))
        return jobs

    def settle(self, job: Job, verdict: Json, result_bytes: int = 0) -> Future[None]:
        """Queues a verdict. The future is done when a node has it, or none could be reached.

        It fails with `Rejected` if the verdict has a result that is not accepted. The job then needs another verdict.
        """
        sent: Future[None] = Future()
        sent.set_running_or_notify_cancel()
        self._held[job] = False
        self._verdicts.put((Settlement(job, verdict, sent), result_bytes))
        return sent

    def _keep_settling(self) -> None:
        while True:
            taken = [self._verdicts.get()]
            while not self._verdicts.empty():
                taken.append(self._verdicts.get())
            for batch in batches(filter(None, taken)):
                self._send(batch)
            if None in taken:
                return

    def _send(self, batch: list[Settlement]) -> None:
        body = [_name(one.job) | one.verdict for one in batch]
        request = Request("/message/ack", body, "status", True, self._timeout, self._client.deadline)
        try:
            # `withoutEffect` is no failure: it is also the answer to a verdict that was repeated.
            self._client._cluster.ask(request)
        except Exception as error:
            if isinstance(error, Rejected) and any("produce" in one.verdict for one in batch):
                return self._find_rejected(batch, error)
            log.warning("%d messages are not settled, and may come again: %s", len(batch), printable(str(error)))
        for one in batch:
            del self._held[one.job]
            one.sent.set_result(None)

    def _find_rejected(self, batch: list[Settlement], error: Rejected) -> None:
        """One result that a node rejects fails its whole request."""
        if len(batch) == 1:
            return batch[0].sent.set_exception(error)
        for one in batch:
            self._send([one])

    def _keep_extending(self) -> None:
        # A lease is extended when between a sixth and a third of it has passed.
        while not self._closed.wait(self._seconds / 6):
            due = time.monotonic() + self._seconds * 5 / 6
            jobs = [job for job in self._held.copy() if not job._lease.lost and job._lease.ends <= due]
            for batch in batches((job, 0) for job in jobs):
                self._extend(batch)

    def _extend(self, jobs: list[Job]) -> None:
        began = time.monotonic()
        body = [_name(job) | {"leaseSeconds": self._seconds} for job in jobs]
        # A short deadline, so that jobs which are taken meanwhile are in the next request.
        deadline = max(self._seconds / 2, 2 * self._timeout)
        request = Request("/message/extend", body, "status", True, self._timeout, deadline, cancel=self._closed)
        try:
            lost = set(self._client._cluster.ask(request).get("withoutEffect", ()))
        except Exception as error:
            if not self._closed.is_set():
                log.warning("the leases of %d messages are not extended: %s", len(jobs), printable(str(error)))
            return
        # This worker may have got a message again whose lease it lost. The answer's id then means the older attempt.
        oldest = {job.id: job for job in reversed(jobs)}
        for job in jobs:
            if job.id not in lost:
                job._lease.ends = began + self._seconds
            elif oldest[job.id] is job:
                job._lease.lost = True
                if self._held.get(job):
                    log.warning("the lease of message %s is lost: another worker may have it", job.id)


def _name(job: Job) -> Json:
    return {"id": job.id, "attempt": job.attempt}
