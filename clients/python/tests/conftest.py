"""Fixtures of the package's own tests."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import Proxy

from duramen import Client
from duramen.testing import Node


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--manual", default=Path(__file__).parent / "../../../docs/build/python.md", help="python.md")


@pytest.fixture(autouse=True)
def own_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("DURAMEN_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def client(duramen_client: Client) -> Client:
    """A client of a node that has the namespace `n`."""
    duramen_client.create_namespace("n")
    return duramen_client


@pytest.fixture
def proxy(duramen_node: Node, client: Client) -> Iterator[Proxy]:
    with Proxy(duramen_node) as proxy:
        yield proxy
