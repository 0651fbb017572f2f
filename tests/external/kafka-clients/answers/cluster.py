"""Scenarios with the cluster, as operators' tools see it."""

from answers.batches import batch
from answers.client import Client


def brokers(client: Client) -> None:
    client.case("ApiVersions", "a client", ClientSoftwareName="test", ClientSoftwareVersion="1")
    client.case("ApiVersions", "an invalid name", 3, ClientSoftwareName="a b", ClientSoftwareVersion="1")
    client.case("DescribeCluster", "brokers", IncludeFencedBrokers=True)
    client.case("DescribeCluster", "operations", IncludeClusterAuthorizedOperations=True)
    client.case("DescribeCluster", "controllers", 1, EndpointType=2)
    client.case("DescribeCluster", "an unknown kind", 1, EndpointType=9)
    client.case("DescribeQuorum", "the controller", Topics=[client.at("__cluster_metadata")])
    client.case("DescribeQuorum", "another topic", Topics=[client.at("other")])
    client.case("DescribeQuorum", "nothing")
    for case, feature in {"as it is": "group.version", "an unknown feature": "nonsense"}.items():
        client.case("UpdateFeatures", case, FeatureUpdates=[{"Feature": feature, "MaxVersionLevel": 1}])


def replicas(client: Client) -> None:
    topic = client.topic("placed", 2)
    client.append(topic, batch())
    some = client.right_and_wrong(topic)
    client.case("DescribeLogDirs", "named", Topics=some)
    client.case("DescribeLogDirs", "none", Topics=[])
    client.case("DescribeLogDirs", "all", Topics=None)
    client.case("ElectLeaders", "preferred", TopicPartitions=some)
    client.case("ElectLeaders", "all", TopicPartitions=None)
    client.case("ElectLeaders", "unclean", 1, ElectionType=1, TopicPartitions=some)
    client.case("ElectLeaders", "an unknown kind", 1, ElectionType=9, TopicPartitions=some)
    client.case("ListPartitionReassignments", "named", Topics=some)
    client.case("ListPartitionReassignments", "all")
    for case, nodes in {"as they are": [1], "an unknown broker": [99], "cancel": None}.items():
        client.case("AlterPartitionReassignments", case, Topics=client.right_and_wrong(topic, Replicas=nodes))


SCENARIOS = [brokers, replicas]
