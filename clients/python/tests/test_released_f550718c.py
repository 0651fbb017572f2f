"""A program for what commit f550718c added to the package, which must work with every later release.

It uses every argument and field.
"""

import os

import pytest
from support import output

from duramen import Client, Conflict, Entry, Rejected
from duramen.testing import Cluster, ClusterNode, Fault


@pytest.mark.duramen(nodes=1, topics=["orders:2"], flags=[], env={})
def test_reads_and_writes_by_key(duramen_cluster: Cluster) -> None:
    assert os.environ["DURAMEN_ADDR"] == duramen_cluster.node().rpc
    settings = ["--set=cleanup=compact", "--set=key_index=true"]
    output(duramen_cluster.binary, "topic", "create", "counters", *settings)
    with Client() as client:
        version = client.put("counters", "hits", {"count": 1}, if_version=None, if_absent=True)
        entry = client.get("counters", b"hits")
        assert entry is not None
        assert entry == Entry(b'{"count": 1}', version, 0, 0, entry.timestamp_ms)
        assert (entry.text, entry.json()) == ('{"count": 1}', {"count": 1})
        with pytest.raises(Conflict) as conflict:
            client.put("counters", "hits", "2", if_absent=True)
        assert isinstance(conflict.value, Rejected)
        assert (conflict.value.status, conflict.value.version) == (412, version)
        client.delete("counters", "hits", if_version=version)
        assert client.get("counters", "hits") is None


def test_a_cluster_and_its_faults(pytestconfig: pytest.Config) -> None:
    env = {"DURAMEN_KAFKA_NUM_PARTITIONS": "2"}
    with Cluster(1, topics=["orders:2"], flags=[], env=env, binary=pytestconfig.getoption("duramen")) as cluster:
        node = cluster.node(id=1)
        assert node == ClusterNode(1, node.name, node.pid, node.kafka, node.rpc, node.http, node.data_dir, node.log)
        assert cluster.nodes == (node,) and cluster.directory in node.data_dir.parents
        assert (cluster.bootstrap_servers, cluster.schema_registry_url) == (node.kafka, f"http://{node.http}")

        cluster.add_fault("produce", error="NOT_LEADER_OR_FOLLOWER", times=2, topic="orders", client_id="c", node=1)
        cluster.add_fault("fetch", delay=0.5)
        cluster.add_fault("offset-commit", lose_answer=True)
        cluster.add_fault("heartbeat", disconnect=True)
        cluster.add_fault("end-txn", disconnect=True)
        assert cluster.faults(node=1)[:3] == [
            Fault(1, "produce", "NOT_LEADER_OR_FOLLOWER", None, False, False, "orders", "c", 2, 0),
            Fault(1, "fetch", None, 0.5, False, False, None, None, 1, 0),
            Fault(1, "offset-commit", None, None, True, False, None, None, 1, 0),
        ]
        cluster.clear_faults(node=1)
        assert cluster.faults() == []

        for end in (cluster.kill, cluster.stop):
            end(id=1)
            assert cluster.node().pid is None
            cluster.start(id=1)
            assert cluster.node().pid is not None
        cluster.close()
        assert not cluster.directory.exists()
