"""Stands in for a container engine: as much of Docker's API as the Kafka modules of Testcontainers use. A container is
a process in bubblewrap and a network namespace, over the root that deploy/container/kafka/Containerfile describes."""

import io
import itertools
import json
import os
import re
import shutil
import socketserver
import struct
import subprocess
import tarfile
import threading
import time
import uuid
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from hosts import Host, Process, Word, run, start
from kubelet import DEPLOY

Json = dict[str, Any]
CONTEXT = DEPLOY / "container/kafka"
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
IMAGE = "duramen-kafka:8.0.0"
STARTED = "2026-01-01T00:00:00Z"
image: Json = {"Tty": False}
containers: dict[str, "Container"] = {}
commands: dict[str, Json] = {}
published_ports = itertools.count(20_000)


def bubblewrap(root: Path) -> list[Word]:
    return ["bwrap", "--bind", root, "/", "--proc", "/proc", "--dev", "/dev", "--unshare-pid", "--die-with-parent"]


def build(base: str, duramen: str) -> None:
    """Follows the Containerfile. `base` stands in for the image that it begins with."""
    root = Path("image")
    run("cp", "-a", base, root)
    for line in (CONTEXT / "Containerfile").read_text().replace("\\\n", "").splitlines():
        match line.split():
            case ["#", *_] | ["FROM", "docker.io/library/debian:bookworm-slim"]:
                pass
            case ["COPY", "--from=duramen", "/duramen", target]:
                shutil.copy(duramen, f"{root}{target}")
            case ["COPY", source, target]:
                run("install", "-D", "-m", "644", CONTEXT / source, f"{root}{target}")
            case ["RUN", *_]:
                run(*bubblewrap(root), "env", "-i", PATH, "sh", "-c", line.removeprefix("RUN "))
            case ["WORKDIR", directory]:
                image["WorkingDir"] = directory
            case ["USER", user]:
                image["User"] = user
            case ["CMD", *_]:
                image["Cmd"] = json.loads(line.removeprefix("CMD "))
            case _:
                raise AssertionError(f"teach build() this line of the Containerfile: {line}")


class Container:
    def __init__(self, request: Json) -> None:
        self.id, self.net = uuid.uuid4().hex * 2, Host()
        self.name = self.id[:12]
        self.root, self.log = Path(self.name), Path(f"{self.name}.log")
        self.config: Json = image | {key: value for key, value in request.items() if value} | {"Hostname": self.name}
        self.ports = {port: next(published_ports) for port in self.config.get("ExposedPorts", {})}
        self.process: Process | None = None
        run("cp", "-al", "image", self.root)
        # Modules append to files there, which must not change the image.
        run("cp", "-a", "--remove-destination", "image/etc", self.root)
        (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.net.ip} {self.name}\n")
        containers[self.id] = self

    def inside(self, command: list[str]) -> list[Word]:
        user, group = self.config["User"].split(":")
        own = ["--unshare-uts", "--hostname", self.name, "--chdir", self.config["WorkingDir"]]
        become = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups"]
        variables = ["env", "-i", PATH, *self.config.get("Env", [])]
        return [*self.net.enter, *bubblewrap(self.root), *own, *become, *variables, *command]

    def start(self) -> None:
        for port, published in self.ports.items():
            listen = f"TCP-LISTEN:{published},bind=127.0.0.1,fork"
            start("ports", "socat", "-t0", listen, f"TCP:{self.net.ip}:{port.split('/')[0]}")
        # bubblewrap would end with the thread that has started it, so this one stays.
        launched = threading.Event()

        def keep() -> None:
            self.process = start(self.name, *self.inside(self.config.get("Entrypoint", []) + self.config["Cmd"]))
            launched.set()
            self.process.wait()

        threading.Thread(target=keep, daemon=True).start()
        launched.wait()

    def is_running(self) -> bool:
        return self.process is not None and self.process.returncode is None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def unpack(self, archive: bytes, directory: str) -> None:
        """The container waits for its script to exist, so the file appears at once."""
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            for member in files:
                if content := files.extractfile(member):
                    new = self.root / "new"
                    new.write_bytes(content.read())
                    new.chmod(member.mode)
                    new.rename(f"{self.root}/{directory}/{member.name}")

    def inspect(self) -> Json:
        ports = {port: [{"HostIp": "0.0.0.0", "HostPort": str(at)}] for port, at in self.ports.items()}
        bridge = {"IPAddress": self.net.ip, "NetworkID": "bridge"}
        state: Json = {"Status": "running" if self.is_running() else "exited", "Running": self.is_running()}
        state |= {"StartedAt": STARTED, "FinishedAt": "0001-01-01T00:00:00Z", "ExitCode": 0}
        return {
            "Id": self.id,
            "Name": f"/{self.name}",
            "Config": self.config,
            "HostConfig": self.config["HostConfig"],
            "State": state,
            "NetworkSettings": {"Ports": ports, "Networks": {"bridge": bridge}},
        }


def frame(output: bytes) -> bytes:
    return struct.pack(">BxxxI", 1, len(output)) + output if output else b""


