"""All three machines of a cluster from `duramen cluster init` are lost and replaced, one after another, with no
command that changes the cluster. One producer goes on, and every record that it sent is read.
Run by .ci/check replacement.
"""

import json
import os
import random
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path
from typing import Any

from nodes import wait

TOPIC = "events"
PASSWORD = "correct horse"
LINE_BYTES = 1000
# Sent before the first loss, so that the oldest are only in the store.
FIRST_RECORDS = 12_000
RECORDS_PER_SECOND = 100
REPLACEMENT_SECONDS_MAX = 180


def line(number: int) -> bytes:
    return b"%012d" % number + b"." * (LINE_BYTES - 13) + b"\n"


class Site:
    """The administrator's files, the store, and the machines that run."""

    def __init__(self, duramen: str, home: Path) -> None:
        self.duramen, self.home, self.admin = duramen, home, home / "cluster/admin"
        self.subnet = f"127.{random.randint(1, 254)}.{random.randint(0, 255)}"
        self.machines: dict[str, tuple[str, Path, subprocess.Popen[bytes]]] = {}
        self.started = 0
        (home / "store").mkdir()
        (home / "password").write_text(PASSWORD)
        nodes = [f"n{number}={self.subnet}.{number}" for number in (1, 2, 3)]
        self.run("cluster", "init", *nodes, f"--dir={home / 'cluster'}")

    def run(self, *words: str, given: bytes = b"") -> bytes:
        done = subprocess.run([self.duramen, *words], input=given, capture_output=True, timeout=120, check=False)
        assert done.returncode == 0, (words, done.returncode, done.stderr.decode())
        return done.stdout

    def addresses(self) -> str:
        return "--addr=" + ",".join(host for host, _, _ in self.machines.values())

    def root(self, *words: str, given: bytes = b"") -> bytes:
        return self.run(*words, self.addresses(), f"--tls-dir={self.admin}", given=given)

    def ask(self, *words: str) -> Any:
        return json.loads(self.root(*words, "--json"))

    def user(self, name: str) -> list[str]:
        return [f"--ca={self.admin / 'ca.pem'}", f"--user={name}", f"--password-file={self.home / 'password'}"]

    def image(self, name: str, host: str) -> Path:
        """The files for a node at a new host: a new certificate, and the settings of n1 with that name and host."""
        self.run("tls", "node", name, f"--host={host}", f"--dir={self.admin}")
        own, shared = (self.home / "cluster/n1/node.toml").read_text().split("\njoin = ")
        own = own.replace('name = "n1"', f'name = "{name}"').replace(f"{self.subnet}.1:", f"{host}:")
        (self.admin / "nodes" / name / "node.toml").write_text(f"{own}\njoin = {shared}")
        return self.admin / "nodes" / name

    def launch(self, name: str, host: str, image: Path) -> None:
        """Starts a machine with an empty disk."""
        self.started += 1
        disk = shutil.copytree(image, self.home / f"machine-{self.started}")
        settings = {"DURAMEN_STORE_URL": str(self.home / "store"), "DURAMEN_CLUSTER_REMOVE_DEAD_AFTER": "10s"}
        with (self.home / f"machine-{self.started}-{name}.log").open("wb") as log:
            words = [self.duramen, "serve", f"--config={disk / 'node.toml'}"]
            self.machines[name] = (host, disk, subprocess.Popen(words, stderr=log, env=os.environ | settings))

    def lose(self, name: str) -> None:
        _, disk, process = self.machines.pop(name)
        process.kill()
        process.wait()
        shutil.rmtree(disk)

    def health(self, host: str, *flags: str) -> subprocess.CompletedProcess[bytes]:
        """What a new machine asks its own node before the next machine may go."""
        words = [self.duramen, "cluster", "health", "--nodes=3", *flags, f"--addr={host}", *self.user("health")]
        return subprocess.run(words, capture_output=True, timeout=REPLACEMENT_SECONDS_MAX, check=False)

    def is_ready(self, host: str) -> bool:
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.admin / "ca.pem"))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        try:
            opener.open(f"https://{host}:8080/readyz", timeout=10).close()
        except OSError:
            return False
        return True

    def local_start(self) -> int:
        """The leader has the records before this offset only in the store."""
        return int((self.ask("describe", TOPIC)["partitions"][0]["tiering"] or {}).get("local_start", 0))


