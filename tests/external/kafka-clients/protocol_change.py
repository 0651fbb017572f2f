"""A group changes its protocol by rolling deploys, in both directions and under load.

usage: protocol_change.py DURAMEN JARS

The members are those of consumer_groups.py. They begin with an eager assignor, change to `group.protocol=consumer`, and
back. Then they do the same with a cooperative assignor. The coordinator is killed while both protocols are in use. It
fails if two members own a partition at once, a member loses its partitions, or an acknowledged record is not processed.
"""

import sys
import tempfile
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from consumer_groups import CLIENTS, MEMBERS_PER_PROCESS, Members, check_owners
from groups import GROUP, PARTITIONS, PATIENCE_S, TOPIC, Positions, Records, coordinator
from nodes import Cluster, wait

PROTOCOLS = ("range", "consumer", "cooperative-sticky", "consumer", "range")


def is_settled(settings: dict[str, Any], kind: str) -> bool:
    """Whether the group has this type, and all its members read."""
    admin = AdminClient(settings)
    try:
        group = admin.describe_consumer_groups([GROUP])[GROUP].result(PATIENCE_S)
    except KafkaException:
        return False
    shares = [len(member.assignment.topic_partitions) for member in group.members]
    is_shared = len(shares) == len(CLIENTS) * MEMBERS_PER_PROCESS and min(shares) > 0 and sum(shares) == PARTITIONS
    return is_shared and (group.type.name, group.state.name) == (kind, "STABLE")


def settle(settings: dict[str, Any], records: Records, kind: str) -> None:
    def look() -> bool:
        records.send_for(0.5)
        return is_settled(settings, kind)

    wait(f"the group is stable, and of type {kind}", PATIENCE_S, look)


def deploy(cluster: Cluster, settings: dict[str, Any], members: Members, records: Records, protocol: str) -> None:
    *others, last = members.running()
    for process in others:
        process.use(protocol)
        wait("its members have restarted", PATIENCE_S, process.uses_its_protocol)
        settle(settings, records, "CONSUMER")
    down = coordinator(cluster, AdminClient(settings))
    down.kill()
    records.send_for(2)
    down.start()
    cluster.until_healthy()
    last.use(protocol)
    wait("its members have restarted", PATIENCE_S, last.uses_its_protocol)
    settle(settings, records, "CONSUMER" if protocol == "consumer" else "CLASSIC")
    print(f"all members use {protocol}", flush=True)


def main(duramen: str, jars: str) -> None:
    with tempfile.TemporaryDirectory() as place, Cluster(duramen, Path(place), 3) as cluster:
        settings: dict[str, Any] = {"bootstrap.servers": cluster.addresses("kafka"), "log_level": 2}
        admin = AdminClient(settings)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result()
        positions, records = Positions(settings), Records(settings)
        with Members(settings["bootstrap.servers"], Path(jars), Path(place), PROTOCOLS[0]) as members:
            positions.start()
            settle(settings, records, "CLASSIC")
            for protocol in PROTOCOLS[1:]:
                deploy(cluster, settings, members, records, protocol)
            left = records.producer.flush(PATIENCE_S)
            assert not left and not records.refused, f"{left} unanswered, refused: {records.refused[:3]}"
            wait("all is processed", PATIENCE_S, lambda: records.acknowledged <= set(members.processed()))
            for one in members.running():
                one.kill()
        positions.ended.set()
        positions.join()
        assert not positions.went_back, f"committed positions went back: {positions.went_back[:5]}"
        tenures = members.tenures()
        check_owners(tenures)
        again = len(members.processed()) - records.sent
    print(f"protocol-change: ok: {records.sent} records, {again} processed again, {len(tenures)} assignments")


if __name__ == "__main__":
    main(*sys.argv[1:])
