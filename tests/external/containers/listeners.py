"""Runs the services of the compose files, each in a network namespace, for a client in another container and one on the
host. The host has no route to the containers, only their published ports. usage: listeners.py PATH/TO/duramen"""

import json
import signal
import sys
from pathlib import Path
from typing import Any

from hosts import Host, Process, network, replace_file, run, start, succeeds, until
from kubelet import DEPLOY, IMAGE_ENV

DURAMEN = sys.argv[1]
PARTITIONS = 6


class Container:
    """A service of a compose file, with its published ports."""

    def __init__(self, name: str, service: dict[str, Any], host: Host) -> None:
        self.name, self.net = name, Host()
        variables = IMAGE_ENV | service["environment"] | {"DURAMEN_DATA_DIR": name}
        self.command = ["env", *(f"{key}={value}" for key, value in variables.items()), DURAMEN]
        self.command += service["command"] or []
        for port in service["ports"]:
            # The two halves meet at a file, which needs no route.
            path, listen = f"{port['published']}.socket", f"TCP-LISTEN:{port['published']},bind={port['host_ip']}"
            start("ports", "socat", "-t0", f"UNIX-LISTEN:{path},fork", f"TCP:{self.net.ip}:{port['target']},nodelay")
            start("ports", *host.enter, "socat", "-t0", f"{listen},fork,nodelay", f"UNIX:{path}")

    def start(self) -> None:
        self.process = start(self.name, *self.net.enter, *self.command)


class Client:
    """kcat at one place: a producer and a consumer, neither of which is ever restarted."""

    def __init__(self, name: str, net: Host, brokers: list[str]) -> None:
        self.name, self.brokers = name, brokers
        self.kcat = [*net.enter, "kcat", "-b", brokers[0]]
        self.sent: list[str] = []

    def named_brokers(self) -> list[str]:
        if not succeeds(*self.kcat, "-L"):
            return []
        return sorted(broker["name"] for broker in json.loads(run(*self.kcat, "-LJ"))["brokers"])

    def start(self) -> None:
        self.producer = start(self.name, *self.kcat, *["-P", "-E", "-torders", "-K=", "-Xenable.idempotence=true"])
        self.consumer = start(self.name, "sh", "-c", 'exec "$@" -C -E -u -q -t orders >"$0"', self.name, *self.kcat)

    def send(self) -> None:
        assert self.producer.stdin and self.producer.poll() is None and self.consumer.poll() is None, "kcat gave up"
        records = [f"{self.name}-{number}" for number in range(len(self.sent), len(self.sent) + 100)]
        self.producer.stdin.write("".join(f"{record}={record}\n" for record in records).encode())
        self.producer.stdin.flush()
        self.sent += records

    def received(self) -> list[str]:
        return Path(self.name).read_text().split() if Path(self.name).exists() else []


def up(file: str, host: Host) -> list[Container]:
    services = json.loads(run("docker-compose", "-f", DEPLOY / "container" / file, "config", "--format=json"))
    containers = [Container(name, service, host) for name, service in services["services"].items()]
    names = "".join(f"{container.net.ip} {container.name}\n" for container in containers)
    replace_file("/etc/hosts", f"127.0.0.1 localhost\n{names}")
    for container in containers:
        container.start()
    return containers


def status(containers: list[Container]) -> dict[str, Any]:
    """What the nodes say of the cluster; nothing while that fails."""
    ask = [DURAMEN, "cluster", "status", "--json", "--addr=" + ",".join(f"{one.name}:8400" for one in containers)]
    return dict(json.loads(run(*ask))) if succeeds(*ask) else {}


def leads(container: Container, containers: list[Container]) -> bool:
    """Whether the cluster is healthy, and this node leads a partition of the clients' topic."""
    now = status(containers)
    if not now.get("healthy"):
        return False
    [number] = [node["id"] for node in now["nodes"] if node["name"] == container.name]
    [topic] = [topic for topic in now["topics"] if topic["name"] == "orders"]
    return any(partition["leader"] == number for partition in topic["partitions"])


def exchange(clients: list[Client], when: str) -> None:
    """Keeps the producers busy until each consumer has 500 of the next records of each."""
    due = {f"{one.name}-{number}" for one in clients for number in range(len(one.sent) + 500)}

    def has_arrived() -> bool:
        for client in clients:
            client.send()
        return all(due <= set(client.received()) for client in clients)

    print(f"{when}: records pass both ways after {until(f'records pass {when}', has_arrived):.1f} s", flush=True)


def interrupt(container: Container, how: signal.Signals, containers: list[Container], clients: list[Client]) -> None:
    until(f"{container.name} leads", lambda: leads(container, containers))
    for client in clients:
        client.send()
    container.process.send_signal(how)
    exchange(clients, f"{how.name} to the leader {container.name}")
    container.process.wait(60)
    exchange(clients, f"without {container.name}")
    container.start()
    until(f"{container.name} leads again", lambda: leads(container, containers))
    exchange(clients, f"with {container.name} again")


def end(process: Process) -> None:
    process.communicate(timeout=120)
    assert process.returncode == 0, process


def check_records(clients: list[Client]) -> None:
    sent = sorted(record for client in clients for record in client.sent)
    for client in clients:
        end(client.producer)
    until("all records are read", lambda: all(set(sent) <= set(client.received()) for client in clients))
    for client in clients:
        client.consumer.terminate()
        client.consumer.wait()
        assert sorted(client.received()) == sent, f"{client.name} has read a record twice"
        # A group also needs the address of its coordinator.
        stored = run(*client.kcat, "-G", client.name, "-e", "-q", "-Xauto.offset.reset=earliest", "orders")
        assert sorted(stored.split()) == sent, f"the group {client.name} lacks a record, or has one twice"
    print(f"{len(sent)} records, each read exactly once on the host and in a container", flush=True)


def check(file: str, published: list[str]) -> None:
    print(f"== {file}", flush=True)
    host, other = Host(), Host()
    host.unplug()
    containers = up(file, host)
    until("all nodes have joined", lambda: len(status(containers).get("nodes", [])) == len(containers))
    until("the cluster is healthy", lambda: status(containers).get("healthy"))
    first = containers[0]
    run(DURAMEN, "topic", "create", "orders", f"--partitions={PARTITIONS}", f"--addr={first.name}:8400")
    assert not succeeds(*host.enter, "socat", "/dev/null", f"TCP:{first.net.ip}:9092"), "the host has a route"
    inside = Client(f"container{len(containers)}", other, [f"{one.name}:9092" for one in containers])
    outside = Client(f"host{len(containers)}", host, published)
    until(f"the host is sent to {published}", lambda: outside.named_brokers() == published, 30)
    addresses = sorted(f"{one.net.ip}:9092" for one in containers)
    until(f"a container is sent to {addresses}", lambda: inside.named_brokers() == addresses, 30)
    clients = [inside, outside]
    for client in clients:
        client.start()
    exchange(clients, "at the start")
    # The clients were given only the first node's address.
    for container, how in zip(containers[:-1], [signal.SIGKILL, signal.SIGTERM], strict=False):
        interrupt(container, how, containers, clients)
    check_records(clients)
    for container in containers:
        container.process.terminate()
        end(container.process)


if __name__ == "__main__":
    with network():
        check("compose.yaml", ["localhost:9092"])
        check("compose-cluster.yaml", ["localhost:19091", "localhost:19092", "localhost:19093"])
