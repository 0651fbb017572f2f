"""What frequent backups cost a producer and transactions on three nodes, and how soon a standby serves.
Run by .ci/check standby."""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import Producer
from nodes import Cluster, Node, wait

PARTITIONS = 12
SECONDS = 20
PAUSE_S = 0.005
VALUE = b"x" * 999
STORED_RECORDS = 500_000


@contextmanager
def running(command: list[str], output: Path) -> Iterator[None]:
    with output.open("w") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            yield
            assert process.poll() is None, f"{command} has ended"
        finally:
            process.terminate()


def latencies(step: Callable[[int], None]) -> str:
    """Repeats a step, and returns the median, the 99th percentile and the maximum of its time."""
    end, times = time.monotonic() + SECONDS, list[float]()
    while (began := time.monotonic()) < end:
        step(len(times))
        times.append(1000 * (time.monotonic() - began))
        time.sleep(PAUSE_S)
    times.sort()
    return " / ".join(f"{times[int(share * (len(times) - 1))]:.1f}" for share in (0.5, 0.99, 1)) + " ms"


def measure(cluster: Cluster, label: str) -> None:
    settings = {"bootstrap.servers": cluster.addresses("kafka"), "linger.ms": 0}
    plain, transactional = Producer(settings), Producer(settings | {"transactional.id": "bank"})
    transactional.init_transactions(60)

    def append(number: int) -> None:
        plain.produce("orders", VALUE, partition=number % PARTITIONS)
        assert plain.flush(60) == 0

    def transact(number: int) -> None:
        transactional.begin_transaction()
        transactional.produce("orders", VALUE, partition=number % PARTITIONS)
        transactional.commit_transaction(60)

    for number in range(PARTITIONS):
        append(number)
        transact(number)
    with ThreadPoolExecutor() as pool:
        appends, transactions = pool.map(latencies, (append, transact))
    print(f"{label}: appends {appends}, transactions {transactions} (p50 / p99 / max)")


def main(duramen: str, directory: Path) -> None:
    url, standby, log = str(directory / "backups"), directory / "n9", directory / "output"
    with Cluster(duramen, directory, 3) as cluster:
        address = f"--addr={cluster.addresses('rpc')}"
        create = [duramen, "backup", "create", url, "--keep=5", address]
        topic = [duramen, "topic", "create", "orders", f"--partitions={PARTITIONS}", address]
        subprocess.run(topic, capture_output=True, check=True)
        lines = (VALUE + b"\n") * STORED_RECORDS
        subprocess.run([duramen, "produce", "orders", address], input=lines, capture_output=True, check=True)
        subprocess.run(create, capture_output=True, check=True)
        measure(cluster, "no backups")
        for interval in ("10s", "1s"):
            with running([*create, f"--every={interval}"], log):
                measure(cluster, f"every {interval}")
        last = json.loads(subprocess.run(create, capture_output=True, check=True).stdout)["backup"]
    with running([duramen, "restore", url, "--follow", f"--data-dir={standby}"], log):
        wait("the standby is current", 120, lambda: last["name"] in log.read_text())
    began = time.monotonic()
    subprocess.run([duramen, "restore", "--finish", f"--data-dir={standby}"], capture_output=True, check=True)
    node = Node(duramen, directory, 9, None)
    try:
        produce = [duramen, "produce", "orders", "new", f"--addr={node.addresses['rpc']}"]
        wait("an append", 60, lambda: subprocess.run(produce, capture_output=True, check=False).returncode == 0)
        print(f"a standby of {last['bytes'] / 1e6:.0f} MB takes an append after {time.monotonic() - began:.2f} s")
    finally:
        node.kill()


with tempfile.TemporaryDirectory() as temporary:
    main(sys.argv[1], Path(temporary))
