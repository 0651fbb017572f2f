"""Runs the Compose files on Podman, for a client in another container and one on the host.

usage: compose.py PATH/TO/duramen [STEP…]
"""

import json
import secrets
import sys
from pathlib import Path
from typing import Any

from hosts import DEPLOY, Process, manual_block, run, run_steps, start, succeeds, until
from images import address_of, build_duramen, build_pause, log_of, network_of, podman

DURAMEN, *CHOSEN = sys.argv[1:]
PARTITIONS = 6
SINGLE = DEPLOY / "container/compose.yaml"
CLUSTER = DEPLOY / "container/compose-cluster.yaml"
NODES = ["n1", "n2", "n3"]


class Client:
    """kcat at one place: a producer and a consumer, neither of which is ever restarted."""

    def __init__(self, name: str, prefix: list[str], brokers: list[str]) -> None:
        self.name, self.brokers = name, brokers
        self.kcat = [*prefix, "kcat", "-b", brokers[0]]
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


def compose(file: Path, *words: str) -> None:
    run("docker-compose", "--project-name=test", "--file", file, *words)


def up(file: Path, *words: str) -> None:
    compose(file, "up", "--detach", "--pull=never", "--no-build", *words)


def container(service: str) -> str:
    return f"test-{service}-1"


def at(service: str, *words: str) -> list[str]:
    return ["podman", "exec", container(service), "/duramen", *words]


def until_healthy(services: list[str]) -> None:
    run(*at(services[-1], "cluster", "health", f"--nodes={len(services)}", "--exit-when-healthy"))


def leads(service: str) -> bool:
    """Whether the cluster is healthy, and this node leads a partition of the clients' topic."""
    now: dict[str, Any] = json.loads(run(*at(NODES[-1], "cluster", "status", "--json")))
    if not now["healthy"]:
        return False
    [number] = [node["id"] for node in now["nodes"] if node["name"] == service]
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


def interrupt(service: str, action: str, clients: list[Client]) -> None:
    until(f"{service} leads", lambda: leads(service))
    for client in clients:
        client.send()
    compose(CLUSTER, action, service)
    exchange(clients, f"after `{action} {service}`")
    compose(CLUSTER, "start", service)
    until(f"{service} leads again", lambda: leads(service))
    exchange(clients, f"with {service} again")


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


def check_listeners(file: Path, services: list[str], published: list[str]) -> None:
    up(file)
    until_healthy(services)
    # Without systemd, Podman schedules no health checks.
    until("the health check passes", lambda: succeeds("podman", "healthcheck", "run", container(services[0])))
    run(*at(services[0], "topic", "create", "orders", f"--partitions={PARTITIONS}"))
    run("podman", "run", "--rm", "--pull=never", "--network=test_default", "duramen", "health", f"--addr={services[0]}")
    run("podman", "run", "--detach", "--pull=never", "--name=client", "--network=test_default", "pause")
    addresses = [f"{address_of(container(service))}:9092" for service in services]
    inside = Client(f"container{len(services)}", network_of("client"), addresses)
    outside = Client(f"host{len(services)}", [], published)
    until(f"the host is sent to {published}", lambda: outside.named_brokers() == published, 30)
    until(f"a container is sent to {addresses}", lambda: inside.named_brokers() == sorted(addresses), 30)
    clients = [inside, outside]
    for client in clients:
        client.start()
    exchange(clients, "at the start")
    # The clients were given only the first node's address.
    for service, action in zip(services[:-1], ["kill", "stop"], strict=False):
        interrupt(service, action, clients)
    inside.kcat[-1] = addresses[-1]  # the restarted nodes have new addresses
    check_records(clients)
    run("podman", "rm", "--force", "--time=0", "client")
    compose(file, "down", "--volumes")


def check_volumes() -> None:
    """Starts from the volumes of 0.4.0's file, in which n1 bootstrapped alone. Then n1 is absent, and then empty."""
    released = Path("released.yaml")
    text = CLUSTER.read_text().replace("<<: *cluster", 'DURAMEN_INSECURE_LISTEN: "true"')
    for node in NODES[1:]:
        text = text.replace(f'"--node-name={node}"', f'"--node-name={node}", "--join=n1:8401"')
    released.write_text(text)
    up(released)
    until_healthy(NODES)
    run(*at("n1", "produce", "log", "before"))
    compose(released, "down")
    up(CLUSTER, "n2", "n3")
    until("two nodes find each other", lambda: succeeds(*at("n2", "health", "--caught-up")), 30)
    run("podman", "volume", "rm", "test_n1")
    up(CLUSTER, "--no-recreate", "n1")
    until("the empty node is refused", lambda: "belongs to node" in log_of(container("n1")), 30)
    until("its old self is removed", lambda: succeeds(*at("n2", "node", "remove", "n1")), 30)
    until_healthy(NODES)
    assert run(*at("n1", "consume", "log")) == "before\n"
    compose(CLUSTER, "down", "--volumes")


def check_manual() -> None:
    """Types the manual's commands that build and run the image."""
    Path("target").mkdir()
    Path("target/dist").symlink_to("../image-latest")
    run("install", "-D", "target/dist/Containerfile", "deploy/container/Containerfile")
    shell = start("manual", "bash", "-ec", manual_block("start/install.md", "podman run"))
    client = Client("manual", [], ["localhost:9092"])
    until("the node serves the host", lambda: client.named_brokers() == client.brokers)
    run(*client.kcat, "-P", "-t", "log", stdin="one\n")
    assert run(*client.kcat, "-C", "-e", "-q", "-t", "log") == "one\n"
    run("podman", "stop", "--latest")
    end(shell)


def refusal(name: str, *flags: str) -> str:
    """Returns the log of a container whose node must reject its configuration."""
    run("podman", "run", "--detach", "--pull=never", f"--name={name}", *flags, "duramen")
    state = ["podman", "inspect", "--format={{.State.Status}} {{.State.ExitCode}}", name]
    until(f"the node in {name} refuses to start", lambda: run(*state).split() == ["exited", "78"], 30)
    return log_of(name)


def check_closed() -> None:
    """Without an option the node does not start, and names the option that the manual uses."""
    assert "--insecure-listen" in refusal("closed")


def check_tls() -> None:
    run(DURAMEN, "tls", "init")
    run(DURAMEN, "tls", "node", "secure")
    flags = ["--hostname=secure", "--volume=./duramen-tls/nodes/secure:/tls:U", "--env=DURAMEN_TLS_DIR=/tls"]
    assert "gossip.key" in refusal("keyless", *flags)
    flags.append(f"--env=DURAMEN_GOSSIP_KEY={secrets.token_hex()}")
    run("podman", "run", "--detach", "--pull=never", "--name=secure", *flags, "duramen")
    until("the image's health check passes", lambda: succeeds("podman", "healthcheck", "run", "secure"), 30)


STEPS = {
    "closed": check_closed,
    "manual": check_manual,
    "single": lambda: check_listeners(SINGLE, ["duramen"], ["localhost:9092"]),
    "cluster": lambda: check_listeners(CLUSTER, NODES, ["localhost:19091", "localhost:19092", "localhost:19093"]),
    "volumes": check_volumes,
    "tls": check_tls,
}

if __name__ == "__main__":
    with podman():
        build_duramen(DURAMEN)
        build_pause()
        try:
            run_steps(STEPS, CHOSEN)
        finally:
            for name in run("podman", "ps", "--all", "--format={{.Names}}").split():
                Path(f"{name}.log").write_text(log_of(name))
