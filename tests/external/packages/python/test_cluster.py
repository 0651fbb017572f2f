"""The installed wheel's `Cluster` and fixtures, with kafka-python as the client."""

import json
import multiprocessing
import socket
import time
import urllib.request
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from duramen import Client
from duramen.testing import Cluster, Fault, Node
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.errors import TopicAuthorizationFailedError

from support import PATIENCE, is_running, output


def send(cluster: Cluster, value: bytes, partitions: int = 1, **settings: Any) -> None:
    """Stores the value in each partition of `t`."""
    with closing(KafkaProducer(bootstrap_servers=cluster.bootstrap_servers, **settings)) as producer:
        for sent in [producer.send("t", value, partition=partition) for partition in range(partitions)]:
            sent.get(PATIENCE)


def read(cluster: Cluster, last: bytes, partitions: int = 1) -> list[list[bytes]]:
    """The values in each partition of `t`, up to `last`."""
    values: list[list[bytes]] = [[] for _ in range(partitions)]
    settings = {"auto_offset_reset": "earliest", "consumer_timeout_ms": PATIENCE * 1000, "fetch_max_wait_ms": 20}
    with closing(KafkaConsumer(bootstrap_servers=cluster.bootstrap_servers, **settings)) as consumer:
        consumer.assign([TopicPartition("t", partition) for partition in range(partitions)])
        for record in consumer:
            values[record.partition].append(record.value)
            if all(last in partition for partition in values):
                break
    return values


def test_a_node_keeps_its_records_and_ports(duramen_cluster: Cluster) -> None:
    before = duramen_cluster.node()
    send(duramen_cluster, b"first")
    for end in (duramen_cluster.kill, duramen_cluster.stop):
        pid = duramen_cluster.node().pid
        end()
        assert duramen_cluster.node().pid is None and not is_running(pid)
        duramen_cluster.start()
    assert duramen_cluster.bootstrap_servers == before.kafka
    with urllib.request.urlopen(f"{duramen_cluster.schema_registry_url}/subjects") as subjects:
        assert subjects.read() == b"[]"
    send(duramen_cluster, b"second")
    assert read(duramen_cluster, b"second") == [[b"first", b"second"]]


@pytest.mark.duramen(nodes=3, topics=["t:3"])
def test_three_nodes_serve_while_one_is_down(duramen_cluster: Cluster) -> None:
    assert [(node.id, node.name) for node in duramen_cluster.nodes] == [(1, "n1"), (2, "n2"), (3, "n3")]
    send(duramen_cluster, b"all", 3)
    duramen_cluster.kill(1)
    send(duramen_cluster, b"without 1", 3)

    duramen_cluster.add_fault("heartbeat", disconnect=True)
    duramen_cluster.add_fault("end-txn", delay=0.25, node=3)
    listed = [(fault.node, fault.disconnect, fault.delay) for fault in duramen_cluster.faults()]
    assert listed == [(2, True, None), (3, True, None), (3, False, 0.25)]
    duramen_cluster.clear_faults(3)
    assert [fault.node for fault in duramen_cluster.faults()] == [2]

    # Now a majority needs the node that was restarted.
    duramen_cluster.start(1)
    duramen_cluster.kill(2)
    send(duramen_cluster, b"without 2", 3)
    assert read(duramen_cluster, b"without 2", 3) == [[b"all", b"without 1", b"without 2"]] * 3


@pytest.mark.duramen(topics=["t"])
def test_faults_reach_the_client_and_are_listed(duramen_cluster: Cluster) -> None:
    error = "TOPIC_AUTHORIZATION_FAILED"
    duramen_cluster.add_fault("produce", error=error, times=2, topic="t", client_id="unlucky")
    send(duramen_cluster, b"lucky")
    with pytest.raises(TopicAuthorizationFailedError):
        send(duramen_cluster, b"rejected", client_id="unlucky", enable_idempotence=False)
    assert duramen_cluster.faults() == [Fault(1, "produce", error, None, False, False, "t", "unlucky", 2, 1)]
    duramen_cluster.clear_faults()

    duramen_cluster.add_fault("produce", lose_answer=True)
    send(duramen_cluster, b"once", client_id="unlucky", enable_idempotence=True)
    assert [(fault.lose_answer, fault.fired) for fault in duramen_cluster.faults()] == [(True, 1)]
    send(duramen_cluster, b"last")
    assert read(duramen_cluster, b"last") == [[b"lucky", b"once", b"last"]]


def test_mistakes_are_explained_and_leave_the_cluster_usable(duramen_cluster: Cluster) -> None:
    with pytest.raises(ValueError, match="400: Kafka has no such error"):
        duramen_cluster.add_fault("produce", error="NO_SUCH_ERROR")
    with pytest.raises(ValueError, match="there is no node 0: the ids are 1 to 1"):
        duramen_cluster.kill(0)
    with pytest.raises(TypeError, match="topics must be a list"):
        Cluster(topics="orders")
    duramen_cluster.kill()
    with pytest.raises(RuntimeError, match=r"call start\(1\) first"):
        duramen_cluster.add_fault("fetch", disconnect=True)
    host, port = duramen_cluster.bootstrap_servers.split(":")
    with socket.create_server((host, int(port))), pytest.raises(RuntimeError, match=f"(?s)cannot start 1.*{port}"):
        duramen_cluster.start()
    duramen_cluster.start()
    assert duramen_cluster.faults() == []
    duramen_cluster.close()
    with pytest.raises(RuntimeError, match="the cluster is closed"):
        duramen_cluster.start()


def test_a_failed_start_shows_the_reason() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(RuntimeError, match=f"(?s)did not start.*{address}"):
            Cluster(flags=[f"--dns-addr={address}"])
    with pytest.raises(FileNotFoundError, match="Linux and macOS, on x86-64 and arm64"):
        Cluster(binary="/no/such/duramen")


def test_only_the_given_variables_reach_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DURAMEN_LOG_RETENTION_AGE", "nonsense")
    with Cluster(env={"DURAMEN_KAFKA_NUM_PARTITIONS": "4"}) as cluster:
        send(cluster, b"first")
        described = output(cluster.binary, "describe", "t", "--json", "--addr", cluster.node().rpc)
    assert len(json.loads(described)["partitions"]) == 4


def test_a_mistake_in_the_variables_is_explained() -> None:
    with pytest.raises(RuntimeError, match="did you mean DURAMEN_KAFKA_NUM_PARTITIONS"):
        Cluster(env={"DURAMEN_KAFKA_NUM_PARTITION": "4"})
    with pytest.raises(TypeError, match="'DURAMEN_KAFKA_NUM_PARTITIONS': 4; write '4'"):
        Cluster(env={"DURAMEN_KAFKA_NUM_PARTITIONS": 4})  # type: ignore[dict-item]


def test_close_does_not_wait_for_a_forked_process() -> None:
    with Cluster() as cluster:
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[10 * PATIENCE], daemon=True)
        child.start()
    assert child.is_alive() and not is_running(cluster.node().pid) and not cluster.directory.exists()
    child.kill()


def test_clients_find_the_cluster_by_the_environment(duramen_cluster: Cluster) -> None:
    with Client() as client:
        client.create_namespace("mail")
        client.enqueue("mail/welcome", "to ada")
    assert "to ada" in output(duramen_cluster.binary, "queue", "peek", "mail/welcome")


def test_the_released_fixtures_find_the_program_of_the_wheel(duramen_node: Node, duramen_client: Client) -> None:
    duramen_client.create_namespace("mail")
    assert Path(duramen_node.binary).name == "duramen"
