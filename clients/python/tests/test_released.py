"""A program for the package of commit 765f2046, which must work with every later release. It uses every argument."""

import asyncio
from pathlib import Path

import pytest

from duramen import Client, Dead, Error, Job, Message, OutcomeUnknown, Payload, Rejected, Result, Unavailable, Worker
from duramen.testing import Node

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def test_a_producer_and_its_workers(pytestconfig: pytest.Config, tmp_path: Path) -> None:
    seen: list[Job] = []

    def handle(job: Job) -> Result:
        seen.append(job)
        assert not job.lease_lost
        if job.json() == {"fails": True}:
            raise ValueError("as asked")
        return Result("log", job.text, key=job.id)

    with (
        Node(tmp_path, binary=pytestconfig.getoption("duramen"), flags=["--node-name", "released"]) as node,
        Client([node.url], token=None, user=None, password=None, tls=None, timeout=10, deadline=30) as client,
    ):
        assert set(node.ports) == {"http", "rpc", "kafka"} and node.process.poll() is None
        client.create_namespace("n")
        payload: Payload = {"fails": False}
        first = client.enqueue(
            "n/q",
            payload,
            metadata=b"m",
            priority=1,
            delay=0,
            ttl=3600,
            attempts=2,
            unique_key="u",
            fairness_key="f",
            traceparent=TRACE,
        )
        failing = Message(
            {"fails": True},
            metadata="",
            priority=2,
            delay=0,
            ttl=None,
            attempts=1,
            unique_key=None,
            fairness_key="f",
            traceparent=None,
        )
        assert len(client.enqueue_many("n/q", [failing])) == 1
        worker = Worker(client, "n/q", handle, concurrency=1, lease=30, retry_delay=1, retry_delay_max=2)
        worker.run(until_idle=1)
        worker.stop()
        asyncio.run(Worker(client, "n/q.dead", seen.append).run_async(until_idle=1))
        with pytest.raises(Rejected) as rejected:
            client.enqueue("missing/q", "job")

    done, _, dead = seen
    assert (done.id, done.attempt, done.payload, done.metadata) == (first, 1, b'{"fails": false}', b"m")
    assert (done.priority, done.unique_key, done.fairness_key, done.dead) == (1, "u", "f", None)
    assert done.traceparent is not None and done.traceparent[:35] == TRACE[:35]
    assert dead.dead is not None and dead.dead == Dead(1, "ValueError: as asked", dead.dead.time)
    assert (rejected.value.status, list(rejected.value.enqueued)) == (404, [])
    assert all(issubclass(kind, Error) for kind in (Rejected, Unavailable, OutcomeUnknown))
