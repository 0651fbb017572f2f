"""Installs the chart, then restarts and scales it under load. usage: chart.py PATH/TO/duramen plain|everything"""

import json
import os
import signal
import sys
import threading
from datetime import datetime
from itertools import pairwise
from pathlib import Path

from addons import DOMAIN, issue, start_addons
from control_plane import CORE, NAMESPACE, Json, api, start_control_plane
from hosts import network, run, start, succeeds, until
from kubelet import DEPLOY

DURAMEN, HAS_TLS = sys.argv[1], sys.argv[2] == "everything"
SERVICE = f"duramen.{DOMAIN}"
ADMIN = "duramen-admin-tls"
KCAT_TLS = f"""-X security.protocol=ssl -X ssl.ca.location=ca.pem -X ssl.certificate.location={ADMIN}/client.pem
    -X ssl.key.location={ADMIN}/client-key.pem"""


class Load(threading.Thread):
    """A producer of duramen and one of Kafka, each with up to 1,000 records a second, and a consumer of each topic.
    None of them is ever restarted."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        for topic in ["orders", "clicks"]:
            run(DURAMEN, "topic", "create", topic, "--partitions=6")
        kcat = f"kcat -P -E -b {SERVICE} -t clicks -K= -X enable.idempotence=true {KCAT_TLS if HAS_TLS else ''}"
        self.producers = [
            start("produce", DURAMEN, "produce", "orders", "--partition=key", "--key-separator=="),
            start("kcat", *kcat.split()),
        ]
        follow = 'exec "$0" consume "$1" --follow >"$1"'
        self.consumers = [start(topic, "sh", "-c", follow, DURAMEN, topic) for topic in ["orders", "clicks"]]
        self.sent, self.ended = 0, threading.Event()

    def run(self) -> None:
        while not self.ended.wait(0.05):
            assert all(client.poll() is None for client in self.producers + self.consumers), "a client gave up"
            lines = "".join(f"{number}={number}\n" for number in range(self.sent, self.sent + 50))
            for producer in self.producers:
                assert producer.stdin
                producer.stdin.write(lines.encode())
                producer.stdin.flush()
            self.sent += 50

    def finish(self) -> None:
        self.ended.set()
        self.join()
        for producer in self.producers:
            producer.communicate(timeout=120)
            assert producer.returncode == 0, producer
        read = [Path("orders"), Path("clicks")]
        until("all records are read", lambda: all(file.read_text().count("\n") >= self.sent for file in read))
        for file, consumer in zip(read, self.consumers, strict=True):
            consumer.terminate()
            self.check(file.read_text())
        print(f"2 x {self.sent} records, each read exactly once", flush=True)

    def check(self, records: str) -> None:
        assert sorted(map(int, records.split())) == list(range(self.sent)), "records are missing or repeated"


def members() -> list[Json]:
    return [node for node in json.loads(run(DURAMEN, "node", "list", "--json")) if node["state"] != "removed"]


def pods() -> dict[str, str]:
    """The address of each node's pod. A new pod has a new one."""
    found = api("GET", f"{CORE}/pods?labelSelector=app.kubernetes.io/name=duramen")["items"]
    return {pod["metadata"]["name"]: pod["status"].get("podIP") for pod in found}


def roll_out(tag: str, replicas: int, *flags: str) -> None:
    run(DEPLOY / "ci/rollout", NAMESPACE, "duramen", tag, f"--set=replicas={replicas}", *flags)
    names = [f"duramen-{number}" for number in range(replicas)]
    until(f"{replicas} pods", lambda: sorted(pods()) == names)
    assert sorted(node["name"] for node in members()) == names, members()
    print(f"image {tag}: {replicas} nodes are healthy", flush=True)


def check_pauses() -> None:
    """After a rolling restart: each node had minReadySeconds before the next pod began its 3 s of preStop."""
    found = api("GET", f"{CORE}/pods?labelSelector=app.kubernetes.io/name=duramen")["items"]
    created = sorted(datetime.fromisoformat(pod["metadata"]["creationTimestamp"]) for pod in found)
    assert all((later - earlier).total_seconds() >= 13 for earlier, later in pairwise(created)), created


def check_upgrade_waits() -> None:
    """While a node is down, an upgrade stops no other."""
    before = pods()
    flags = ["--timeout=30s", "--set=leaveBeforeScaleIn=false"]  # that job could fail first
    assert not succeeds(DEPLOY / "ci/rollout", NAMESPACE, "duramen", "3", *flags)
    assert succeeds("kubectl", "get", "job/duramen-health")
    assert pods() == before, "a second pod was stopped"


