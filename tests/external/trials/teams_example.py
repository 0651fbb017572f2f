"""Sets up the example of docs/operate/teams.md, and applies its files again under a team's Kafka Streams application.
That must change nothing, and the application must notice nothing."""

import json
import re
import secrets
import subprocess
from pathlib import Path
from typing import Any

from apps.java import Java
from apps.steps import Topics, until
from apps.streams import Numbers
from nodes import wait

from secured import PATIENCE_S, SecuredCluster

PAGE = Path(__file__).parents[3] / "docs/operate/teams.md"
TEAMS = ("payments", "search", "ledger")
USER = "payments.app"
APPLICATION = "payments.streams"
INPUT = "payments.orders"
OUTPUT = "payments.balances"
REPEATS = 5


class Example:
    """The page's files, in the cluster's directory."""

    def __init__(self, cluster: SecuredCluster) -> None:
        self.cluster, self.directory = cluster, cluster.directory
        files = dict(re.findall(r"```yaml\n# (\S+)\n(.*?)```", PAGE.read_text(), re.DOTALL))
        for team in TEAMS:
            files[f"platform/{team}.yaml"] = files["platform/payments.yaml"].replace("payments", team)
            files[f"secrets/{team}"] = secrets.token_hex()
        for name, text in files.items():
            (self.directory / name).parent.mkdir(exist_ok=True)
            (self.directory / name).write_text(text)
        self.password = files["secrets/payments"]
        self.authority = self.directory / "tls/ca.pem"

    def as_team(self, command: str) -> subprocess.CompletedProcess[str]:
        words = [self.cluster.duramen, *command.split(), f"--ca={self.authority}", f"--user={USER}"]
        environment = {"DURAMEN_ADDR": self.cluster.environment["DURAMEN_ADDR"], "DURAMEN_PASSWORD": self.password}
        return subprocess.run(words, env=environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False)

    def apply(self, flags: str = "") -> list[Any]:
        """Applies the administrator's files and then the team's, and returns the steps that this took."""
        platform = self.cluster.run(f"apply -f {self.directory}/platform --json {flags}")
        wait("the team's user", PATIENCE_S, lambda: self.as_team("topic list").returncode == 0)
        team = self.as_team(f"apply -f {self.directory}/payments --json {flags}")
        assert team.returncode == 0, team.stderr
        return [*json.loads(platform)["steps"], *json.loads(team.stdout)["steps"]]

    def streams_settings(self) -> Path:
        settings = {
            "application.id": APPLICATION,
            "tally.input": INPUT,
            "tally.output": OUTPUT,
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.authority,
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required "
            f'username="{USER}" password="{self.password}";',
        }
        file = self.directory / "streams.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        return file


def counted(topics: Topics) -> int:
    """The sum of each digit's newest count."""
    return sum({record.key(): int(record.value() or b"") for record in topics.read(OUTPUT)}.values())


def apply_under_streams(cluster: SecuredCluster, installed: Path) -> None:
    example = Example(cluster)
    print(f"the example of three teams takes {len(example.apply())} steps")
    topics = Topics(cluster.kafka_settings["bootstrap.servers"], cluster.kafka_settings)
    numbers = Numbers(topics, INPUT)
    log = cluster.directory / "Tally.log"

    def generation() -> int:
        return int(json.loads(cluster.run(f"group describe {APPLICATION} --json"))["generation"])

    def catch_up(when: str) -> None:
        written = numbers.written
        until(f"counts {when}", lambda: counted(topics) > written, tally)

    with Java("kafka", installed, cluster.directory) as java:
        java.compile("Tally")
        tally = java.start("Tally", topics.brokers, "state", example.streams_settings())
        with numbers:
            catch_up("at the start")
            logged_bytes, first_generation = log.stat().st_size, generation()
            for _ in range(REPEATS):
                steps = example.apply("--prune")
                assert not steps, steps
                catch_up("after the files were applied again")
        until("all counts", lambda: counted(topics) >= numbers.written, tally)
        assert counted(topics) == numbers.written, f"{numbers.written} numbers were counted as {counted(topics)}"
        assert generation() == first_generation, "the application has rebalanced"
        warnings = log.read_bytes()[logged_bytes:]
        assert not warnings, warnings.decode()
    print(f"applied {REPEATS} more times without a step, while Kafka Streams counted {numbers.written} numbers exactly")
