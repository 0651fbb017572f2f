"""usage: python -m apps DURAMEN INSTALLED [TRIAL…]     INSTALLED is where the applications' libraries are kept"""

import shutil
import sys
import tempfile
import time
import traceback
from pathlib import Path

from apps import connect, flink, migrate, same_offsets, spring, streams
from apps.java import Java
from nodes import Cluster

# Each with the folder of its pom.xml, and its number of nodes.
TRIALS = {
    "streams": (streams.run, "kafka", 3),
    "flink": (flink.run, "flink", 3),
    "connect": (connect.run, "kafka", 3),
    "spring": (spring.run, "spring", 1),
    "migrate": (migrate.run, "kafka", 1),
    "same-offsets": (same_offsets.run, "kafka", 3),
}


def passes(name: str, duramen: str, installed: Path) -> bool:
    """Runs one trial on new nodes. Their files and all logs stay if it fails."""
    run, libraries, count = TRIALS[name]
    directory, began = Path(tempfile.mkdtemp(prefix=f"kafka-apps-{name}-")), time.monotonic()
    try:
        with Java(libraries, installed, directory) as java, Cluster(duramen, directory, count) as cluster:
            seen = run(cluster, java)
    except Exception:
        print(f"{name}  FAILED, logs in {directory}\n{traceback.format_exc()}", flush=True)
        for log in sorted(directory.glob("*.log")):
            print(f"-- {log.name}\n{log.read_text(errors='replace')[-1500:]}", flush=True)
        return False
    print(f"{name}  {seen} ({time.monotonic() - began:.0f} s)", flush=True)
    shutil.rmtree(directory)
    return True


def main(duramen: str, installed: str, *names: str) -> None:
    if unknown := set(names) - set(TRIALS):
        sys.exit(f"kafka-apps: there is no trial {', '.join(unknown)}; choose from {', '.join(TRIALS)}")
    if failed := [name for name in names or TRIALS if not passes(name, duramen, Path(installed))]:
        sys.exit(f"kafka-apps: failed: {', '.join(failed)}")


main(*sys.argv[1:])
