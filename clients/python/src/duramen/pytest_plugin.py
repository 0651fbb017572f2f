"""The fixtures `duramen_node`, `duramen_client` and `duramen_cluster`. pytest loads this module by its entry point."""

from collections.abc import Iterator

import pytest

from ._client import Client
from .testing import LOG_CHARS_SHOWN, Cluster, Node


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--duramen", default="duramen", metavar="PATH", help="the program that duramen's fixtures start")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "duramen(nodes=1, topics=[], flags=[], env={}): what duramen_cluster starts")


@pytest.fixture
def duramen_node(
    pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Node]:
    """An empty node for this test. `Client()` and `duramen` commands find it by the environment."""
    with Node(tmp_path_factory.mktemp("duramen"), binary=pytestconfig.getoption("duramen")) as node:
        _point_clients_at(node.url, node.ports["rpc"], monkeypatch)
        yield node


@pytest.fixture
def duramen_client(duramen_node: Node) -> Iterator[Client]:
    """A client of `duramen_node`."""
    with Client(duramen_node.url) as client:
        yield client


@pytest.fixture
def duramen_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """An empty node for this test, or what its marker asks for: `@pytest.mark.duramen(nodes=3, topics=["a:6"])`."""
    marker = request.node.get_closest_marker("duramen")
    positional, named = (marker.args, marker.kwargs) if marker else ((), {})
    with Cluster(*positional, **{"binary": request.config.getoption("duramen"), **named}) as cluster:
        urls = ",".join(f"http://{node.http}" for node in cluster.nodes)
        _point_clients_at(urls, ",".join(node.rpc for node in cluster.nodes), monkeypatch)
        yield cluster
        # pytest shows these if the test has failed. A test that has closed the cluster has no logs left.
        for node in cluster.nodes:
            if node.log.exists():
                log = node.log.read_text(errors="replace")[-LOG_CHARS_SHOWN:]
                request.node.add_report_section("teardown", f"log of duramen's node {node.id}", log)


def _point_clients_at(url: str, addr: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DURAMEN_URL", url)
    monkeypatch.setenv("DURAMEN_ADDR", addr)
    for name in ("DURAMEN_TOKEN", "DURAMEN_TOKEN_FILE", "DURAMEN_USER", "DURAMEN_TLS_DIR"):
        monkeypatch.delenv(name, raising=False)
