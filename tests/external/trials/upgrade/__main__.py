"""Three nodes of a released version go to the new one by the manual's steps, and two go back for a while. Backups are
taken on the way, and restored. Run by .ci/check upgrade. usage: python -m upgrade RELEASED NEW
"""

import shlex
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from .loads import Compacted, Group, Jobs, Load, Pipe, Tiered, Transactions
from .schemas import Schemas
from .site import NO_PERMISSION, Client, Node, Program, make_certificates

# What each load must get done between two steps of the upgrade.
STEPS_BETWEEN = 15


class Upgrade:
    def __init__(self, old: Program, new: Program, home: Path, stack: ExitStack) -> None:
        self.old, self.new, self.home, self.stack = old, new, home, stack
        (home / "store").mkdir()
        make_certificates(old, home)
        first = Node(home, "n1", "n1")
        self.nodes = [first, Node(home, "n2", "n2", first), Node(home, "n3", "n3", first)]
        self.root = Client(new, home, "root", self.nodes)
        self.loads: list[Load] = []
        self.schemas = Schemas()

    def begin(self) -> None:
        for node in self.nodes:
            node.start(self.old)
            self.stack.callback(node.kill)
        self.until_healthy()
        root, app = replace(self.root, program=self.old), replace(self.root, program=self.old, name="app")
        root.run("acl", "add", "root", "*", "*")
        root.run("acl", "add", "app", "*", "produce,consume")
        kinds: list[type[Load]] = [Pipe, Group, Jobs, Transactions, Compacted, Tiered]
        self.loads = [kind(root, app, self.stack) for kind in kinds]
        for load in self.loads:
            load.start()
        self.settle("three nodes of the release")

    def until_healthy(self) -> None:
        self.root.run("cluster", "health", "--exit-when-healthy", "--nodes=3")

    def settle(self, what: str) -> None:
        """The cluster is healthy, all loads go on, and every node rejects a stranger."""
        began = time.monotonic()
        self.until_healthy()
        print(f"  {what}: healthy after {time.monotonic() - began:.1f} s")
        goals = [(load, load.done + STEPS_BETWEEN) for load in self.loads]
        for load, goal in goals:
            load.until_done(goal)
        for node in self.nodes:
            self.assert_guarded(node)
        self.root.run("topic", "compact", "users")
        # Each node passes requests to the registry's leader, which runs either version.
        self.schemas.add_more(replace(self.root, program=self.old))
        self.schemas.import_again(self.root)
        for node in self.nodes:
            self.schemas.check(replace(self.root, nodes=[node]))

    def assert_guarded(self, node: Node) -> None:
        denied = Client(self.new, self.home, "stranger", [node]).attempt("consume", "lines")
        assert denied.returncode == NO_PERMISSION, denied

    def restart(self, number: int, program: Program) -> None:
        node = self.nodes[number - 1]
        node.stop()
        node.start(program)
        self.settle(f"{node.name} {'goes back' if program == self.old else 'is upgraded'}")

    def back_up(self, program: Program, name: str) -> int:
        """Takes a backup, and checks a node of the new version that is restored from it. Returns its protocol."""
        steps = [load.stored() for load in self.loads]
        backup, node = str(self.home / name), Node(self.home, "n1", f"{name}-restored")
        replace(self.root, program=program).run("backup", "create", backup)
        for words in (["backup", "verify", backup], ["restore", backup, f"--data-dir={node.directory}"]):
            subprocess.run([self.new.path, *words], stdout=subprocess.DEVNULL, check=True)
        node.start(self.new)
        self.stack.callback(node.kill)
        reader = replace(self.root, nodes=[node])
        reader.run("cluster", "health", "--exit-when-healthy")
        self.assert_guarded(node)
        assert replace(reader, name="app").read("lines"), "the rule that permits this is only in the backup"
        for load, done in zip(self.loads, steps, strict=True):
            load.check(reader, done)
        self.schemas.check(reader)
        protocol = int(reader.ask("cluster", "status")["protocol"])
        node.stop()
        print(f"  {name}: restored whole")
        return protocol

    def run(self) -> None:
        self.begin()
        protocol = self.root.ask("cluster", "status")["protocol"]
        for number, program in [(1, self.new), (2, self.new), (1, self.old), (3, self.new)]:
            self.restart(number, program)
        self.back_up(self.old, "backup-of-mixed-versions")
        for number, program in [(1, self.new), (2, self.old), (2, self.new)]:
            self.restart(number, program)
        assert self.root.ask("cluster", "status")["protocol"] == protocol
        assert protocol == self.back_up(self.new, "backup-before-the-finish")
        self.finish()
        self.settle("the upgrade is finished")
        finished = self.root.ask("cluster", "status")["protocol"]
        self.restart(3, self.new)
        assert finished == self.back_up(self.new, "backup-after-the-finish")
        self.end()

    def finish(self) -> None:
        """The loads' group and transactional id have no ACLs, so the upgrade needs the commands that it prints."""
        refused = self.root.attempt("cluster", "finish-upgrade")
        commands = [shlex.split(line)[1:] for line in refused.stdout.splitlines() if line.startswith("duramen ")]
        assert refused.returncode == 1 and ["acl", "add", "app", "group:billing", "Read"] in commands, refused
        print(refused.stdout)
        for words in commands:
            self.root.run(*words)
        self.root.run("cluster", "finish-upgrade")

    def end(self) -> None:
        for load in self.loads:
            load.stopping.set()
        for load in self.loads:
            load.join(240)
            assert load.has_finished, load.name
            load.check(self.root, load.done)
        for node in self.nodes:
            node.stop()
            subprocess.run([self.new.path, "segment", "verify", node.directory], stdout=subprocess.DEVNULL, check=True)
        crashes = list(self.home.glob("*/crash*/*"))
        assert not crashes, crashes
        print("  nothing is lost:", ", ".join(f"{load.name} {load.done}" for load in self.loads))


def main(old: str, new: str) -> None:
    with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        try:
            Upgrade(Program(old), Program(new), Path(home), stack).run()
        except BaseException:
            # The loads will fail too, once the nodes are gone.
            threading.excepthook = lambda _: None
            for log in sorted(Path(home).glob("*.log")):
                complaints = [line for line in log.read_text().splitlines() if '"level":"info"' not in line]
                print(f"-- {log.name}", *complaints[-10:], sep="\n", file=sys.stderr)
            raise
    print("upgrade: ok")


main(*sys.argv[1:])
