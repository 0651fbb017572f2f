"""Lets each Kafka module of Testcontainers start the image, and uses it with kcat through each listener.

usage: modules.py PATH/TO/duramen DEBIAN-ROOT.tar TOOLS [MODULE…]

A module's program takes the image's name. It prints `kafka HOST:PORT`, and stops the container when its input ends.
"""

import json
import os
import re
import sys
from pathlib import Path

from hosts import run, start, until
from images import KAFKA_FOLDER, address_of, build, build_duramen, import_debian, log_of, network_of, podman

DURAMEN, DEBIAN_ROOT, TOOLS, *CHOSEN = sys.argv[1:]
IMAGE = "duramen-kafka:8.0.0"
VARIABLES = {
    "TESTCONTAINERS_HOST_OVERRIDE": "localhost",
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",  # also if this machine is a container
    # These features would pull other images.
    "TESTCONTAINERS_RYUK_DISABLED": "true",
    "TESTCONTAINERS_CHECKS_DISABLE": "true",
}
HERE = Path(__file__).parent
JAVA = f"java -XX:TieredStopAtLevel=1 -Duser.home=. -cp {TOOLS}/java/*:{TOOLS}/classes Start"
# The program, and the ports of the listeners for other containers.
MODULES = {
    "java": (f"{JAVA} {IMAGE} apache", [9093, 19092]),
    "java-confluent": (f"{JAVA} {IMAGE} confluent", [9093]),
    "go": (f"{TOOLS}/go/start {IMAGE}", [9092]),
    "python": (f"{sys.executable} {HERE}/start.py {IMAGE} zookeeper", [9092]),
    "python-kraft": (f"{sys.executable} {HERE}/start.py {IMAGE} kraft", [9092]),
    "node": (f"node {TOOLS}/js/start.js {IMAGE}", [9092]),
}
REJECTED = [
    "KAFKA_LOG_CLEANUP_POLICY=compact",
    "KAFKA_NODE_ID=2",
    "KAFKA_DEFAULT_REPLICATION_FACTOR=3",
    "KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:9094,2@b:9094",
    "KAFKA_PROCESS_ROLES=controller",
    "KAFKA_ZOOKEEPER_CONNECT=zookeeper:2181",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:SASL_PLAINTEXT",
    "KAFKA_LISTENERS=9092",
]


def check_module(name: str, command: str, ports: list[int]) -> None:
    program, log = start(name, *command.split()), Path(f"{name}.log")

    def addresses() -> list[str]:
        assert program.poll() is None, f"{name} has ended"
        return re.findall(r"^kafka (\S+)\n", log.read_text(), re.MULTILINE)

    until(f"{name} starts its container", addresses)
    [address] = addresses()
    [container] = run("podman", "ps", "--quiet").split()
    ip = address_of(container)
    host_name = run("podman", "inspect", "--format={{.Config.Hostname}}", container).strip()
    Path("/etc/hosts").write_text(f"127.0.0.1 localhost sandbox\n{ip} {host_name} kafka\n")
    clients = {address: ["kcat", "-b", address]}
    for port in ports:
        advertised = {19092: "kafka"}.get(port, ip if name.startswith("python") else host_name)
        clients[f"{advertised}:{port}"] = ["kcat", "-b", f"{ip}:{port}"]
    for advertised, kcat in clients.items():
        brokers = json.loads(run(*kcat, "-LJ"))["brokers"]
        assert brokers == [{"id": 1, "name": advertised}], brokers
        run(*kcat, "-P", "-t", "orders", stdin=f"{advertised}\n")
    for number, kcat in enumerate(clients.values()):
        read = run(*kcat, "-G", f"group{number}", "-e", "-q", "-Xauto.offset.reset=earliest", "orders")
        assert read.split() == list(clients), read
    assert "not found" not in log_of(container), "the module's script calls a program that the image lacks"
    program.communicate(timeout=60)
    assert program.returncode == 0 and not run("podman", "ps", "--quiet"), f"{name} does not stop its container"
    print(f"{name}: records pass between {', '.join(clients)}", flush=True)


def start_container(variable: str) -> str:
    return run("podman", "run", "--detach", "--pull=never", f"--env={variable}", IMAGE).strip()


def serving(variable: str) -> str:
    container = start_container(variable)
    until("the node is ready", lambda: "duramen is ready" in log_of(container), 60)
    return container


def check_variables() -> None:
    def partitions(container: str) -> int:
        [topic] = json.loads(run(*network_of(container), "kcat", "-b", "localhost:9092", "-LJ", "-t", "new"))["topics"]
        return len(topic["partitions"])

    container = serving("KAFKA_NUM_PARTITIONS=5")
    until("a topic is created with five partitions", lambda: partitions(container) == 5, 30)
    fault = json.dumps({"request": "produce", "lose_answer": True})
    assert '"fired":0' in run("curl", "-sSf", "--json", fault, f"http://{address_of(container)}:8080/v1/faults")
    assert "produce" in run("podman", "exec", container, "duramen", "fault", "list")
    run("podman", "kill", container)
    container = serving("KAFKA_AUTO_CREATE_TOPICS_ENABLE=FALSE")
    assert partitions(container) == 0 and "new" not in run("podman", "exec", container, "duramen", "topic", "list")
    run("podman", "kill", container)
    for variable in REJECTED:
        container = start_container(variable)
        assert int(run("podman", "wait", container)) == 2, variable
        assert f"cannot honour {variable.split('=')[0]}:" in log_of(container), variable
    print(f"variables apply, and {len(REJECTED)} that cannot are rejected by name", flush=True)


if __name__ == "__main__":
    with podman():
        os.environ.update(VARIABLES)
        import_debian(DEBIAN_ROOT)
        build_duramen(DURAMEN)
        build(IMAGE, KAFKA_FOLDER)
        for module in CHOSEN or MODULES:
            check_module(module, *MODULES[module])
        check_variables()
