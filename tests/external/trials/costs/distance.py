"""The round trips between nodes that requests wait for, and the bytes that one round trip carries."""

import random
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection

from nodes import Cluster, Node

from commands import run

from .figure import Figure
from .harness import Load, Programs, proxied_cluster

WINDOW_KIB_MIN = 2000
TRANSACTION_TRIPS_MAX = 6.3
READ_TRIPS_MAX = 2.4

# Long enough to hide the time that nodes compute or wait for a core.
TRIP_SECONDS = 0.1
REQUESTS_PER_CLIENT = 5


@dataclass(frozen=True)
class HttpRequest:
    method: str
    path: str
    body: str | None = None
    headers: dict[str, str] = field(default_factory=dict)

    def trips(self, node: Node) -> float:
        time.sleep(random.uniform(0, TRIP_SECONDS))  # keeps concurrent clients out of step
        with closing(HTTPConnection(node.addresses["http"], timeout=60)) as connection:
            began = time.monotonic()
            connection.request(self.method, self.path, self.body, self.headers)
            response = connection.getresponse()
            body = response.read()
            assert response.status < 300, (self, response.status, body)
            return (time.monotonic() - began) / TRIP_SECONDS


READ = HttpRequest("GET", "/v1/topics/table/keys/k")
CONDITIONAL_WRITE = HttpRequest("PUT", READ.path, "v", {"If-Match": "*"})
ENQUEUE = HttpRequest("POST", "/message/enqueue", '{"namespace":"jobs","topic":"q"}')


def trips_by_node(cluster: Cluster, request: HttpRequest, clients: int) -> list[float]:
    """Returns the median round trips of the request at each node."""
    count = clients * REQUESTS_PER_CLIENT
    with ThreadPoolExecutor(clients) as pool:
        return [statistics.median(pool.map(request.trips, [node] * count)) for node in cluster.nodes]


def load_trips(programs: Programs, cluster: Cluster, flags: str) -> float:
    """Returns the median round trips of the load's requests."""
    with Load(programs, cluster, flags) as load:
        return load.run()["p50_ms"] / 1000 / TRIP_SECONDS


def controller_leader(cluster: Cluster) -> Node:
    status = cluster.status()
    name = next(node["name"] for node in status["nodes"] if node["id"] == status["controller_leader"])
    return next(node for node in cluster.nodes if node.name == name)


def create_table(cluster: Cluster) -> None:
    """Creates a table with one key. Its leader is not the controller's, which is the slower case."""
    controller = controller_leader(cluster)
    run(controller, "topic", "create", "table", "--set=cleanup=compact", "--set=key_index=true")
    run(controller, "put", "table", "k", "v")
    if cluster.leader("table") is controller:
        run(controller, "topic", "transfer", "table/0")


def window(programs: Programs) -> Iterator[Figure]:
    producers = 16
    batch_kib = 256
    with proxied_cluster(programs.duramen, TRIP_SECONDS) as cluster:
        trips = load_trips(programs, cluster, f"-producers {producers} -size {batch_kib << 10} -duration 4s")
    offered_kib = producers * batch_kib
    name = f"KiB per round trip to a peer, of {offered_kib:,} offered"
    yield Figure(name, offered_kib / trips, at_least=WINDOW_KIB_MIN)


def transaction(programs: Programs) -> Iterator[Figure]:
    name = "round trips of a transaction"
    flags = "-shape transactions -partitions 6"
    with proxied_cluster(programs.duramen, TRIP_SECONDS) as cluster:
        alone = load_trips(programs, cluster, f"{flags} -duration 6s")
        yield Figure(f"{name}, 1 client", alone, at_most=TRANSACTION_TRIPS_MAX)
        yield Figure(f"{name}, 16 clients", load_trips(programs, cluster, f"{flags} -producers 16"))


def read(programs: Programs) -> Iterator[Figure]:
    with proxied_cluster(programs.duramen, TRIP_SECONDS) as cluster:
        create_table(cluster)
        alone = trips_by_node(cluster, READ, clients=1)
        concurrent = trips_by_node(cluster, READ, clients=8)
        assert cluster.leader("table") is not controller_leader(cluster), "a leader moved during the measurement"
    name = "round trips of a read by key"
    yield Figure(f"{name}, 1 client, worst node", max(alone), at_most=READ_TRIPS_MAX)
    yield Figure(f"{name}, 1 client, best node", min(alone))
    yield Figure(f"{name}, 8 clients, worst node", max(concurrent))


def writes(programs: Programs) -> Iterator[Figure]:
    loads = {
        "a produce, 1 client": "-duration 1s",
        "a produce, 64 clients": "-producers 64 -duration 2s",
        "a record up to its consumer, 64 clients": "-topic steady -shape steady -producers 64 -rate 1000",
    }
    requests = {
        "an enqueue, 1 client": (ENQUEUE, 1),
        "an enqueue, 8 clients": (ENQUEUE, 8),
        "a conditional write, 1 client": (CONDITIONAL_WRITE, 1),
    }
    with proxied_cluster(programs.duramen, TRIP_SECONDS) as cluster:
        for name, flags in loads.items():
            yield Figure(f"round trips of {name}", load_trips(programs, cluster, flags))
        run(cluster.nodes[0], "queue", "namespace", "create", "jobs")
        create_table(cluster)
        for name, (request, clients) in requests.items():
            trips = trips_by_node(cluster, request, clients)
            yield Figure(f"round trips of {name}, worst node", max(trips))
            yield Figure(f"round trips of {name}, best node", min(trips))
