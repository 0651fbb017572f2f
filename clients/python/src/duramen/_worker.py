"""The worker: calls a handler for each message, and stops gracefully."""

import asyncio
import contextlib
import inspect
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor

from ._client import Client
from ._cluster import PAUSE_SECONDS_MAX, log
from ._errors import OutcomeUnknown, Rejected, Unavailable, printable
from ._leases import Leases
from ._messages import SECONDS_MAX, Job, Json, Result, address, check_range, encode_result
from ._process import is_output_closed, stop_at_signals

CONCURRENCY_MAX = 10_000
# How long a node waits for a message before it answers that there is none.
WAIT_SECONDS_MAX = 10.0
WAIT_SECONDS_MIN = 0.05
# The node shortens an error further, and also keeps its beginning and end.
ERROR_CHARS_MAX = 1_024
DONE: Json = {"ack": True}
NOT_BEGUN: Json = {"ack": False, "release": True}


class Worker:
    """Calls `handler` for each message of `NAMESPACE/QUEUE`, for up to `concurrency` at a time.

    A plain function runs in a thread, and an async one on the event loop. If it returns, the message is done. If it
    raises, the message comes again after `retry_delay` seconds, twice as many each time, up to `retry_delay_max`.
    It may return a `Result`. Leases are extended while it runs; if the worker dies, others get its messages within
    `lease` seconds.
    """

    def __init__(
        self,
        client: Client,
        queue: str,
        handler: Callable[[Job], object],
        *,
        concurrency: int = 1,
        lease: float = 30,
        retry_delay: float = 1,
        retry_delay_max: float = 300,
    ) -> None:
        check_range("concurrency", concurrency, 1, CONCURRENCY_MAX)
        check_range("lease", lease, 1, SECONDS_MAX)
        check_range("retry_delay_max", retry_delay_max, 0, SECONDS_MAX)
        check_range("retry_delay", retry_delay, 0, retry_delay_max)
        if not callable(handler) or inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
            raise TypeError("a handler is a plain or async function without `yield`, which takes a Job")
        self._client, self._queue, self._handler = client, address(queue), handler
        self._concurrency, self._lease = concurrency, lease
        self._delay, self._delay_max = retry_delay, retry_delay_max
        self._stopping = threading.Event()

    def stop(self) -> None:
        """Takes no more messages, and lets `run` return when the handlers have. Any thread may call it."""
        self._stopping.set()

    def run(self, *, until_idle: float | None = None) -> None:
        """Works until `stop`, SIGINT or SIGTERM, or until there was no message for `until_idle` seconds.

        A second signal ends the process at once. Nodes that do not answer are asked again without end; `Rejected`
        is raised if the queue cannot be used.
        """
        with stop_at_signals(self.stop):
            asyncio.run(self.run_async(until_idle=until_idle))

    async def run_async(self, *, until_idle: float | None = None) -> None:
        """As `run`, on the caller's event loop. It leaves signals to the caller, and takes a cancellation as `stop`."""
        if until_idle is not None:
            check_range("until_idle", until_idle, 0, SECONDS_MAX)
        working = asyncio.ensure_future(self._work(until_idle))
        try:
            await asyncio.shield(working)
        except asyncio.CancelledError:
            self.stop()
            await working
            raise

    async def _work(self, until_idle: float | None) -> None:
        loop = asyncio.get_running_loop()
        leases = Leases(self._client, self._queue, self._lease)
        # One thread for each handler, and one that waits for messages.
        threads = ThreadPoolExecutor(self._concurrency + 1, "duramen-worker")
        tasks: set[asyncio.Task[None]] = set()
        wait = WAIT_SECONDS_MAX if until_idle is None else min(max(until_idle, WAIT_SECONDS_MIN), WAIT_SECONDS_MAX)
        idle_since = time.monotonic()
        try:
            while not self._stopping.is_set():
                tasks = {task for task in tasks if not task.done()}
                if len(tasks) >= self._concurrency:
                    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                    continue
                jobs = await loop.run_in_executor(threads, self._take, leases, self._concurrency - len(tasks), wait)
                tasks.update(asyncio.create_task(self._handle(job, leases, threads)) for job in jobs or ())
                if tasks or jobs is None:
                    idle_since = time.monotonic()
                elif until_idle is not None and time.monotonic() - idle_since >= until_idle:
                    break
        except BaseException:
            self.stop()
            raise
        finally:
            try:
                await asyncio.gather(*tasks, return_exceptions=True)
            finally:
                await loop.run_in_executor(None, leases.close)
                threads.shutdown(wait=False)

    def _take(self, leases: Leases, limit: int, wait: float) -> list[Job] | None:
        """`None`: whether the queue has messages is not known."""
        try:
            return leases.take(limit, wait, self._stopping)
        except (Unavailable, OutcomeUnknown) as error:
            if not self._stopping.is_set():
                log.warning("the worker gets no messages, and keeps asking: %s", error)
            self._stopping.wait(PAUSE_SECONDS_MAX)
            return None

    async def _handle(self, job: Job, leases: Leases, threads: Executor) -> None:
        if self._stopping.is_set():
            return await asyncio.wrap_future(leases.settle(job, NOT_BEGUN))
        try:
            result = await self._call_handler(job, threads)
            record, size = encode_result(result) if isinstance(result, Result) else (None, 0)
        # `sys.exit` in a handler fails its message, and not the others.
        except BaseException as error:
            return await self._fail(job, error, leases)
        try:
            await asyncio.wrap_future(leases.settle(job, DONE | {"produce": record} if record else DONE, size))
        except Rejected as error:
            await self._fail(job, error, leases)

    async def _call_handler(self, job: Job, threads: Executor) -> object:
        result: object
        if inspect.iscoroutinefunction(self._handler):
            result = self._handler(job)
        else:
            result = await asyncio.get_running_loop().run_in_executor(threads, _call, self._handler, job)
        # Also the result of a lambda or an object that calls an async function.
        return await result if inspect.isawaitable(result) else result

    async def _fail(self, job: Job, error: BaseException, leases: Leases) -> None:
        if isinstance(error, BrokenPipeError) and is_output_closed():
            # Each further message would fail in the same way.
            self.stop()
            log.warning("standard output is closed, so the worker stops; message %s keeps its attempts", job.id)
            return await asyncio.wrap_future(leases.settle(job, NOT_BEGUN))
        lines = "".join(traceback.format_exception(error)).rstrip().split("\n")
        log.warning("message %s failed in attempt %d:\n  %s", job.id, job.attempt, "\n  ".join(map(printable, lines)))
        delay = retry_delay(job.attempt, self._delay, self._delay_max)
        await asyncio.wrap_future(leases.settle(job, {"ack": False, "delaySeconds": delay, "error": error_text(error)}))


def _call(handler: Callable[[Job], object], job: Job) -> object:
    try:
        return handler(job)
    except StopIteration as error:
        # An asyncio future cannot hold this exception, and would never be done.
        raise RuntimeError("the handler raised StopIteration") from error


def retry_delay(attempt: int, first: float, most: float) -> float:
    return min(first * 2.0 ** min(attempt - 1, 64), most)


def error_text(error: BaseException) -> str:
    """The type and text of an exception, as valid UTF-8 of a limited length."""
    text = type(error).__name__
    with contextlib.suppress(Exception):
        text += f": {error}" if str(error) else ""
    if len(text) > ERROR_CHARS_MAX:
        text = f"{text[: ERROR_CHARS_MAX // 2]}…{text[1 - ERROR_CHARS_MAX // 2 :]}"
    return text.encode(errors="backslashreplace").decode()
