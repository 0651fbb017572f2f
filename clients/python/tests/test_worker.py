"""Workers: handlers, retries, leases and stops."""

import asyncio
import json
import signal
import subprocess
import sys
import threading
from datetime import datetime, timezone
from pathlib import Path

import pytest
from support import PATIENCE, Proxy, drain, output, post, program, running, until

from duramen import Client, Job, Message, Rejected, Result, Worker
from duramen._worker import ERROR_CHARS_MAX, error_text
from duramen.testing import Node

DEQUEUE, ACK, EXTEND = "/message/dequeue", "/message/ack", "/message/extend"


def test_handlers_run_at_once_and_no_more_messages_are_leased(client: Client) -> None:
    client.enqueue_many("n/q", list("abcde"))
    begun, go_on = [], threading.Event()

    def hold(job: Job) -> None:
        begun.append(job.text)
        go_on.wait(PATIENCE)

    with running(Worker(client, "n/q", hold, concurrency=3)):
        until(lambda: len(begun) == 3)
        rest = [job.text for job in drain(client)]
        go_on.set()
    assert (sorted(begun), rest) == (["a", "b", "c"], ["d", "e"])


def test_async_handlers_share_the_callers_loop_and_finish_after_a_cancellation(client: Client, proxy: Proxy) -> None:
    client.enqueue_many("n/q", list("ab"))

    async def main() -> None:
        begun: asyncio.Queue[Job] = asyncio.Queue()
        go_on = asyncio.Event()

        async def hold(job: Job) -> None:
            begun.put_nowait(job)
            await go_on.wait()

        task = asyncio.create_task(Worker(Client(proxy.url), "n/q", lambda job: hold(job), concurrency=2).run_async())
        for _ in "ab":
            await asyncio.wait_for(begun.get(), PATIENCE)
        task.cancel()
        await asyncio.sleep(0)
        go_on.set()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert [verdict["ack"] for request in proxy.seen[ACK] for verdict in request] == [True, True]


def test_failures_wait_longer_each_time_and_the_dead_letter_says_why(
    client: Client, proxy: Proxy, caplog: pytest.LogCaptureFixture
) -> None:
    client.enqueue("n/q", "x", attempts=4)
    errors = [SystemExit(3), StopIteration(), asyncio.CancelledError(), ValueError("no \x1b[2J user \udc80")]

    def fail(job: Job) -> None:
        raise errors[job.attempt - 1]

    with running(Worker(Client(proxy.url), "n/q", fail, retry_delay=0.01, retry_delay_max=0.05)):
        until(lambda: len(proxy.seen[ACK]) == 4)
    assert [request[0]["delaySeconds"] for request in proxy.seen[ACK]] == [0.01, 0.02, 0.04, 0.05]
    dead: list[Job] = []
    until(lambda: dead.extend(drain(client, "n/q.dead")) or dead)  # type: ignore[func-returns-value]
    assert (why := dead[0].dead) and (why.attempts, why.error) == (4, "ValueError: no \x1b[2J user \\udc80")
    assert abs((datetime.now(timezone.utc) - why.time).total_seconds()) < 3600
    assert "in fail" in caplog.text and "\x1b" not in caplog.text


def test_a_result_is_appended_once_and_a_rejected_one_fails_only_its_job(client: Client, proxy: Proxy) -> None:
    client.enqueue_many("n/q", [Message(topic, attempts=1) for topic in ("log", "missing", "log")])
    proxy.faults[ACK] = ["lose"]

    async def answer(job: Job) -> Result:
        return Result(job.text, job.id, key=b"\xff")

    Worker(Client(proxy.url), "n/q", answer, concurrency=3, retry_delay=0).run(until_idle=0)
    [dead] = drain(client, "n/q.dead")
    assert dead.dead and 'no topic "missing"' in dead.dead.error
    until(lambda: len(output(proxy.node.binary, "consume", "log").split()) >= 2)
    results = output(proxy.node.binary, "consume", "log").split()
    assert len(results) == len(set(results)) == 2


def test_a_long_error_keeps_both_ends() -> None:
    text = error_text(OSError("a" * 10_000 + "z"))
    assert text.startswith("OSError: a") and text.endswith("az") and len(text) == ERROR_CHARS_MAX


def test_a_lease_is_kept_while_the_loop_is_blocked_and_a_node_hangs(client: Client, proxy: Proxy) -> None:
    client.enqueue("n/q", "x")
    proxy.faults[EXTEND] = ["hang"]
    seen = []

    async def block(job: Job) -> None:
        # Another worker waits for longer than the lease.
        _, answer = post(proxy.node, DEQUEUE, {"namespace": "n", "topic": "q", "timeoutSeconds": 7})
        seen.append((json.loads(answer)["messages"], job.lease_lost))

    Worker(Client([proxy.url, proxy.node.url]), "n/q", block, lease=6).run(until_idle=0)
    assert seen == [([], False)]
    assert len(proxy.seen[EXTEND]) == 1


