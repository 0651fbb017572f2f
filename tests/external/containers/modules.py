"""Lets each Kafka module of Testcontainers start the image, and uses it with kcat from the host and from a container.

usage: modules.py PATH/TO/duramen TOOLS [MODULE…]

A module's program takes the image's name. It prints `kafka HOST:PORT`, and stops the container when its input ends.
"""

import json
import re
import sys
from pathlib import Path

import engine
from engine import IMAGE, Container
from hosts import Host, network, replace_file, run, start, until

DURAMEN, TOOLS, *CHOSEN = sys.argv[1:]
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
    [address], container = addresses(), list(engine.containers.values())[-1]
    replace_file("/etc/hosts", f"127.0.0.1 localhost\n{container.net.ip} {container.name} kafka\n")
    other = Host()
    clients = {address: ["kcat", "-b", address]}
    for port in ports:
        advertised = {19092: "kafka"}.get(port, container.net.ip if name.startswith("python") else container.name)
        clients[f"{advertised}:{port}"] = [*other.enter, "kcat", "-b", f"{container.net.ip}:{port}"]
    for advertised, kcat in clients.items():
        brokers = json.loads(run(*kcat, "-LJ"))["brokers"]
        assert brokers == [{"id": 1, "name": advertised}], brokers
        run(*kcat, "-P", "-t", "orders", stdin=f"{advertised}\n")
    for number, kcat in enumerate(clients.values()):
        read = run(*kcat, "-G", f"group{number}", "-e", "-q", "-Xauto.offset.reset=earliest", "orders")
        assert read.split() == list(clients), read
    assert "not found" not in container.log.read_text(), "the module's script calls a program that the image lacks"
    program.communicate(timeout=60)
    assert program.returncode == 0 and not container.is_running(), f"{name} does not stop its container"
    print(f"{name}: records pass between {', '.join(clients)}", flush=True)


def serving(*variables: str) -> Container:
    container = Container({"Env": list(variables)})
    container.start()
    until("the node is ready", lambda: "duramen is ready" in container.log.read_text(), 60)
    return container


def check_variables() -> None:
    def partitions(container: Container) -> int:
        [topic] = json.loads(run(*container.net.enter, "kcat", "-b", "localhost:9092", "-LJ", "-t", "new"))["topics"]
        return len(topic["partitions"])

    container = serving("KAFKA_NUM_PARTITIONS=5")
    until("a topic is created with five partitions", lambda: partitions(container) == 5, 30)
    fault = json.dumps({"request": "produce", "lose_answer": True})
    assert '"fired":0' in run("curl", "-sSf", "--json", fault, f"http://{container.net.ip}:8080/v1/faults")
    assert "produce" in run(*container.inside(["duramen", "fault", "list"]))
    container.kill()
    container = serving("KAFKA_AUTO_CREATE_TOPICS_ENABLE=FALSE")
    assert partitions(container) == 0 and "new" not in run(*container.inside(["duramen", "topic", "list"]))
    container.kill()
    for variable in REJECTED:
        container = Container({"Env": [variable]})
        container.start()
        assert container.process and container.process.wait(30) == 2, variable
        assert f"cannot honour {variable.split('=')[0]}:" in container.log.read_text(), variable
        container.log.unlink()
    print(f"variables apply, and {len(REJECTED)} that cannot are rejected by name", flush=True)


if __name__ == "__main__":
    with network():
        engine.build(f"{TOOLS}/debian", DURAMEN)
        engine.start_engine()
        for module in CHOSEN or MODULES:
            check_module(module, *MODULES[module])
        check_variables()
