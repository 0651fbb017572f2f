"""Kafka Connect copies a file exactly once, and restarts on its compacted topics after it was killed."""

import json
import urllib.request
from pathlib import Path
from typing import Any

from apps.java import Java
from apps.steps import Topics, compact, until
from nodes import Cluster, free_port

WORKER = """
group.id=connect
exactly.once.source.support=enabled
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
offset.storage.partitions=2
status.storage.partitions=2
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
plugin.discovery=service_load
scheduled.rebalance.max.delay.ms=0
"""
MAIN = "org.apache.kafka.connect.cli.ConnectDistributed"
ROUND = 500


def call(url: str, settings: dict[str, str] | None = None) -> Any:
    """Gets, or puts the settings. Returns None while the worker is not ready."""
    body, method = (json.dumps(settings).encode(), "PUT") if settings else (None, "GET")
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=100) as answer:
            return json.load(answer)
    except OSError:
        return None


def append(file: Path) -> int:
    """Appends the next numbers, and returns how many the file has."""
    first = len(file.read_text().split())
    with file.open("a") as lines:
        lines.write("".join(f"{number}\n" for number in range(first, first + ROUND)))
    return first + ROUND


def run(cluster: Cluster, java: Java) -> str:
    topics, url = Topics(cluster.addresses("kafka")), f"http://127.0.0.1:{free_port()}"
    properties, read, written = (java.directory / name for name in ("worker.properties", "read", "written"))
    properties.write_text(f"{WORKER}bootstrap.servers={topics.brokers}\nlisteners={url}\n")
    read.touch()
    written.touch()
    topics.create("lines", 2)
    source = {"connector.class": "FileStreamSource", "file": str(read), "topic": "lines"}
    source |= {"exactly.once.support": "required"}
    sink = {"connector.class": "FileStreamSink", "file": str(written), "topics": "lines"}
    sink |= {"consumer.override.isolation.level": "read_committed", "consumer.override.session.timeout.ms": "10000"}

    def copy_more() -> int:
        lines = append(read)
        until(f"{lines} lines", lambda: len(set(written.read_text().split())) >= lines, worker)
        assert topics.numbers("lines") == list(range(lines)), f"the topic does not have {lines} lines once each"
        return lines

    worker = java.start(MAIN, properties)
    until("the sink", lambda: call(f"{url}/connectors/sink/config", sink), worker)
    # The second settings replace the first, which gives compaction something to remove.
    # After a full batch the connector holds lines back until the file grows, so no batch is ever full.
    for size in ("3000", "4000"):
        source["batch.size"] = size
        until("the source", lambda: call(f"{url}/connectors/source/config", source), worker)
        copy_more()
    append(read)
    worker.kill()

    removed = [compact(cluster, f"connect-{name}") for name in ("configs", "offsets", "status")]
    worker = java.start(MAIN, properties)
    lines = copy_more()
    found = call(f"{url}/connectors/source/config")
    assert found == source | {"name": "source"}, f"the source has the settings {found}"
    return f"{lines} lines once each, through a kill and a restart after {removed} records were compacted away"
