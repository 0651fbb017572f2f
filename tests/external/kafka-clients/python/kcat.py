"""The command `read` of ../programs.py by kcat, which takes one offset for all partitions, and so runs for each."""

import re
import subprocess
import sys
from threading import Lock, Thread

PRINTING = Lock()


def copy(kcat: subprocess.Popen[str]) -> None:
    for line in kcat.stdout or ():
        with PRINTING:
            print(re.sub(r"^% Reached end of .* \[(\d+)\] at offset", r"end \1", line), end="", flush=True)


def read(nodes: str, topic: str, isolation: str, *starts: str) -> None:
    command = ["kcat", "-C", "-u", "-Z", "-b", nodes, "-t", topic, "-f", r"%p %o %k %s\n"]
    command += ["-X", f"isolation.level={isolation}", "-X", "auto.offset.reset=error", "-X", "check.crcs=true"]
    for partition, start in enumerate(starts):
        one = [*command, "-p", str(partition), "-o", start]
        Thread(
            target=copy, args=[subprocess.Popen(one, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)]
        ).start()


if __name__ == "__main__":
    read(*sys.argv[2:])
