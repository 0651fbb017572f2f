"""Stands in for the kubelet: runs a pod as its specification says, in a network namespace and a root directory that
holds only the program and the pod's volumes."""

import base64
import os
import re
import shutil
import subprocess
import threading
import time
from pathlib import Path
from urllib.error import HTTPError

from control_plane import CORE, Json, api
from hosts import Host, Process, Word, start, succeeds

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
IMAGE_ENV = dict(re.findall(r"(DURAMEN_\w+)=(\S+)", (DEPLOY / "container/Containerfile").read_text()))


def build_image(duramen: str) -> None:
    """The program, and the libraries that a build other than the static one needs."""
    for directory in ["etc", "proc", "data"]:
        os.makedirs(f"image/{directory}")
    shutil.copy(duramen, "image/duramen")
    shutil.copy("/etc/resolv.conf", "image/etc")
    for library in re.findall(r"/\S+", subprocess.run(["ldd", duramen], capture_output=True, text=True).stdout):
        os.makedirs(f"image{os.path.dirname(library)}", exist_ok=True)
        shutil.copy(library, f"image{library}")


def secret(name: str) -> dict[str, str]:
    """The entries of a secret; none if it does not exist."""
    found = api("GET", f"{CORE}/secrets?fieldSelector=metadata.name={name}")["items"]
    return {key: base64.b64decode(value).decode() for one in found for key, value in one["data"].items()}


class Pod(threading.Thread):
    def __init__(self, pod: Json) -> None:
        super().__init__(name=pod["metadata"]["name"], daemon=True)
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.host, self.root = Host(), Path(self.metadata["uid"])
        self.deleted = threading.Event()

    def run(self) -> None:
        shutil.copytree("image", self.root, copy_function=os.link)
        self.report("Running", False)
        for container in self.spec.get("initContainers", []) + self.spec["containers"]:
            enter = self.prepare(container)
            process = start(self.name, *enter, "/duramen", *container["args"])
            self.supervise(container, enter, process)
            assert process.returncode == 0, f"{self.name} ended with {process.returncode}"
        assert self.deleted.is_set() or self.spec["restartPolicy"] == "Never", f"{self.name} ended by itself"
        self.host.unplug()
        self.report("Succeeded", False)
        self.deleted.wait()
        try:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
            api("DELETE", f"{CORE}/pods/{self.name}", options)
        except HTTPError as error:
            assert error.code in (404, 409), error  # its controller was faster

    def report(self, phase: str, is_ready: bool) -> None:
        now = time.strftime("%FT%TZ", time.gmtime())
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.host.ip, "conditions": [ready]}
        api("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})

    def prepare(self, container: Json) -> list[Word]:
        """Fills the volumes, and returns what to put before a command that is to run in the container."""
        security = self.spec["securityContext"]
        mounts = f"mount -t proc proc {self.root}/proc"
        for mount in container.get("volumeMounts", []):
            volume = next(volume for volume in self.spec["volumes"] if volume["name"] == mount["name"])
            target = self.root / mount["mountPath"].lstrip("/")
            if claim := volume.get("persistentVolumeClaim"):
                disk = api("GET", f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
                os.chown(disk, 0, security["fsGroup"])
                os.chmod(disk, 0o2775)
                mounts += f" && mount --bind {disk} {target}"
                continue
            source = volume.get("configMap") or volume.get("secret") or volume["projected"]
            for name, text in files_of(volume).items():
                (target / name).parent.mkdir(parents=True, exist_ok=True)
                (target / name).write_text(text)
                os.chown(target / name, 0, security["fsGroup"])
                os.chmod(target / name, source["defaultMode"])
        variables = [f"{name}={value}" for name, value in self.environment(container).items()]
        mounted = ["unshare", "--mount", "sh", "-c", f'{mounts} && exec "$@"', "sh"]
        user = f"--userspec={security['runAsUser']}:{security['runAsGroup']}"
        return [*self.host.enter, *mounted, "env", "-i", *variables, "/usr/sbin/chroot", user, self.root]

    def environment(self, container: Json) -> dict[str, str]:
        fields = {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        fields |= {"metadata.name": self.name, "status.podIP": self.host.ip}
        known: dict[str, str] = {}
        for variable in container["env"]:
            match variable:
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    value = fields.get(path, "")
                case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                    value = secret(name)[key]
                case _:
                    value = re.sub(r"\$\((\w+)\)", lambda found: known[found[1]], variable["value"])
            known[variable["name"]] = value
        return IMAGE_ENV | known

    def supervise(self, container: Json, enter: list[Word], process: Process) -> None:
        """Probes until the process ends or the pod is deleted. What would make a kubelet kill it fails the test."""
        due = {kind: 0.0 for kind in ["readinessProbe", "livenessProbe"] if kind in container}
        failures, successes, is_ready = dict.fromkeys(due, 0), dict.fromkeys(due, 0), False
        while process.poll() is None and not self.deleted.wait(0.2):
            for kind in [kind for kind, at in due.items() if at < time.monotonic()]:
                probe = container[kind]
                due[kind] = time.monotonic() + probe["periodSeconds"]
                passes = self.passes(probe, container, enter)
                failures[kind] = 0 if passes else failures[kind] + 1
                successes[kind] = successes[kind] + 1 if passes else 0
                has_failed = failures[kind] >= probe["failureThreshold"]
                if kind == "livenessProbe":
                    assert not has_failed, f"{self.name} fails its liveness probe"
                elif has_failed if is_ready else successes[kind] >= probe["successThreshold"]:
                    is_ready = passes
                    self.report("Running", is_ready)
        if process.poll() is None:
            assert self.passes(container["livenessProbe"], container, enter), f"{self.name} is not alive"
            pause = container["lifecycle"]["preStop"]["sleep"]["seconds"]
            time.sleep(pause)
            process.terminate()
            process.wait(self.spec["terminationGracePeriodSeconds"] - pause)

    def passes(self, probe: Json, container: Json, enter: list[Word]) -> bool:
        limit = ["timeout", str(probe["timeoutSeconds"])]
        if "exec" in probe:
            return succeeds(*limit, *enter, *probe["exec"]["command"])
        get = probe["httpGet"]
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == get["port"])
        return succeeds(*limit, "curl", "--fail", f"http://{self.host.ip}:{port}{get['path']}")


def files_of(volume: Json) -> dict[str, str]:
    if "configMap" in volume:
        return dict(api("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")["data"])
    files: dict[str, str] = {}
    for source in [volume] if "secret" in volume else volume["projected"]["sources"]:
        named = source["secret"]
        entries = secret(named.get("secretName") or named["name"])
        items = [item for item in named["items"] if item["key"] in entries or not named.get("optional")]
        files |= {item["path"]: entries[item["key"]] for item in items}
    return files
