"""Counts the datagrams that six nodes send while two are killed and come back, with and without
gossip.multicast_rounds. usage: gossip.py PATH/TO/duramen"""

import json
import os
import sys
import time

from hosts import Host, Process, network, run, succeeds, until

DURAMEN = sys.argv[1]
# The same time for each run, because probes go on all the while.
SECONDS = 30


def datagrams(hosts: list[Host]) -> int:
    counters = (run(*host.enter, "nstat", "-aszj", "UdpOutDatagrams") for host in hosts)
    return sum(json.loads(counter)["kernel"]["UdpOutDatagrams"] for counter in counters)


def see_each_other(hosts: list[Host]) -> bool:
    def alive(host: Host) -> int:
        command = [DURAMEN, "node", "list", "--json", f"--addr={host.ip}:8400"]
        return run(*command).count('"alive"') if succeeds(*command) else 0

    return all(alive(host) == len(hosts) for host in hosts)


def measure(group: str) -> int:
    os.environ["DURAMEN_GOSSIP_MULTICAST_ROUNDS"] = group
    hosts, end = [Host() for _ in range(6)], time.monotonic() + SECONDS

    def serve(some: list[Host]) -> list[Process]:
        nodes = [host.serve(DURAMEN, host.name, hosts[0]) for host in some]
        until("six nodes see each other", lambda: see_each_other(hosts))
        return nodes

    nodes = serve(hosts)
    for node in nodes[4:]:
        node.kill()
    until("four nodes are left", lambda: see_each_other(hosts[:4]))
    nodes += serve(hosts[4:])
    time.sleep(max(0, end - time.monotonic()))
    sent = datagrams(hosts)
    time.sleep(10)
    print(f"multicast_rounds = {group}: {sent} datagrams, then {(datagrams(hosts) - sent) / 10:.0f} a second")
    for node in nodes:
        node.kill()
    return sent


if __name__ == "__main__":
    with network():
        assert measure("none") > measure("239.255.84.0:8403")