def check_access() -> None:
    issue({"secretName": "shop", "commonName": "shop", "uris": ["duramen://shop"], "usages": ["client auth"]})
    assert succeeds(DURAMEN, "acl", "test", "shop", "produce", "orders")
    assert not succeeds(DURAMEN, "produce", "log", "x", "--tls-dir=shop")

    def curl(client: str, *words: str) -> str:
        return run(
            *f"curl -sS --cacert ca.pem --cert {client}/client.pem --key {client}/client-key.pem".split(), *words
        )

    [scrape] = api("GET", "/apis/monitoring.coreos.com/v1/servicemonitors")["items"][0]["spec"]["endpoints"]
    url = f"{scrape['scheme']}://{scrape['tlsConfig']['serverName']}:8080{scrape['path']}"
    assert "# TYPE duramen_" in curl(scrape["tlsConfig"]["keySecret"]["name"], url)
    service = json.dumps({"name": "web", "address": "10.84.9.9:80", "ttl_ms": 1000})
    for pod in pods():
        url = f"https://{pod}.log.example:8080/v1/services"
        assert "web.service.duramen." in curl(ADMIN, "--retry", "5", "-d", service, url)
        assert curl("shop", "-d", service, "-w", "%{http_code}", url).endswith("403")


def check_listeners() -> None:
    """Kafka's clients get the names that belong to the port by which they came, and records pass between the two."""
    inside, outside = f"{SERVICE}:9092", "duramen-0.log.example:9094"
    run(DURAMEN, "topic", "create", "both", "--partitions=3")
    for address, suffix in {inside: f"duramen-nodes.{DOMAIN}:9092", outside: "log.example:9094"}.items():
        brokers = json.loads(run("kcat", "-LJ", "-b", address, *KCAT_TLS.split()))["brokers"]
        assert {broker["name"] for broker in brokers} == {f"{pod}.{suffix}" for pod in pods()}, brokers
        for partition in range(3):
            run(*f"kcat -P -b {address} -t both -p {partition} {KCAT_TLS}".split(), stdin=f"{address}\n")
    for address in [inside, outside]:
        read = run(*f"kcat -C -e -b {address} -t both {KCAT_TLS}".split())
        assert sorted(read.split()) == sorted([inside, outside] * 3), read
    print("Kafka's clients inside and outside each get their own names", flush=True)


def check_mishaps(load: Load) -> None:
    def is_whole() -> bool:
        if not succeeds(DURAMEN, "cluster", "health"):
            return False
        return pods() == {node["name"]: node["gossip_addr"].split(":")[0] for node in members()}

    run("kubectl", "delete", "pod", *pods())
    until("all pods are back, at new addresses", is_whole)
    run("kubectl", "delete", "pvc/data-duramen-0", "pod/duramen-0")
    until("the empty node is refused", lambda: "belongs to node" in Path("duramen-0.log").read_text())
    check_upgrade_waits()
    until("its old self is removed", lambda: succeeds(DURAMEN, "node", "remove", "duramen-0"))
    until("it has joined", is_whole)
    load.check(run(DURAMEN, "consume", "orders"))
    print("all pods were replaced at once, and the first lost its disk", flush=True)
    run("kubectl", "delete", "pvc", "data-duramen-3", "data-duramen-4")
    roll_out("2", 4)


def check_new_size() -> None:
    """Another storage.size, as the manual sets it. These disks cannot grow, so the claims stay."""
    before = pods()
    run("kubectl", "delete", "statefulset", "duramen", "--cascade=orphan")
    roll_out("2", len(before), "--set=storage.size=50Gi")
    assert pods() == before, "the new StatefulSet restarted a pod"


def main() -> None:
    start_control_plane(pods_know_zones=HAS_TLS)
    start_addons(DURAMEN)
    os.environ["DURAMEN_ADDR"] = f"{SERVICE}:8400"
    if HAS_TLS:
        os.environ["DURAMEN_TLS_DIR"] = ADMIN
        values = DEPLOY.parent / "tests/external/deploy/everything.yaml"
        roll_out("1", 3, f"--values={values}")
        assert {node["labels"]["rack"] for node in members()} == {"zone-a", "zone-b", "zone-c"}, members()
        check_access()
        check_listeners()
    else:
        roll_out("1", 3)
    run("kubectl", "wait", "pdb/duramen", "--for=jsonpath={.status.disruptionsAllowed}=1")
    load, first = Load(), pods()
    load.start()
    roll_out("2", 3)
    second = pods()
    assert not first.items() & second.items(), "a pod was not replaced"
    check_pauses()
    roll_out("2", 5)
    until("the new nodes have replicas", lambda: all(node["replicas"] > 3 for node in members()))
    roll_out("2", 3)
    assert pods() == second, "scaling restarted a pod"
    load.finish()
    if not HAS_TLS:
        check_mishaps(load)
        check_new_size()


def fail_main_thread(failure: threading.ExceptHookArgs) -> None:
    threading.excepthook = lambda _: None
    threading.__excepthook__(failure)
    os.kill(os.getpid(), signal.SIGUSR1)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, lambda *_: sys.exit("a thread has failed"))
    threading.excepthook = fail_main_thread
    with network():
        try:
            main()
        finally:
            threading.excepthook = lambda _: None  # the pods are about to be killed