class Api(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, format: str, *args: Any) -> None:
        with open("engine.log", "a") as log:
            print(format % args, file=log)

    def body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        whole = b""
        while size := int(self.rfile.readline(), 16):
            whole += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return whole

    def answer(self, code: int, value: object = None) -> None:
        text = b"" if value is None else json.dumps(value).encode()
        self.send_response(code)
        for name, content in {"Content-Type": "application/json", "Content-Length": len(text)}.items():
            self.send_header(name, str(content))
        self.send_header("Api-Version", "1.44")
        self.end_headers()
        if text:  # otherwise the client may have left already
            self.wfile.write(text)

    def stream(self, code: int, *headers: tuple[str, str]) -> None:
        self.send_response(code)
        for header in [("Content-Type", "application/vnd.docker.raw-stream"), *headers]:
            self.send_header(*header)
        self.end_headers()
        self.close_connection = True

    def logs(self, container: Container, follows: bool) -> None:
        self.stream(200, ("Transfer-Encoding", "chunked"), ("Connection", "close"))
        with container.log.open("rb") as log, suppress(ConnectionError):
            while True:
                is_last = not follows or not container.is_running()
                if chunk := frame(log.read()):
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
                if is_last:
                    break
                time.sleep(0.05)
            self.wfile.write(b"0\r\n\r\n")

    def execute(self, command: Json) -> None:
        done = subprocess.run(command["words"], input=b"", capture_output=True, timeout=60)
        command["ExitCode"] = done.returncode
        self.stream(*([101, ("Connection", "Upgrade"), ("Upgrade", "tcp")] if self.headers["Upgrade"] else [200]))
        self.wfile.write(frame(done.stdout + done.stderr))

    def serve_container(self, container: Container, action: list[str], query: dict[str, list[str]]) -> None:
        match [self.command, *action]:
            case ["GET", "json"]:
                self.answer(200, container.inspect())
            case ["GET", "logs"]:
                self.logs(container, query.get("follow", ["0"])[0].lower() in ("1", "true"))
            case ["POST", "start"]:
                container.start()
                self.answer(204)
            case ["PUT", "archive"]:
                container.unpack(self.content, query["path"][0])
                self.answer(200)
            case ["POST", "exec"]:
                name = uuid.uuid4().hex
                commands[name] = {"words": container.inside(json.loads(self.content)["Cmd"])}
                self.answer(201, {"Id": name})
            case ["POST", "stop" | "kill"] | ["DELETE"]:
                container.kill()
                self.answer(204)
            case _:
                self.answer(501, {"message": f"engine.py lacks {self.requestline}"})

    def serve(self) -> None:
        url, self.content = urlsplit(self.path), self.body()
        match [self.command, *re.sub(r"^/v[0-9.]+", "", unquote(url.path)).strip("/").split("/")]:
            case [_, "_ping"]:
                self.answer(200)
            case ["GET", "version" | "info"]:
                about = {"ApiVersion": "1.44", "Version": "25.0.0", "ServerVersion": "25.0.0", "MemTotal": 1 << 30}
                self.answer(200, about | {"OperatingSystem": "Linux", "OSType": "linux", "Labels": [], "Runtimes": {}})
            case ["GET", "images" | "containers", "json"]:
                self.answer(200, [])
            case ["GET", "images", name, "json"] if name == IMAGE:
                self.answer(200, {"Id": "sha256:0", "RepoTags": [IMAGE], "Created": STARTED, "Config": image})
            case ["GET", "networks"]:
                self.answer(200, [{"Name": "bridge", "Id": "bridge"}])
            case ["POST", _, "prune"]:
                self.answer(200, {})
            case ["POST", "containers", "create"]:
                self.answer(201, {"Id": Container(json.loads(self.content)).id})
            case [_, "containers", name, *action] if name in containers:
                self.serve_container(containers[name], action, parse_qs(url.query))
            case ["POST", "exec", name, "start"]:
                self.execute(commands[name])
            case ["GET", "exec", name, "json"]:
                self.answer(200, {"ID": name, "Running": False, "ExitCode": commands[name]["ExitCode"]})
            case _:
                self.answer(501, {"message": f"engine.py lacks {self.requestline}"})

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = serve


def start_engine() -> None:
    """Listens on a socket in the working directory, and points Testcontainers to it."""
    path = Path("engine.socket").resolve()
    server = socketserver.ThreadingUnixStreamServer(str(path), Api)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    for name in [name for name in os.environ if name.startswith(("DOCKER_", "TESTCONTAINERS_"))]:
        del os.environ[name]
    os.environ.update(HOME=os.getcwd(), DOCKER_HOST=f"unix://{path}", TESTCONTAINERS_HOST_OVERRIDE="localhost")
    os.environ.update(TESTCONTAINERS_CONNECTION_MODE="docker_host")  # also if this machine is a container
    # These would start other images.
    os.environ.update(TESTCONTAINERS_RYUK_DISABLED="true", TESTCONTAINERS_CHECKS_DISABLE="true")
