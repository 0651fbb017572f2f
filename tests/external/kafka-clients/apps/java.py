"""Installs an application's libraries, and runs its Java programs."""

import os
import shutil
import subprocess
from pathlib import Path

HERE = Path(__file__).parent
SMALL = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
LOGS = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.showDateTime=true"]

Process = subprocess.Popen[bytes]


class Java:
    """The libraries of the pom.xml in one folder beside this file. Leaving the block ends what it has started."""

    def __init__(self, folder: str, installed: Path, directory: Path) -> None:
        self.source, self.directory, self.started = HERE / folder, directory, list[Process]()
        self.installed = installed
        jars, pom = installed / folder, self.source / "pom.xml"
        copied = jars / pom.name
        if not copied.exists() or copied.read_text() != pom.read_text():
            shutil.rmtree(jars, ignore_errors=True)
            copy = ["dependency:copy-dependencies", f"-DoutputDirectory={jars}"]
            subprocess.run(["mvn", "-q", "-B", "-f", pom, *copy], check=True)
            shutil.copy(pom, copied)
        self.class_path = f"{jars}/*:{directory}/classes"
        self.command = ["java", *SMALL, *LOGS, f"-Djava.io.tmpdir={directory}", "-cp", self.class_path]

    def __enter__(self) -> "Java":
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.started:
            process.kill()
            process.wait()

    def compile(self, program: str) -> None:
        javac = ["javac", *(f"-J{flag}" for flag in SMALL), "-proc:none", "-cp", self.class_path]
        subprocess.run([*javac, "-d", self.directory / "classes", self.source / f"{program}.java"], check=True)

    def start(self, program: str, *arguments: object) -> Process:
        """Starts a class. What it prints goes to a log with its name."""
        return self.spawn(program.rpartition(".")[2], [*self.command, program, *map(str, arguments)])

    def spawn(self, name: str, command: list[str], **environment: str) -> Process:
        with (self.directory / f"{name}.log").open("ab") as log:
            variables = os.environ | environment
            self.started.append(subprocess.Popen(command, stdout=log, stderr=log, cwd=self.directory, env=variables))
        return self.started[-1]
