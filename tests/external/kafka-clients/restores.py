"""Java, librdkafka and franz-go consumers that keep their own offsets read every new record after each kind of restore.

Each client reads to the end, including records that the restore then loses. After the restore it seeks to its old
position, with automatic resets turned off. In the control, `--reuse-offsets` must make it miss records.

usage: restores.py DURAMEN TOOLS [KIND…]
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from nodes import Cluster, wait
from programs import PATIENCE_S, Client, Running, clients, running
from recovery import CLIENTS, pin, print_logs, run

TOPIC = "orders"
# The number of records in each partition. Partition 1 is empty in the backup, and partition 2 loses nothing.
KEPT, LOST = (5, 0, 5), (3, 3, 0)
# More than are lost, so that an old position is valid even if offsets are reused.
NEW = (7, 7, 7)
LARGE_GAP = 2**32 + 1_000

# The values of each partition.
Values = list[list[str]]


def records(reader: Running, partition: int) -> list[tuple[int, str]]:
    """Returns the offsets and values that a reader has printed."""
    lines = (line.split() for line in reader.lines())
    return [(int(words[1]), words[-1]) for words in lines if words[0] == str(partition)]


def has_reached_end(reader: Running, expected: Values) -> bool:
    printed = {line.split()[-1] for line in reader.lines()}
    return printed.issuperset(values[-1] for values in expected) or reader.has_ended()


class Trial:
    """A topic, the cluster that now has it, and each client's positions in it."""

    def __init__(self, duramen: str, chosen: Sequence[Client], directory: Path, stack: ExitStack) -> None:
        self.duramen, self.clients, self.directory, self.stack = duramen, chosen, directory, stack
        self.url = directory / "backups"
        self.positions = {client.name: [0 for _ in KEPT] for client in chosen}

    def start(self, site: str, count: int = 1) -> None:
        (self.directory / site).mkdir(exist_ok=True)
        self.cluster = self.stack.enter_context(Cluster(self.duramen, self.directory / site, count))

    def begin(self, count: int = 1) -> None:
        self.start("old", count)
        run(self.cluster, f"topic create {TOPIC} --partitions {len(KEPT)} --replication-factor {count}")
        self.kept = self.write("kept", KEPT)

    def back_up(self) -> str:
        return str(json.loads(run(self.cluster, f"backup create {self.url} --json"))["backup"]["name"])

    def write(self, label: str, counts: Sequence[int]) -> Values:
        written = [[f"{label}-{partition}-{it}" for it in range(count)] for partition, count in enumerate(counts)]
        for partition, values in enumerate(written):
            if values:
                run(self.cluster, f"produce {TOPIC} --partition {partition} {' '.join(values)}")
        return written

    def read(self, expected: Values) -> None:
        """Each client must read exactly these values from its positions, and then remembers its new positions."""
        nodes = ",".join(node.addresses["kafka"] for node in self.cluster.nodes if node.process.poll() is None)
        with ExitStack() as stack:
            readers = {}
            for client in self.clients:
                starts = " ".join(map(str, self.positions[client.name]))
                command = f"{client.program} read {nodes} {TOPIC} read_committed {starts}"
                readers[client.name] = stack.enter_context(running(command, self.directory / f"{client.name}.errors"))
            for name, reader in readers.items():
                with suppress(TimeoutError):
                    wait("reading", PATIENCE_S, partial(has_reached_end, reader, expected))
                read = [records(reader, partition) for partition in range(len(expected))]
                values = [[value for _, value in partition] for partition in read]
                assert values == expected, f"{name} from {self.positions[name]} read {read}, not {expected}"
                self.positions[name] = [partition[-1][0] + 1 for partition in read]

    def read_doomed(self) -> None:
        """Writes the records that will be lost, and lets the clients read to the end."""
        self.read([kept + lost for kept, lost in zip(self.kept, self.write("lost", LOST), strict=True)])

    def replace(self, site: str, command: str) -> None:
        """Kills the cluster, and starts one of the same size from the data directory that the command makes."""
        for node in self.cluster.nodes:
            node.kill()
        words = [self.duramen, *command.split(), f"--data-dir={self.directory / site / 'n1'}"]
        ended = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert ended.returncode == 0, f"{command}: {ended.stderr}"
        self.start(site, len(self.cluster.nodes))

    def read_new(self, label: str = "new", missed: Sequence[int] = (0, 0, 0)) -> str:
        """Writes new records. The clients must read them all, except the first `missed` of each partition."""
        left = set(run(self.cluster, f"consume {TOPIC}").split()).difference(*self.kept)
        assert not left, f"these records should have been lost: {left}"
        self.read([values[count:] for values, count in zip(self.write(label, NEW), missed, strict=True)])
        return f"reads {sum(NEW) - sum(missed)} of {sum(NEW)} new records"


def restore(trial: Trial, flags: str = "", missed: Sequence[int] = (0, 0, 0)) -> str:
    trial.begin()
    trial.back_up()
    trial.read_doomed()
    trial.replace("new", f"restore {trial.url} {flags}")
    return trial.read_new(missed=missed)


def large_gap(trial: Trial) -> str:
    outcome = restore(trial, f"--offset-gap={LARGE_GAP}")
    assert all(min(positions) > LARGE_GAP for positions in trial.positions.values()), trial.positions
    return outcome


def second_restore(trial: Trial) -> str:
    restore(trial)
    trial.replace("newer", f"restore {trial.url}")
    return trial.read_new("newer")


def standby(trial: Trial) -> str:
    trial.begin()
    backup = trial.back_up()
    follow = f"{trial.duramen} restore {trial.url} --follow --data-dir={trial.directory}/standby/n1"
    with running(follow, trial.directory / "standby.errors") as follower:
        wait("the standby's copy", PATIENCE_S, lambda: backup in follower.printed.read_text() or follower.has_ended())
        trial.read_doomed()
    trial.replace("standby", "restore --finish")
    return trial.read_new()


def into_cluster(trial: Trial) -> str:
    trial.begin()
    trial.back_up()
    trial.read_doomed()
    run(trial.cluster, f"topic delete {TOPIC} --yes")
    run(trial.cluster, f"restore {trial.url} --topic {TOPIC} --into-cluster")
    return trial.read_new()


def recover(trial: Trial) -> str:
    trial.begin(3)
    pin(trial.cluster, {f"{TOPIC}/{partition}": "n1,n2,n3" for partition in range(len(KEPT))})
    survivor = trial.cluster.nodes[2]
    survivor.kill()
    trial.read_doomed()
    trial.replace("new", f"recover {survivor.data_directory} --yes")
    return trial.read_new()


KINDS: dict[str, Callable[[Trial], str]] = {
    "restore": restore,
    "large-gap": large_gap,
    "second-restore": second_restore,
    "standby": standby,
    "into-cluster": into_cluster,
    "recover": recover,
    "control": partial(restore, flags="--reuse-offsets", missed=LOST),
}


def main(duramen: str, tools: str, *kinds: str) -> None:
    chosen = [client for client in clients(Path(tools)) if client.name in CLIENTS]
    for kind in kinds or KINDS:
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            trial = Trial(duramen, chosen, directory, stack)
            try:
                outcome = KINDS[kind](trial)
            except (AssertionError, TimeoutError, subprocess.TimeoutExpired):
                print_logs(directory)
                raise
        for name, positions in trial.positions.items():
            print(f"{kind:15} {name:16} {outcome}, and is at {positions}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
