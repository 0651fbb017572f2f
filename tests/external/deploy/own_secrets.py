"""Renders the chart against a mock of Kubernetes's API, with Secrets that a user has created without cert-manager."""

import base64
import json
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from hosts import DEPLOY, run

RESOURCES = [
    {"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in ["Secret", "ConfigMap"]
]
SECRETS = "/api/v1/namespaces/default/secrets"
objects: dict[str, object] = {
    "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
    "/api": {"kind": "APIVersions", "versions": ["v1"]},
    "/apis": {"kind": "APIGroupList", "groups": []},
    "/api/v1": {"kind": "APIResourceList", "groupVersion": "v1", "resources": RESOURCES},
}


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        found = objects.get(self.path.split("?")[0])
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found).encode() if found else b"")

    def log_message(self, format: str, *args: object) -> None:
        pass


def create_secret(holder: str, host: str = "client") -> None:
    command = "openssl req -config /dev/null -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
    with tempfile.NamedTemporaryFile() as key:
        pem = run(*command.split(), "-keyout", key.name, "-addext", f"subjectAltName=DNS:{host}")
    data = {"tls.crt": base64.b64encode(pem.encode()).decode()}
    objects[f"{SECRETS}/duramen-{holder}-tls"] = {"apiVersion": "v1", "kind": "Secret", "data": data}


def main(kubeconfig: Path) -> None:
    def error(*values: str) -> str:
        command = ["helm", "template", "duramen", f"{DEPLOY}/helm/duramen", "--dry-run=server"]
        flags = [f"--set={value}" for value in ["tls.enabled=true", "access.enabled=true", "replicas=2", *values]]
        done = subprocess.run([*command, f"--kubeconfig={kubeconfig}", *flags], capture_output=True, text=True)
        # Once the chart has rendered, Helm fails to validate the result, because the mock has no schemas.
        return "" if "unable to build kubernetes objects" in done.stderr else done.stderr

    create_secret("admin")
    create_secret("0", "duramen-0.default.svc.cluster.local")
    create_secret("1", "duramen-1.duramen-nodes.default.svc.cluster.local")
    assert "lacks the name duramen-1.default.svc.cluster.local" in error(), error()
    assert not error("podServices=false")
    create_secret("1", "*.default.svc.cluster.local")
    assert not error(), error()

    backups = "backup.schedule=@daily,backup.existingClaim=c"
    assert "the Secret duramen-backup-tls" in error(backups)
    assert not error(backups, "backup.ownCertificate=false")
    assert not error(backups, "tls.issuerRef.name=ca")
    create_secret("backup")
    assert not error(backups)


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 0), Api)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    config = {
        "clusters": [{"name": "mock", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
        "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
        "current-context": "mock",
    }
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_text(json.dumps(config))
        main(Path(file.name))
