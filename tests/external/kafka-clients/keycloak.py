"""Four nodes with TLS and access control accept the tokens of a real Keycloak.

Java and librdkafka produce while Keycloak rotates its keys twice, and no record may fail or wait long. Then Keycloak
stops, and a restarted node must still accept a token.

usage: keycloak.py DURAMEN CLIENTS-DIRECTORY KEYCLOAK-DIRECTORY
"""

import base64
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from confluent_kafka import KafkaError, Message, Producer

import java_tools
from nodes import Node, free_port, start_secured, wait

TOKEN_SECONDS = 15
LEEWAY_SECONDS = 5
PAUSE_SECONDS_MAX = 5
PARTITIONS = 4
SECRET = "only-for-this-test"
TOKEN_PATH = "protocol/openid-connect/token"
OAUTH = "org.apache.kafka.common.security.oauthbearer"


class Acknowledgement(NamedTuple):
    partition: int | None
    time: float


def run(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=180, check=True).stdout


class Keycloak:
    """A server with a CA of its own. The client `shop` gets short-lived tokens, and `batch` long-lived ones."""

    def __init__(self, duramen: str, home: Path, directory: Path) -> None:
        tls = directory / "keycloak-tls"
        run(duramen, "tls", "init", f"--dir={tls}", "--node-name=keycloak")
        port = free_port()
        self.ca = f"{tls}/ca.pem"
        self.url = f"https://127.0.0.1:{port}"
        self.issuer = f"{self.url}/realms/company"
        self.opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile=self.ca)))
        command = ["sh", f"{home}/bin/kc.sh", "start-dev", "--db=dev-mem", "--http-host=127.0.0.1"]
        command += [f"--http-port={free_port()}", f"--https-port={port}", "--log-level=warn"]
        command += [f"--https-certificate-file={tls}/node.pem", f"--https-certificate-key-file={tls}/node-key.pem"]
        environment = os.environ | {
            "KC_BOOTSTRAP_ADMIN_USERNAME": "admin",
            "KC_BOOTSTRAP_ADMIN_PASSWORD": SECRET,
            "QUARKUS_ANALYTICS_DISABLED": "true",
            "JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1",
        }
        self.process = subprocess.Popen(command, env=environment, start_new_session=True)

    def stop(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def send(self, request: Request) -> Any:
        with self.opener.open(request, timeout=60) as response:
            return json.loads(response.read() or "null")

    def is_ready(self) -> bool:
        assert self.process.poll() is None, "Keycloak has exited"
        try:
            return bool(self.send(Request(f"{self.url}/realms/master")))
        except OSError:
            return False

    def token(self, realm: str, **form: str) -> str:
        request = Request(f"{self.url}/realms/{realm}/{TOKEN_PATH}", urlencode(form).encode())
        return str(self.send(request)["access_token"])

    def long_lived_token(self) -> str:
        return self.token("company", grant_type="client_credentials", client_id="batch", client_secret=SECRET)

    def administer(self, method: str, path: str, body: object = None) -> Any:
        token = self.token("master", grant_type="password", client_id="admin-cli", username="admin", password=SECRET)
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        return self.send(Request(f"{self.url}/admin/realms{path}", data, headers, method=method))

    def create_realm(self) -> None:
        audience = {
            "name": "audience",
            "protocol": "openid-connect",
            "protocolMapper": "oidc-audience-mapper",
            "config": {"included.custom.audience": "duramen", "access.token.claim": "true"},
        }
        common = {"secret": SECRET, "serviceAccountsEnabled": True, "protocolMappers": [audience]}
        clients = [
            common | {"clientId": name, "attributes": {"access.token.lifespan": str(seconds)}}
            for name, seconds in (("shop", TOKEN_SECONDS), ("batch", 3600))
        ]
        self.administer("POST", "", {"realm": "company", "enabled": True, "clients": clients})

    def signing_key(self) -> str:
        header = self.long_lived_token().split(".")[0]
        return str(json.loads(base64.urlsafe_b64decode(header + "=="))["kid"])

    def add_key(self, priority: int) -> None:
        key = {"name": f"key-{priority}", "providerId": "rsa-generated", "config": {"priority": [str(priority)]}}
        self.administer("POST", "/company/components", key | {"providerType": "org.keycloak.keys.KeyProvider"})

    def delete_key(self, kid: str) -> None:
        keys = self.administer("GET", "/company/keys")["keys"]
        component = next(key["providerId"] for key in keys if key["kid"] == kid)
        self.administer("DELETE", f"/company/components/{component}")


class LibrdkafkaProducer:
    def __init__(self, brokers: str, directory: Path, keycloak: Keycloak) -> None:
        self.deliveries: list[Acknowledgement] = []
        self.errors: list[KafkaError] = []
        self.producer = Producer(
            {
                "bootstrap.servers": brokers,
                "enable.idempotence": True,
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": f"{directory}/tls/ca.pem",
                "https.ca.location": keycloak.ca,
                "sasl.mechanism": "OAUTHBEARER",
                "sasl.oauthbearer.method": "oidc",
                "sasl.oauthbearer.token.endpoint.url": f"{keycloak.issuer}/{TOKEN_PATH}",
                "sasl.oauthbearer.client.id": "shop",
                "sasl.oauthbearer.client.secret": SECRET,
            }
        )
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.produce, daemon=True)
        self.thread.start()

    def produce(self) -> None:
        while not self.stopping.wait(0.2):
            for partition in range(PARTITIONS):
                self.producer.produce("librdkafka", b"record", partition=partition, on_delivery=self.on_delivery)
            self.producer.poll(0)

    def on_delivery(self, error: KafkaError | None, message: Message) -> None:
        if error:
            self.errors.append(error)
        else:
            self.deliveries.append(Acknowledgement(message.partition(), time.time()))

    def acknowledgements(self) -> list[Acknowledgement]:
        assert not self.errors, f"librdkafka: {self.errors}"
        return list(self.deliveries)

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()
        assert self.producer.flush(60) == 0, "librdkafka has unsent records"