class Producer(threading.Thread):
    """One `duramen produce`, which ends with code 0 only if all its records were acknowledged."""

    def __init__(self, site: Site) -> None:
        super().__init__(daemon=True)
        words = [site.duramen, "produce", TOPIC, site.addresses(), *site.user("app")]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        self.sent = 0
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        assert self.process.stdin
        with self.process.stdin as pipe:
            while not self.stopping.wait(0 if self.sent < FIRST_RECORDS else 1 / RECORDS_PER_SECOND):
                pipe.write(line(self.sent))
                pipe.flush()
                self.sent += 1

    def finish(self) -> int:
        self.stopping.set()
        assert self.process.wait(60) == 0, "the producer has failed"
        self.join()
        return self.sent


def prepare(site: Site) -> None:
    for number in (1, 2, 3):
        site.launch(f"n{number}", f"{site.subnet}.{number}", site.home / f"cluster/n{number}")
    site.root("cluster", "health", "--nodes=3", "--exit-when-healthy")
    site.root("topic", "create", TOPIC, "--set=local_retention_bytes=2MiB", "--set=segment_bytes_max=2MiB")
    for user, rule in {"app": (TOPIC, "produce,consume"), "health": ("*", "describe")}.items():
        site.root("user", "add", user, given=PASSWORD.encode())
        site.root("acl", "add", user, *rule)


def replace(site: Site, lost: str, name: str, host: str, image: Path) -> None:
    before = next(one["id"] for one in site.ask("node", "list") if one["name"] == lost and one["state"] == "active")
    site.lose(lost)
    begun = time.monotonic()
    site.launch(name, host, image)
    wait("/readyz", REPLACEMENT_SECONDS_MAX, lambda: site.is_ready(host))
    ready = time.monotonic() - begun
    if name != lost:
        assert site.health(host).returncode == 75, "/readyz does not wait for the removal, but health must"
    waited = site.health(host, "--exit-when-healthy")
    assert waited.returncode == 0, waited
    healthy = time.monotonic() - begun
    status = site.ask("cluster", "status")
    active = {one["id"]: one["name"] for one in status["nodes"] if one["state"] == "active"}
    assert before not in active and sorted(active.values()) == sorted(site.machines), status["nodes"]
    for topic in status["topics"]:
        for partition in topic["partitions"]:
            members = {one["node"] for one in partition["replicas"] if one["state"] == "member"}
            assert members == set(active), (topic["name"], partition)
    print(f"  {name} at {host} has replaced {lost}: ready after {ready:.0f} s, healthy after {healthy:.0f} s")


def trial(site: Site) -> None:
    prepare(site)
    producer = Producer(site)
    try:
        wait("the store", 180, lambda: not producer.is_alive() or site.local_start() >= FIRST_RECORDS // 2)
        assert producer.is_alive(), "the producer has failed"
        cluster_id = site.ask("cluster", "status")["cluster_id"]
        # The first founder, with the very same files, must join and not found a cluster.
        replace(site, "n1", "n1", f"{site.subnet}.1", site.home / "cluster/n1")
        replace(site, "n2", "n4", f"{site.subnet}.4", site.image("n4", f"{site.subnet}.4"))
        replace(site, "n3", "n3", f"{site.subnet}.5", site.image("n3", f"{site.subnet}.5"))
        sent = producer.finish()
    finally:
        producer.process.kill()
    assert site.ask("cluster", "status")["cluster_id"] == cluster_id
    assert site.ask("acl", "list")["on"]
    stored = site.local_start()
    assert stored >= FIRST_RECORDS // 2, "the new nodes have copied records that are in the store"
    read = site.run("consume", TOPIC, site.addresses(), *site.user("app"))
    assert read == b"".join(map(line, range(sent))), f"sent {sent} records, read {len(read) // LINE_BYTES}"
    print(f"  all {sent} records were read once and in order, the first {stored} from the store")


def main(duramen: str) -> None:
    with tempfile.TemporaryDirectory() as home:
        site = Site(duramen, Path(home))
        try:
            trial(site)
        except BaseException:
            for log in sorted(site.home.glob("*.log")):
                print(f"-- {log.name}", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
            raise
        finally:
            for name in list(site.machines):
                site.lose(name)
    print("replacement: ok")


if __name__ == "__main__":
    main(sys.argv[1])
