"""Reads and writes by key."""

import re
import sys
from pathlib import Path
from typing import Any

import pytest
from support import output

from duramen import Client, Conflict, Rejected
from duramen._http import Endpoint, NoResponse, Response
from duramen.testing import Node


@pytest.fixture
def table(duramen_node: Node, pytestconfig: pytest.Config) -> str:
    settings = ["--set=cleanup=compact", "--set=key_index=true", "--partitions=3"]
    program = pytestconfig.getoption("duramen")
    output(program, "topic", "create", "counters", *settings, "--addr", duramen_node.ports["rpc"])
    return "counters"


def test_keys_and_values_are_any_bytes(duramen_client: Client, table: str) -> None:
    for key in ("a/b?c#d e%41", "..", "records", "zürich", b"\xff\x00\r\n"):
        assert duramen_client.get(table, key) is None
        for value in (b"\xef\xbb\xbf\xff", b"", b'{"error": 1}'):
            version = duramen_client.put(table, key, value)
            entry = duramen_client.get(table, key)
            assert entry and (entry.value, entry.version) == (value, version)
        duramen_client.delete(table, key)
        assert duramen_client.get(table, key) is None


def test_a_conflict_tells_the_version(duramen_client: Client, table: str) -> None:
    first = duramen_client.put(table, "k", {"n": 1}, if_absent=True)
    second = duramen_client.put(table, "k", {"n": 2}, if_version=first)
    with pytest.raises(Conflict) as conflict:
        duramen_client.delete(table, "k", if_version=first)
    assert conflict.value.version == second
    duramen_client.delete(table, "k", if_version=second)
    with pytest.raises(Conflict) as conflict:
        duramen_client.put(table, "k", "3", if_version=second)
    assert conflict.value.version is None


def test_a_conditional_write_whose_answer_is_lost_is_stored_once(
    duramen_client: Client, table: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Endpoint.send
    paths: set[str] = set()

    def lose_first_answer(endpoint: Endpoint, method: str, path: str, *rest: Any) -> Response:
        response = send(endpoint, method, path, *rest)
        if path not in paths:
            paths.add(path)
            raise NoResponse(ConnectionResetError(), sent=True)
        return response

    monkeypatch.setattr(Endpoint, "send", lose_first_answer)
    for length in range(1, 13):
        version = duramen_client.put(table, "k" * length, "v", if_absent=True)
        duramen_client.delete(table, "k" * length, if_version=version)
    producers = set(re.findall(r"producer_id=\d+", " ".join(paths)))
    assert len(producers) <= 4, "one for each partition, and one before their number is known"


def test_mistakes_are_no_missing_keys(duramen_client: Client) -> None:
    with pytest.raises(Rejected, match="no topic"):
        duramen_client.get("missing", "k")
    with pytest.raises(Rejected, match="not a table"):
        duramen_client.put("log", "k", "v", if_absent=True)
    with pytest.raises(ValueError, match="not a version"):
        duramen_client.put("log", "k", "v", if_version="1\r\nX: y")


def test_the_counter_of_the_manual_ends_exact(
    duramen_node: Node, table: str, pytestconfig: pytest.Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = Path(pytestconfig.getoption("manual")).with_name("keys.md").read_text(encoding="utf-8")
    (code,) = re.findall(r"^```python\n(# count\.py\n.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "count.py").write_text(code)
    monkeypatch.setenv("DURAMEN_URL", duramen_node.ports["http"])
    assert output(sys.executable, str(tmp_path / "count.py")) == "400\n"