class JavaProducer:
    def __init__(self, brokers: str, directory: Path, keycloak: Keycloak, installed: Path) -> None:
        url = f"{keycloak.issuer}/{TOKEN_PATH}"
        trust = f'ssl.truststore.type="PEM" ssl.truststore.location="{keycloak.ca}"'
        properties = {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": f"{directory}/tls/ca.pem",
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.oauthbearer.token.endpoint.url": url,
            "sasl.oauthbearer.client.credentials.client.id": "shop",
            "sasl.oauthbearer.client.credentials.client.secret": SECRET,
            # The default buffers are longer than these tokens last.
            "sasl.login.refresh.buffer.seconds": "0",
            "sasl.login.refresh.min.period.seconds": "0",
            "sasl.login.callback.handler.class": f"{OAUTH}.OAuthBearerLoginCallbackHandler",
            "sasl.jaas.config": f"{OAUTH}.OAuthBearerLoginModule required {trust};",
            # The client's default, which the tool would replace with 0.
            "retries": "2147483647",
        }
        file = directory / "java.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        java, *arguments = f"{java_tools.command(installed)}VerifiableProducer".split()
        command = [java, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}", *arguments]
        command += [f"--bootstrap-server={brokers}", f"--command-config={file}", "--topic=java"]
        command += ["--throughput=20", "--repeating-keys=16"]
        self.output = directory / "java.out"
        with self.output.open("w") as output:
            self.process = subprocess.Popen(command, stdout=output)

    def acknowledgements(self) -> list[Acknowledgement]:
        *lines, _unfinished = self.output.read_text().split("\n")
        errors = [line for line in lines if "producer_send_error" in line]
        assert not errors, f"Java: {errors[0]}"
        events = [json.loads(line) for line in lines if "producer_send_success" in line]
        return [Acknowledgement(event["partition"], event["timestamp"] / 1000) for event in events]

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(60)


Producers = dict[str, JavaProducer | LibrdkafkaProducer]


