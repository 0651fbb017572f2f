"""Configures Podman inside sandbox.sh, and builds the shipped images without a registry."""

import os
import re
import resource
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from hosts import DEPLOY, run, start, supervised, until

KAFKA_FOLDER = DEPLOY / "container/kafka"
[DEBIAN_IMAGE] = re.findall(r"^FROM (.*)", (KAFKA_FOLDER / "Containerfile").read_text(), re.MULTILINE)
_, FILES_MAX = resource.getrlimit(resource.RLIMIT_NOFILE)
PODMAN_SETTINGS = f"""
[containers]
default_ulimits = ["nofile={FILES_MAX}:{FILES_MAX}", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
pull_policy = "never"
[network]
network_backend = "netavark"
"""


@contextmanager
def podman() -> Iterator[None]:
    """Serves Docker's API, and points Compose and Testcontainers to it."""
    is_sandbox = socket.gethostname() == "sandbox" and not os.access("/proc/sys/kernel/panic", os.W_OK)
    assert is_sandbox, "run this with .ci/check, which gives it a sandbox"
    Path("/etc/containers/containers.conf").write_text(PODMAN_SETTINGS)
    Path("/etc/containers/registries.conf").write_text('[[registry]]\nlocation = "docker.io"\nblocked = true\n')
    path = Path("/run/sandbox-podman.sock")
    os.environ["DOCKER_HOST"] = f"unix://{path}"
    with supervised():
        start("podman", "podman", "system", "service", "--time=0", f"unix://{path}")
        until("Podman listens", path.exists)
        yield


def build(name: str, context: Path) -> None:
    run("podman", "build", "--pull=never", "--format=docker", "--layers=false", f"--tag={name}", context)


def build_duramen(program: str, tag: str = "latest") -> None:
    """Builds the shipped Containerfile. A program other than the static one also gets its shared libraries."""
    context = Path(f"image-{tag}")
    (context / "data").mkdir(parents=True)
    run("strip", "-o", context / "duramen", program)
    libraries = re.findall(r"/\S+", subprocess.run(["ldd", program], capture_output=True, text=True).stdout)
    for library in libraries:
        run("install", "-D", library, f"{context}/libraries{library}")
    steps = (DEPLOY / "container/Containerfile").read_text()
    (context / "Containerfile").write_text(steps + ("COPY libraries/ /\n" if libraries else ""))
    build(f"duramen:{tag}", context)


def build_pause() -> None:
    """Builds the image whose process holds a pod's namespaces."""
    context = Path("image-pause")
    context.mkdir()
    shutil.copy("/usr/bin/catatonit", context)
    steps = 'FROM scratch\nCOPY catatonit /\nUSER 65535\nENTRYPOINT ["/catatonit", "-P"]\n'
    (context / "Containerfile").write_text(steps)
    build("pause", context)


def import_debian(archive: str) -> None:
    """Imports a root file system under the name of Debian's image."""
    run("podman", "import", "--change=ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin", archive, DEBIAN_IMAGE)


def address_of(container: str) -> str:
    return run(
        "podman", "inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container
    ).strip()


def network_of(container: str) -> list[str]:
    """Returns the prefix that runs one of this machine's programs in a container's network."""
    return ["nsenter", "--net", "--target", run("podman", "inspect", "--format={{.State.Pid}}", container).strip()]


def log_of(container: str) -> str:
    return run("sh", "-c", f"podman logs {container} 2>&1")
