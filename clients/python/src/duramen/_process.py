"""What a worker changes in its process, and keeps from the processes that its handlers fork."""

import concurrent.futures.thread
import contextlib
import os
import select
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)

# The signal handlers that a running worker has replaced.
_replaced: dict[signal.Signals, Any] = {}
# The signals that `_before_fork` has blocked in this thread.
_forking = threading.local()


@contextlib.contextmanager
def stop_at_signals(stop: Callable[[], None]) -> Iterator[None]:
    """The first signal calls `stop`, and the second ends the process. Only the main thread can handle signals."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def on_signal(*_: object) -> None:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        stop()

    try:
        for number in STOP_SIGNALS:
            _replaced[number] = signal.signal(number, on_signal)
        yield
    finally:
        _restore_handlers()


def is_output_closed() -> bool:
    """Whether standard output has lost its reader, as after `| head`."""
    try:
        poll = select.poll()
        poll.register(sys.stdout, 0)
    except (AttributeError, OSError, TypeError, ValueError):
        # The system has no `poll`, or `sys.stdout` is no file.
        return False
    return bool(poll.poll(0))


def _restore_handlers() -> None:
    for number, handler in _replaced.items():
        signal.signal(number, signal.SIG_DFL if handler is None else handler)
    _replaced.clear()


def _before_fork() -> None:
    # Else a child that is terminated at once would lose the signal to the worker's handler.
    blocked = set(STOP_SIGNALS) if _replaced else set()
    _forking.blocked = blocked - signal.pthread_sigmask(signal.SIG_BLOCK, blocked)


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, getattr(_forking, "blocked", ()))


def _after_fork_in_child() -> None:
    _restore_handlers()
    # In older Pythons the child of a pool's thread tries to join that thread at its end, and so exits with 1.
    getattr(concurrent.futures.thread, "_threads_queues", {}).clear()
    _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
