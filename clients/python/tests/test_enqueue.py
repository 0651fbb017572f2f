"""Producers: payloads, options, and requests that fail."""

import os
import random
import socket
import time
from pathlib import Path
from typing import Any

import pytest
from support import Fault, Proxy, drain, until

from duramen import Client, Message, OutcomeUnknown, Rejected, Unavailable
from duramen.testing import Node

ENQUEUE = "/message/enqueue"


def test_payloads_arrive_exactly(client: Client) -> None:
    chance = random.Random(1)
    binary = [b"", b"\0\xff", b'{"base64": "AA=="}', b"\0" * (4 << 20), *(chance.randbytes(n) for n in range(20))]
    ids = client.enqueue_many("n/q", [*binary, "grüße\r\n", {"to": ["ada"]}, Message("", metadata=b"\xfe")])
    jobs = drain(client)
    assert [job.id for job in jobs] == ids
    assert [job.payload for job in jobs[:-3]] == binary
    assert (jobs[-3].text, jobs[-2].json(), jobs[-1].metadata) == ("grüße\r\n", {"to": ["ada"]}, b"\xfe")


def test_options_have_their_effect(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    client.enqueue("n/q", "tomorrow", delay=86_400)
    first = client.enqueue("n/q", "last", priority=9, unique_key="k")
    assert client.enqueue("n/q", "again", unique_key="k") == first
    client.enqueue("n/q", "first", priority=-9)
    assert [(job.text, job.priority) for job in drain(client)] == [("first", -9), ("last", 9)]
    client.enqueue_many("n/q", [Message(key, fairness_key=key) for key in "aaab"])
    assert {job.fairness_key for job in drain(client)[:2]} == {"a", "b"}
    trace = f"00-{'1' * 32}-{'2' * 16}-00"
    client.enqueue("n/q", "traced", unique_key="k", traceparent=trace)
    assert [(job.unique_key, job.traceparent) for job in drain(client)] == [("k", trace)]
    assert not caplog.text
    client.enqueue("n/q", "never", delay=60, ttl=1)
    assert "expire" in caplog.text


@pytest.mark.parametrize(
    "options",
    [{"ttl": 0}, {"attempts": 0}, {"delay": float("nan")}, {"unique_key": ""}, {"metadata": b"x" * (4 << 20)}],
    ids=lambda options: next(iter(options)),
)
def test_an_invalid_message_stops_all(client: Client, options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        client.enqueue_many("n/q", [*["valid"] * 1_000, Message("x", **options)])
    assert drain(client) == []


def test_mistakes_say_what_to_do(client: Client) -> None:
    with pytest.raises(ValueError, match="NAMESPACE/QUEUE"):
        client.enqueue("q", "x")
    with pytest.raises(TypeError, match="call enqueue"):
        client.enqueue_many("n/q", "text")
    with pytest.raises(Rejected, match="create_namespace") as caught:
        client.enqueue("other/q", "x")
    assert caught.value.status == 404
    with pytest.raises(Rejected, match="a topic of this name"):
        client.create_namespace("log")


def test_a_long_list_is_split_and_its_error_says_what_was_stored(proxy: Proxy) -> None:
    proxy.faults[ENQUEUE] = [lambda: None, lambda: None, 403]
    with pytest.raises(Rejected) as caught:
        Client(proxy.url).enqueue_many("n/q", map(str, range(2_500)))
    assert len(set(caught.value.enqueued)) == 2_000
    assert [len(request) for request in proxy.seen[ENQUEUE]] == [1_000, 1_000, 500]
    assert "\x1b" not in str(caught.value)


@pytest.mark.parametrize("fault", ["lose", "cut", "hang", 503, 200])
def test_an_unknown_outcome_is_repeated_only_with_unique_keys(client: Client, proxy: Proxy, fault: Fault) -> None:
    unlucky = Client(proxy.url, timeout=0.5 if fault == "hang" else 30)
    proxy.faults[ENQUEUE] = [fault, fault]
    with pytest.raises(OutcomeUnknown, match="unique_key"):
        unlucky.enqueue_many("n/other", [Message("x", unique_key="x"), "no key"])
    until(lambda: proxy.seen[ENQUEUE])
    assert len(proxy.seen[ENQUEUE]) == 1
    stored = unlucky.enqueue("n/q", "once", unique_key="k")
    assert [job.id for job in drain(client)] == [stored]


def test_a_rejected_repetition_leaves_the_outcome_unknown(proxy: Proxy) -> None:
    proxy.faults[ENQUEUE] = ["lose", 401]
    with pytest.raises(OutcomeUnknown, match="401"):
        Client(proxy.url).enqueue("n/q", "x", unique_key="k")


def test_retry_after_holds_for_its_node(duramen_node: Node, proxy: Proxy) -> None:
    proxy.retry_after, proxy.faults[ENQUEUE] = "1", [429]
    began = time.monotonic()
    Client(proxy.url).enqueue("n/q", "x")
    assert time.monotonic() - began >= 1
    proxy.retry_after, proxy.faults[ENQUEUE] = "3600", [429, 429]
    with pytest.raises(Unavailable, match="429"):
        Client(proxy.url).enqueue("n/q", "x")
    Client([proxy.url, duramen_node.url]).enqueue("n/q", "x")
    assert len(proxy.seen[ENQUEUE]) == 4


def test_a_node_that_is_down_is_passed_over(duramen_node: Node, client: Client) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        down = f"127.0.0.1:{closed.getsockname()[1]}"
        Client(f"{down}, {duramen_node.url}").enqueue("n/q", "x")
        with pytest.raises(Unavailable, match=down):
            Client(down, deadline=0.3).enqueue("n/q", "y")
    assert [job.text for job in drain(client)] == ["x"]


def test_an_idle_connection_that_was_closed_is_not_used(duramen_node: Node, client: Client, tmp_path: Path) -> None:
    with Node(tmp_path, binary=duramen_node.binary) as first:
        both = Client([first.url, duramen_node.url])
        both.create_namespace("n")
    both.enqueue("n/q", "x")
    assert len(drain(client)) == 1


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_processes_do_not_share_connections(client: Client) -> None:
    def owns_its_answers(name: str) -> bool:
        return len({client.enqueue("n/q", name, unique_key=name) for _ in range(50)}) == 1

    if (child := os.fork()) == 0:
        try:
            os._exit(not owns_its_answers("child"))
        finally:
            os._exit(2)
    assert owns_its_answers("parent")
    assert os.waitpid(child, 0)[1] == 0


def test_proxies_of_the_environment_are_not_used(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "all_proxy", "no_proxy"):
        for spelling in (name, name.upper()):
            monkeypatch.setenv(spelling, "" if name == "no_proxy" else proxy.url)
    Client(proxy.node.url).enqueue("n/q", "x")
    assert not proxy.seen
