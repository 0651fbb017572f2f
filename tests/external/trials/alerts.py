"""Three nodes under a light load, with the default thresholds: a quiet time, then three faults.
Run by .ci/check alerts."""

import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

from nodes import Cluster, Node, wait

from commands import ask, post


def light_load(node: Node) -> None:
    """About ten records a second, at random times."""
    while node.process.poll() is None:
        with suppress(OSError):
            post(node, "log", "x" * random.randint(10, 2000))
        time.sleep(random.expovariate(10))


@contextmanager
def running(*command: str) -> Iterator[None]:
    with subprocess.Popen(command, stderr=subprocess.DEVNULL, process_group=0) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGTERM)


@contextmanager
def frozen(node: Node) -> Iterator[None]:
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


def is_learned(alert: Any) -> bool:
    """A node that is frozen for long is also reported as lost."""
    return bool(alert["kind"] != "node_lost")


def history(cluster: Cluster) -> list[Any]:
    return [alert for node in cluster.nodes for alert in ask(node, "alerts", "--all")["alerts"] if is_learned(alert)]


def trial(cluster: Cluster, kind: str, fault: AbstractContextManager[None]) -> None:
    """The fault raises one alert in the whole cluster, at the leader, which ends after the fault."""
    leader, before, start = cluster.leader("log"), history(cluster), time.time()
    with fault:
        wait(kind, 60, lambda: ask(leader, "alerts")["alerts"])
        time.sleep(10)
        assert kind != "slow_disk" or cluster.leader("log") is not leader
        offset = ask(leader, "describe", "log")["partitions"][0]["high_watermark"]
        time.sleep(20)
        rate = (ask(leader, "describe", "log")["partitions"][0]["high_watermark"] - offset) / 20
    wait("its end", 120, lambda: not ask(leader, "alerts")["alerts"])
    raised = [alert for alert in history(cluster) if alert not in before]
    assert [alert["kind"] for alert in raised] == [kind], raised
    print(f"{kind} after {raised[0]['since_ms'] / 1000 - start:.0f} s: {raised[0]['sentence']}")
    print(f"  reaction: {raised[0]['reaction'] or 'none'}; then {rate:.0f} records/s")
    assert rate < 5000, "a flood is slowed down"


def main(duramen: str, quiet_seconds: int, directory: Path) -> None:
    os.environ.update(DURAMEN_ALERTS_HAND_OVER_LEADERSHIP="true", DURAMEN_ALERTS_THROTTLE_FLOODS="true")
    with Cluster(duramen, directory, 3) as cluster:
        leader = cluster.leader("log")
        threading.Thread(target=light_load, args=[leader], daemon=True).start()
        time.sleep(quiet_seconds)
        assert not history(cluster), history(cluster)
        print(f"no alert in {quiet_seconds} s")
        trial(cluster, "lagging_follower", frozen(next(node for node in cluster.nodes if node is not leader)))
        flood = f"yes flood | kcat -P -t log -X batch.num.messages=100 -b {leader.addresses['kafka']}"
        trial(cluster, "flood", running("sh", "-c", flood))
        delay = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_exit=60ms"]
        trial(cluster, "slow_disk", running("strace", "-f", "-p", str(cluster.leader("log").process.pid), *delay))
    print("alerts: ok")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as home:
        main(sys.argv[1], int(sys.argv[2]), Path(home))
