"""A real Prometheus with the shipped rules watches three nodes through faults. Run by .ci/check prometheus."""

import json
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from nodes import Cluster, Node, free_port, wait

from commands import post, run

DEPLOY = Path("deploy").resolve()


class Prometheus:
    """Its HTTP API."""

    def __init__(self) -> None:
        self.address = f"127.0.0.1:{free_port()}"

    def query(self, expression: str) -> list[Any]:
        url = f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.urlopen(url, timeout=10) as answer:
            return list(json.load(answer)["data"]["result"])

    def nodes(self) -> int:
        with suppress(OSError):
            return len(self.query("duramen_build_info"))
        return 0

    def firing(self) -> set[str]:
        return {one["metric"]["alertname"] for one in self.query('ALERTS{alertstate="firing"}')}

    def expect(self, alert: str) -> None:
        start = time.monotonic()
        wait(alert, 120, lambda: alert in self.firing())
        print(f"{alert} after {time.monotonic() - start:.0f} s; firing: {sorted(self.firing())}")

    def expect_none(self) -> None:
        wait("the end of all alerts", 180, lambda: not self.firing())


@contextmanager
def watching(cluster: Cluster, directory: Path) -> Iterator[Prometheus]:
    prometheus, file = Prometheus(), directory / "prometheus.yaml"
    job = {"job_name": "log", "static_configs": [{"targets": cluster.addresses("http").split(",")}]}
    intervals = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    rules = [str(DEPLOY / "prometheus/rules.yaml")]
    file.write_text(json.dumps({"global": intervals, "rule_files": rules, "scrape_configs": [job]}))
    flags = [f"--config.file={file}", f"--storage.tsdb.path={directory}/tsdb", "--log.level=error"]
    with subprocess.Popen(["prometheus", *flags, f"--web.listen-address={prometheus.address}"]) as process:
        try:
            wait("Prometheus", 60, lambda: prometheus.nodes() == 3)
            yield prometheus
        finally:
            process.terminate()


def first_row(prometheus: Prometheus) -> dict[str, list[Any]]:
    """What the first row of the dashboard shows, by the title of its panels."""
    panels = json.loads((DEPLOY / "grafana/duramen.json").read_text())["panels"]
    queries = {one["title"]: one["targets"][0]["expr"] for one in panels if one["gridPos"]["y"] == 1}
    return {title: prometheus.query(query.replace("$instance", ".*")) for title, query in queries.items()}


def paging(prometheus: Prometheus) -> set[str]:
    return {one["metric"]["kind"] for one in first_row(prometheus)["Alerts that page"]}


def restart(node: Node, prometheus: Prometheus) -> None:
    """Returns when Prometheus has seen the new process."""
    node.kill()
    started = f'process_start_time_seconds{{instance="{node.addresses["http"]}"}} >= {int(time.time() * 1000) / 1000}'
    node.start()
    wait("a scrape of the new process", 60, lambda: prometheus.query(started))


def main(duramen: str, directory: Path, disk: Path) -> None:
    with Cluster(duramen, disk, 3) as cluster, watching(cluster, directory) as prometheus:
        first, others = cluster.nodes[0], cluster.nodes[1:]
        assert post(first, "log", "x")[0] < 300
        assert not prometheus.firing() and paging(prometheus) == {"none"}

        for node in others:
            node.kill()
        prometheus.expect("DuramenNoMajority")
        assert "no_majority" in paging(prometheus)
        assert prometheus.query('ALERTS{alertname="DuramenNoMajority", topic="log"}')
        assert len(prometheus.query("duramen_node_reachable == 0")) == len(others)
        for node in others:
            node.start()
        prometheus.expect_none()

        # Nobody appends meanwhile.
        with suppress(OSError), (disk / "filler").open("wb", buffering=0) as filler:
            while filler.write(bytes(1 << 20)):
                pass
        prometheus.expect("DuramenDiskFull")
        (disk / "filler").unlink()
        prometheus.expect_none()

        run(first, "backup", "create", str(directory / "backups"))
        prometheus.expect("DuramenBackupOld")
        run(first, "backup", "create", str(directory / "backups"))
        prometheus.expect_none()

        for _ in range(5):
            restart(first, prometheus)
        prometheus.expect("DuramenKeepsRestarting")

        for node in cluster.nodes:
            node.kill()
        prometheus.expect("DuramenDown")
    print("prometheus: ok")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1], Path(temporary), Path(sys.argv[2]))
