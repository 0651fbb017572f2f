"""Kubernetes' own API server, controllers and scheduler, with three machines in three zones and their disks."""

import json
import os
import secrets
import ssl
import urllib.request
from pathlib import Path
from typing import Any

from hosts import BRIDGE, run, start, succeeds, until

NAMESPACE = "logs"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
SERVER = "https://127.0.0.1:6443"
CA = "certs/apiserver.crt"
TOKEN = secrets.token_hex()
CONTROLLERS = (
    "statefulset,job,endpointslice,disruption,serviceaccount,garbagecollector,persistentvolume-binder,pvc-protection"
)
Json = dict[str, Any]


def api(method: str, path: str, body: Json | None = None) -> Any:
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    request = urllib.request.Request(SERVER + path, json.dumps(body).encode() if body else None, headers, method=method)
    with urllib.request.urlopen(request, timeout=60, context=ssl.create_default_context(cafile=CA)) as answer:
        return json.load(answer)


def start_control_plane(pods_know_zones: bool) -> None:
    os.environ.update(HOME=os.getcwd(), KUBECONFIG=os.path.abspath("kubeconfig"))
    Path("tokens.csv").write_text(f"{TOKEN},test,test,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.key")
    start("etcd", "etcd", "--data-dir=/run/etcd")
    flags = f"""--etcd-servers=http://127.0.0.1:2379 --cert-dir=certs --token-auth-file=tokens.csv
        --bind-address=127.0.0.1 --advertise-address={BRIDGE} --service-cluster-ip-range=10.96.0.0/24
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
        --service-account-issuer={SERVER} --disable-admission-plugins=TaintNodesByCondition"""
    if pods_know_zones:
        flags += " --feature-gates=PodTopologyLabelsAdmission=true"
    start("apiserver", "kube-apiserver", *flags.split())
    run("kubectl", "config", "set-cluster", "test", f"--server={SERVER}", f"--certificate-authority={CA}")
    run("kubectl", "config", "set-credentials", "test", f"--token={TOKEN}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test", f"--namespace={NAMESPACE}")
    run("kubectl", "config", "use-context", "test")
    until("the API server answers", lambda: succeeds("kubectl", "get", "--raw=/readyz"))
    shared = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
    start("controllers", "kube-controller-manager", *shared, f"--controllers={CONTROLLERS}")
    start("scheduler", "kube-scheduler", *shared)

    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": restricted}})
    for zone in "abc":
        labels = dict.fromkeys(["kubernetes.io/hostname", "topology.kubernetes.io/zone"], zone)
        status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"}}
        api("POST", "/api/v1/nodes", {"metadata": {"name": zone, "labels": labels}, "status": status})
    for number in range(9):
        path = os.path.abspath(f"disk{number}")
        os.makedirs(f"{path}/lost+found", 0o700)
        spec = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": path}}
        api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"disk{number}"}, "spec": spec})
    define("cert-manager.io", "Certificate")
    define("monitoring.coreos.com", "ServiceMonitor")
    define("monitoring.coreos.com", "PrometheusRule")


def define(group: str, kind: str) -> None:
    """Lets the API server store a kind of another project, without checking it."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    until(f"{kind} is defined", lambda: succeeds("kubectl", "get", f"--raw=/apis/{group}/v1/{plural}"))