def test_a_handler_learns_that_its_lease_is_lost(
    duramen_node: Node, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    client.enqueue("n/q", "x")
    seen = []

    def lose(job: Job) -> None:
        post(duramen_node, ACK, [{"id": job.id, "ack": True}])
        until(lambda: "is lost" in caplog.text)
        seen.append(job.lease_lost)

    Worker(client, "n/q", lose, lease=2).run(until_idle=0)
    assert seen == [True]


def test_a_lease_that_no_node_extends_counts_as_lost(client: Client, proxy: Proxy) -> None:
    client.enqueue("n/q", "x")
    proxy.faults[EXTEND] = [503] * 1_000
    Worker(Client(proxy.url), "n/q", lambda job: until(lambda: job.lease_lost), lease=1).run(until_idle=0)
    assert proxy.seen[ACK][0][0]["ack"]


def test_lost_answers_lose_no_message(client: Client, proxy: Proxy) -> None:
    client.enqueue("n/q", "x")
    proxy.faults[DEQUEUE], proxy.faults[ACK] = ["lose", 503], [503, "lose"]
    jobs: list[Job] = []
    with running(Worker(Client(proxy.url), "n/q", jobs.append, lease=1)):
        until(lambda: len(proxy.seen[ACK]) >= 3)
    assert jobs[0].attempt == 2


def test_a_worker_outlasts_its_only_node(client: Client, proxy: Proxy, caplog: pytest.LogCaptureFixture) -> None:
    client.enqueue("n/q", "x")
    proxy.retry_after, proxy.faults[DEQUEUE] = "3600", [503]
    assert len(drain(Client(proxy.url))) == 1
    assert "keeps asking" in caplog.text


def test_messages_that_arrive_during_a_stop_go_back_unharmed(client: Client, proxy: Proxy) -> None:
    client.enqueue("n/q", "x", attempts=1)
    jobs: list[Job] = []
    worker = Worker(Client(proxy.url), "n/q", jobs.append)
    proxy.faults[DEQUEUE] = [worker.stop]
    worker.run()
    assert jobs == []
    assert [job.attempt for job in drain(client)] == [1]


def test_a_stop_does_not_wait_for_a_node_that_hangs(proxy: Proxy) -> None:
    proxy.faults[DEQUEUE] = ["hang"]
    with running(Worker(Client(proxy.url, timeout=3600, deadline=3600), "n/q", print)):
        until(lambda: proxy.seen[DEQUEUE])


def test_a_missing_namespace_ends_the_worker(client: Client) -> None:
    with pytest.raises(Rejected, match="no such namespace"):
        Worker(client, "other/q", print).run()


HOLDING = """
import pathlib, time, duramen
def hold(job):
    pathlib.Path("begun").touch()
    while not pathlib.Path("go-on").exists():
        if worker._stopping.is_set():
            pathlib.Path("stopping").touch()
        time.sleep(0.01)
worker = duramen.Worker(duramen.Client(), "n/q", hold, concurrency=2, lease=3600)
worker.run()
"""


@pytest.mark.parametrize(("number", "twice"), [(signal.SIGTERM, False), (signal.SIGINT, False), (signal.SIGINT, True)])
def test_signals(duramen_node: Node, client: Client, tmp_path: Path, number: int, twice: bool) -> None:
    first = client.enqueue("n/q", "x", unique_key="k")
    (tmp_path / "hold.py").write_text(HOLDING)
    with program(tmp_path / "hold.py") as process:
        until((tmp_path / "begun").exists)
        process.send_signal(number)
        until((tmp_path / "stopping").exists)
        if twice:
            process.send_signal(number)
        else:
            (tmp_path / "go-on").touch()
        assert process.wait(PATIENCE) == (-number if twice else 0)
    assert (tmp_path / "log").read_text() == ""
    # The key is free once the message is done.
    assert (client.enqueue("n/q", "x", unique_key="k") == first) == twice
    assert [job.attempt for job in drain(client)] == ([] if twice else [1])


FORKING = """
import multiprocessing, signal, time, duramen
fork = multiprocessing.get_context("fork")
def exit_code(target, *arguments, terminate=False):
    child = fork.Process(target=target, args=arguments, daemon=True)
    child.start()
    if terminate:
        child.terminate()
    child.join(30)
    child.kill()
    return child.exitcode
def has_own_handler():
    assert signal.getsignal(signal.SIGINT) is print and not signal.pthread_sigmask(signal.SIG_BLOCK, [])
def handle(job):
    print(exit_code(time.sleep, 600, terminate=True), exit_code(has_own_handler))
    signal.raise_signal(signal.SIGTERM)
signal.signal(signal.SIGINT, print)
duramen.Worker(duramen.Client(), "n/q", handle).run()
"""


def test_forked_children_behave_as_outside_a_worker(duramen_node: Node, client: Client) -> None:
    client.enqueue("n/q", "x")
    assert output(sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING) == "-15 0\n"


def test_a_worker_whose_output_is_closed_stops_and_uses_no_attempt(duramen_node: Node, client: Client) -> None:
    script = "import duramen, os; duramen.Worker(duramen.Client(), 'n/q', lambda job: os.write(1, job.payload)).run()"
    with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            process.stdout.close()
            client.enqueue_many("n/q", ["a", "b"])
            assert process.wait(PATIENCE) == 0
        finally:
            process.kill()
    assert [job.attempt for job in drain(client)] == [1, 1]


def test_modules_that_protoc_wrote_stay_importable(tmp_path: Path) -> None:
    (tmp_path / "duramen/v1").mkdir(parents=True)
    (tmp_path / "duramen/v1/queue_pb2.py").touch()
    output(sys.executable, "-c", "import duramen.v1.queue_pb2; duramen.Client", cwd=tmp_path)
