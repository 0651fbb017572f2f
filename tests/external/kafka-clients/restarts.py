"""Three nodes are stopped and started in turn, while a client with default settings writes and reads 500 records a
second over 12 partitions. No record may be later than a second. A transaction is only timed: franz-go backs off for
longer after each of its connections that a restart has closed.

usage: restarts.py DURAMEN TOOLS [WORD…]    WORDs choose clients by a part of their names.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from nodes import Cluster

HERE = Path(__file__).parent
DELAY_MAX_MS = 1000
# Between two steps. Longer than a leader takes to return to its node, and franz-go to ask for metadata again.
PAUSE_S = 6
SECONDS = 35


def commands(tools: str) -> dict[str, str]:
    """Each prints `max_ms` and `p99_ms` as JSON, once it has read all its records."""
    java = f"java -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp {tools}/java/* {HERE}/java/Steady.java"
    go = f"{tools}/go/load -brokers {{nodes}} -partitions 12 -duration {SECONDS}s"
    return {
        "franz-go": f"{go} -shape steady -rate 500",
        "franz-go, transactions": f"{go} -shape transactions",
        "Java, in a group": f"{java} {{nodes}} {SECONDS}",
        "librdkafka, in a group": f"{sys.executable} {HERE}/python/steady.py {{nodes}} {SECONDS}",
    }


def trial(duramen: str, command: str) -> dict[str, float]:
    with tempfile.TemporaryDirectory(dir=".") as directory, Cluster(duramen, Path(directory).resolve(), 3) as cluster:
        create = [duramen, "topic", "create", "steady", "--partitions=12", f"--addr={cluster.addresses('rpc')}"]
        subprocess.run(create, check=True, capture_output=True)
        client = subprocess.Popen(command.format(nodes=cluster.addresses("kafka")).split(), stdout=subprocess.PIPE)
        try:
            time.sleep(2 * PAUSE_S)
            for node in cluster.nodes:
                assert client.poll() is None, "the load has ended before the last restart"
                node.process.terminate()
                node.process.wait()
                node.start()
                cluster.until_healthy()
                time.sleep(PAUSE_S)
            figures: dict[str, float] = json.loads(client.communicate(timeout=120)[0])
        finally:
            client.kill()
    return figures


def main(duramen: str, tools: str, *words: str) -> None:
    late = []
    for name, command in commands(tools).items():
        if not words or any(word in name for word in words):
            figures = trial(duramen, command)
            print(f"{name:25} longest {figures['max_ms']:5.0f} ms   p99 {figures['p99_ms']:5.0f} ms", flush=True)
            late += [name] if figures["max_ms"] > DELAY_MAX_MS and "transactions" not in name else []
    sys.exit(f"a record was later than {DELAY_MAX_MS} ms: {'; '.join(late)}" if late else 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
