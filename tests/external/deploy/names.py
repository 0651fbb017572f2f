"""Ordinary DNS clients against three nodes. usage: names.py PATH/TO/duramen"""

import json
import os
import re
import signal
import sys
import time
from pathlib import Path

from hosts import BRIDGE, Host, Process, network, replace_file, run, start, succeeds, until

DURAMEN = sys.argv[1]
RATE_MIN = 20_000
LOCAL = ["blog.acme.test A", "n1.node.duramen A", "orders.topic.duramen SRV", "web.service.duramen A"]


def dig(*question: str) -> list[str]:
    return run("dig", "+short", *question).split()


def leader() -> str:
    return "".join(dig("orders.topic.duramen", "SRV")[3:])


def check_clients(hosts: list[Host]) -> None:
    run(DURAMEN, "topic", "create", "orders")
    start("check", DURAMEN, "service", "register", "web", f"{hosts[0].ip}:8080", "--check=tcp")
    service = json.dumps({"name": "api", "address": f"{hosts[1].ip}:8080", "ttl_ms": 600_000})
    for host in hosts:
        run("curl", "--fail", "--retry", "5", "-d", service, f"http://{host.ip}:8080/v1/services")
    until("all names exist", lambda: leader() and dig("web.service.duramen") and dig("api.service.duramen"))
    leads = json.loads(run(DURAMEN, "topic", "describe", "orders", "--json"))["partitions"][0]["leader"]
    nodes = {"blog.acme.test": 3, "n2.node.duramen": 2, leader(): leads}
    for name, number in (nodes | {"web.service.duramen": 1, "api.service.duramen": 2}).items():
        ip = hosts[number - 1].ip
        assert dig(name) == dig("+tcp", name) == [ip], name
        assert run("getent", "ahosts", name).split()[0] == ip, name
        assert run("curl", "-sS", "-w", "%{remote_ip}", f"http://{name}:8080/livez") == f"ok\n{ip}", name
    print("dig, getent and curl find a record, a node, a leader and two services")


def check_cache() -> None:
    def ask() -> tuple[int, int]:
        ttl = int(run("dig", "+noall", "+answer", "far.test").split()[1])
        return ttl, Path("upstream.log").read_text().count("query[A] far.test")

    first, _ = ask()
    time.sleep(2)
    second, asked = ask()
    assert second < first and asked == 1, (first, second, asked)
    time.sleep(second + 1)
    assert ask()[1] == 2, "the upstream server was not asked again"
    print(f"time to live {first} s, then {second} s from the cache, then asked again")


def dnsperf(what: str, server: Host, *flags: str) -> tuple[float, float]:
    """Answers a second, and lost queries."""
    core = str(max(os.sched_getaffinity(0)))
    report = run("taskset", "-c", core, "dnsperf", "-s", server.ip, "-l", "10", "-d", "local", *flags)
    assert re.search(r"codes: +NOERROR \d+ \(100.00%\)\n", report), report
    rate, lost, latency = (
        float(re.findall(rf"{label}: +([\d.]+)", report)[0]) for label in ["per second", "lost", r"Latency \(s\)"]
    )
    print(f"{what}: {rate:.0f} answers a second, {lost:.0f} lost, mean latency {latency * 1000:.2f} ms")
    return rate, lost


def check_speed(server: Host, node: Process, upstream: Process) -> None:
    run("taskset", "--all-tasks", "-cp", str(min(os.sched_getaffinity(0))), str(node.pid))
    Path("local").write_text("\n".join(LOCAL))
    assert dnsperf("one core", server)[0] >= RATE_MIN
    assert dnsperf("at a fixed rate", server, "-Q", str(RATE_MIN // 2))[1] == 0
    upstream.send_signal(signal.SIGSTOP)
    Path("far").write_text("".join(f"{number}.far.test A\n" for number in range(5000)))
    waiting = start("far", "dnsperf", "-s", server.ip, "-d", "far", "-Q", "200", "-q", "2000")
    assert dnsperf("while the upstream server is silent", server, "-Q", str(RATE_MIN // 2))[1] == 0
    waiting.kill()


def main() -> None:
    hosts = [Host() for _ in range(3)]
    replace_file("/etc/resolv.conf", f"nameserver {hosts[0].ip}\n")
    Path("records").write_text(f"blog.acme.test. {hosts[2].ip}\n")
    dnsmasq = "dnsmasq -d -C /dev/null --no-resolv --no-hosts --log-queries --host-record=far.test,192.0.2.1,8"
    upstream = start("upstream", *dnsmasq.split())
    os.environ["DURAMEN_ADDR"] = f"{hosts[0].ip}:8400"
    os.environ.update(DURAMEN_DNS_OPEN_RECURSION="true", DURAMEN_DNS_QUERIES_PER_SECOND="1000000")

    def serve(number: int) -> Process:
        host = hosts[number - 1]
        flags = [f"--dns-addr={host.ip}:53", "--dns-records=records", f"--dns-upstream={BRIDGE}:53"]
        node = host.serve(DURAMEN, f"n{number}", hosts[0], *flags)
        until("the node has its name", lambda: succeeds("getent", "hosts", f"n{number}.node.duramen"))
        run(DURAMEN, "cluster", "health", "--exit-when-healthy")
        return node

    def is_gone() -> bool:
        return not dig("n3.node.duramen") and "n3.kafka.duramen." not in dig("_kafka._tcp.duramen", "SRV")

    nodes = [serve(number) for number in (1, 2, 3)]
    check_clients(hosts)
    check_cache()
    assert not is_gone()
    nodes[2].kill()
    print(f"a killed node is gone from answers after {until('n3 is gone', is_gone, 5):.1f} s")
    serve(3)
    check_speed(hosts[0], nodes[0], upstream)
    assert not is_gone()
    hosts[2].unplug()
    print(f"an unplugged node is gone from answers after {until('n3 is gone', is_gone, 5):.1f} s")


if __name__ == "__main__":
    with network():
        main()
