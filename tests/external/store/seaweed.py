#!/usr/bin/env python3
"""Runs a command beside SeaweedFS, an S3 server, on loopback with keys and the bucket `duramen`.

usage: tests/external/store/seaweed.py COMMAND...

The command gets AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and no other AWS_*
variable. For an outage, it sends SIGSTOP and SIGCONT to SEAWEED_PID. WEED names the program `weed`;
without it, conda-forge's is installed into target/tools. Python programs use `running()`.
"""

import json
import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

START_SECONDS_MAX = 90
SERVERS = ("master", "volume", "filer", "s3")


def program() -> str:
    prefix = Path(__file__).resolve().parents[3] / "target/tools/seaweedfs"
    if "WEED" not in os.environ and not (prefix / "bin/weed").exists():
        create = ["micromamba", "create", "-q", "-y", "-p", str(prefix), "-c", "conda-forge"]
        subprocess.run([*create, "seaweedfs=4.18"], check=True, stdout=sys.stderr)
    return os.environ.get("WEED", str(prefix / "bin/weed"))


def free_ports(names: list[str]) -> dict[str, int]:
    with ExitStack() as stack:
        return {
            name: stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            for name in names
        }


def arguments(work: Path, ports: dict[str, int]) -> list[str]:
    return [
        *("server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={work}"),
        *(f"-{name}={port}" for name, port in ports.items()),
        *(f"-{name}.localSocket={work}/{name}.sock" for name in ("filer", "s3")),
        *(f"-s3.config={work}/keys.json", "-s3.port.iceberg=0", "-s3.iam=false"),
        *("-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"),
        *("-volume.max=64", "-volume.minFreeSpace=64MiB"),
    ]


def can_put(keys: dict[str, str], path: str) -> bool:
    url = f"{keys['AWS_ENDPOINT_URL']}/{path}"
    user = f"{keys['AWS_ACCESS_KEY_ID']}:{keys['AWS_SECRET_ACCESS_KEY']}"
    curl = ["curl", "-sf", "-m10", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"]
    body = ["--data-binary", "ready"] if "/" in path else []
    put = [*curl, "-u", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-XPUT", *body, url]
    return subprocess.run(put, check=False, stdout=subprocess.DEVNULL).returncode == 0


@contextmanager
def running() -> Iterator[dict[str, str]]:
    """Yields the variables with which a program reaches the server, once it stores objects."""
    weed = program()
    ports = free_ports([f"{name}.port{kind}" for name in SERVERS for kind in ("", ".grpc")])
    key = {"accessKey": "duramen", "secretKey": secrets.token_hex(16)}
    identity = {"name": "duramen", "credentials": [key], "actions": ["Admin", "Read", "Write"]}
    with tempfile.TemporaryDirectory() as directory, Path(directory, "log").open("w") as log:
        work = Path(directory)
        (work / "keys.json").write_text(json.dumps({"identities": [identity]}))
        command = [weed, f"-logdir={work}", *arguments(work, ports)]
        server = subprocess.Popen(command, cwd=work, env={}, stdout=log, stderr=log)
        keys = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3.port']}",
            "AWS_ACCESS_KEY_ID": key["accessKey"],
            "AWS_SECRET_ACCESS_KEY": key["secretKey"],
            "SEAWEED_PID": str(server.pid),
        }
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            for path in ("duramen", "duramen/ready"):
                while not can_put(keys, path):
                    if server.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"SeaweedFS does not start:\n{(work / 'log').read_text()[-3000:]}")
                    time.sleep(0.2)
            yield keys
        finally:
            server.kill()
            server.wait()
            # It makes these whatever its flags say.
            for name in SERVERS:
                port = ports[f"{name}.port.grpc"]
                Path(f"/tmp/seaweedfs-{name}-grpc-{port}.sock").unlink(missing_ok=True)


def main() -> int:
    if not sys.argv[1:]:
        sys.exit(__doc__)
    others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with running() as keys:
        return subprocess.run(sys.argv[1:], env=others | keys, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