def until_all_partitions_advance(producers: Producers) -> None:
    begun = time.time()

    def has_advanced(name: str) -> bool:
        return len({ack.partition for ack in producers[name].acknowledgements() if ack.time > begun}) == PARTITIONS

    wait("acknowledgements for all partitions", 90, lambda: all(map(has_advanced, producers)))


def longest_pause(acknowledgements: list[Acknowledgement]) -> float:
    pairs = pairwise(sorted(acknowledgements))
    return max(later.time - earlier.time for earlier, later in pairs if earlier.partition == later.partition)


def check_rotations(keycloak: Keycloak, producers: Producers) -> None:
    until_all_partitions_advance(producers)
    for priority in (200, 300):
        old_key = keycloak.signing_key()
        keycloak.add_key(priority)
        assert keycloak.signing_key() != old_key, "Keycloak has not rotated its key"
        # After this time, every token with the old key has expired.
        time.sleep(TOKEN_SECONDS + LEEWAY_SECONDS + 1)
        keycloak.delete_key(old_key)
        until_all_partitions_advance(producers)
    for name, producer in producers.items():
        producer.stop()
        acknowledgements = producer.acknowledgements()
        pause = longest_pause(acknowledgements)
        print(f"{name}: {len(acknowledgements)} records in two rotations; a partition's longest pause is {pause:.1f} s")
        assert pause <= PAUSE_SECONDS_MAX


def check_outage(duramen: str, directory: Path, keycloak: Keycloak, node: Node) -> None:
    client = [duramen, "topic", "list", f"--addr={node.addresses['rpc']}", f"--ca={directory}/tls/ca.pem"]
    client += [f"--token={keycloak.long_lived_token()}"]
    run(*client)
    key = keycloak.signing_key()
    wait("the saved key", 30, lambda: key in (directory / node.name / "oidc-keys.json").read_text())
    keycloak.stop()
    node.kill()
    node.start()

    def is_accepted() -> bool:
        result = subprocess.run(client, capture_output=True, text=True, timeout=60, check=False)
        assert result.returncode != os.EX_NOPERM, result.stderr
        return result.returncode == 0

    wait("the restarted node accepts the token", 60, is_accepted)
    print("a node that restarts while Keycloak is down accepts its token")


def main(duramen: str, installed: str, keycloak_home: str) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        keycloak = Keycloak(duramen, Path(keycloak_home), directory)
        stack.callback(keycloak.stop)
        wait("Keycloak's start", 600, keycloak.is_ready)
        keycloak.create_realm()

        os.environ["DURAMEN_ACCESS_OIDC_ISSUER"] = keycloak.issuer
        os.environ["DURAMEN_ACCESS_OIDC_CA_FILE"] = keycloak.ca
        os.environ["DURAMEN_ACCESS_OIDC_NAME_CLAIM"] = "preferred_username"
        os.environ["DURAMEN_ACCESS_TOKEN_LEEWAY"] = f"{LEEWAY_SECONDS}s"
        nodes = start_secured(duramen, directory, stack, count=4)
        as_root = [f"--addr={nodes[0].addresses['rpc']}", f"--tls-dir={directory}/tls"]
        run(duramen, "cluster", "health", "--nodes=4", "--exit-when-healthy", *as_root)
        run(duramen, "acl", "add", "oidc:service-account-shop", "*", "produce,describe", *as_root)
        for topic in ("java", "librdkafka"):
            run(duramen, "topic", "create", topic, f"--partitions={PARTITIONS}", *as_root)

        brokers = ",".join(node.addresses["kafka"] for node in nodes)
        java = JavaProducer(brokers, directory, keycloak, Path(installed))
        stack.callback(java.process.kill)
        check_rotations(keycloak, {"Java": java, "librdkafka": LibrdkafkaProducer(brokers, directory, keycloak)})
        for node in nodes:
            rejections = [line for line in node.log.read_text().splitlines() if "a token is not accepted" in line]
            assert not rejections, rejections
        check_outage(duramen, directory, keycloak, nodes[-1])


if __name__ == "__main__":
    main(*sys.argv[1:])
