"""A TCP proxy that delays traffic without limiting its rate."""

import socket
import time
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread

RECEIVE_BYTES_MAX = 1 << 20

# Receives the bytes that the client of one connection sends.
Observer = Callable[[bytes], None]
ObserverFactory = Callable[[], Observer]
# Chunks with the times at which they are due. None ends the stream.
DelayQueue = SimpleQueue[tuple[float, bytes] | None]


def spawn(function: Callable[..., None], *arguments: object) -> Thread:
    thread = Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


class DelayingProxy:
    """Listens on a free port, and delays each direction by `delay_seconds`."""

    def __init__(self, delay_seconds: float, observe: ObserverFactory | None) -> None:
        self.delay_seconds = delay_seconds
        self.observe = observe
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"

    def forward_to(self, address: str) -> None:
        host, port = address.split(":")
        spawn(self.accept, (host, int(port)))

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self, target: tuple[str, int]) -> None:
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                spawn(self.serve, client, target)

    def serve(self, client: socket.socket, target: tuple[str, int]) -> None:
        with suppress(OSError), client, socket.create_connection(target) as server:
            responses = spawn(self.relay, server, client, None)
            self.relay(client, server, self.observe() if self.observe else None)
            responses.join()

    def relay(self, source: socket.socket, target: socket.socket, observer: Observer | None) -> None:
        queue = DelayQueue()
        delivery = spawn(deliver, queue, target)
        with suppress(OSError):
            while chunk := source.recv(RECEIVE_BYTES_MAX):
                queue.put((time.monotonic() + self.delay_seconds, chunk))
                if observer:
                    observer(chunk)
        queue.put(None)
        delivery.join()


def deliver(queue: DelayQueue, target: socket.socket) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while delayed := queue.get():
            due, chunk = delayed
            if (remaining := due - time.monotonic()) > 0:
                time.sleep(remaining)
            target.sendall(chunk)
        target.shutdown(socket.SHUT_RDWR)
