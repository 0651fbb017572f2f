"""Starts a Kubernetes cluster of one machine in sandbox.sh: the control plane, containerd, a kubelet and CoreDNS."""

import json
import os
import secrets
import ssl
import urllib.request
from pathlib import Path
from typing import Any

from hosts import replace_file, run, start, succeeds, until
from images import FILES_MAX, build_pause

ADDRESS = "10.200.0.1"
NAMESPACE = "logs"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
SERVER = f"https://{ADDRESS}:6443"
CA = "certs/apiserver.crt"
TOKEN = secrets.token_hex()
POD_NETWORK = "10.244.0.0/24"
RUNTIME_SOCKET = "/run/sandbox-containerd.sock"
VOLUMES = 20
# The kubelet insists on these values. It gets plain files, so that the kernel's settings stay as they are.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
RUNTIME_SETTINGS = f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
address = "{RUNTIME_SOCKET}"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "/run/pod-network"}}
"""
# A pod's old address is served for 30 s, as in many clusters.
DNS_SETTINGS = f"""
.:53 {{
  bind {ADDRESS}
  kubernetes cluster.local {{
    kubeconfig kubeconfig test
    ttl 30
  }}
  cache 30
}}
"""
Json = dict[str, Any]


def api(method: str, path: str, body: Json | None = None) -> Any:
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    request = urllib.request.Request(SERVER + path, json.dumps(body).encode() if body else None, headers, method=method)
    with urllib.request.urlopen(request, timeout=60, context=ssl.create_default_context(cafile=CA)) as answer:
        return json.load(answer)


def start_kubernetes(images: list[str], pods_know_zones: bool) -> None:
    start_control_plane(pods_know_zones)
    start_runtime(images)
    start_kubelet()
    Path("Corefile").write_text(DNS_SETTINGS)
    start("coredns", "coredns")
    Path("/etc/resolv.conf").write_text(f"nameserver {ADDRESS}\nsearch cluster.local\n")
    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": restricted}})
    for number in range(VOLUMES):
        create_volume(f"disk{number}")
    define("cert-manager.io", "Certificate")
    define("monitoring.coreos.com", "ServiceMonitor")
    define("monitoring.coreos.com", "PrometheusRule")
    until("the machine is ready", lambda: succeeds("kubectl", "wait", "--for=condition=Ready", "node/sandbox"))


def start_control_plane(pods_know_zones: bool) -> None:
    os.environ["KUBECONFIG"] = os.path.abspath("kubeconfig")
    Path("tokens.csv").write_text(f"{TOKEN},test,test,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.key")
    start("etcd", "etcd", "--data-dir=/run/etcd")
    flags = f"""--etcd-servers=http://127.0.0.1:2379 --cert-dir=certs --token-auth-file=tokens.csv
        --advertise-address={ADDRESS} --service-cluster-ip-range=10.96.0.0/24
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
        --service-account-issuer={SERVER}"""
    if pods_know_zones:
        flags += " --feature-gates=PodTopologyLabelsAdmission=true"
    start("apiserver", "kube-apiserver", *flags.split())
    run("kubectl", "config", "set-cluster", "test", f"--server={SERVER}", f"--certificate-authority={CA}")
    run("kubectl", "config", "set-credentials", "test", f"--token={TOKEN}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test", f"--namespace={NAMESPACE}")
    run("kubectl", "config", "use-context", "test")
    until("the API server answers", lambda: succeeds("kubectl", "get", "--raw=/readyz"))
    shared = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
    start("controllers", "kube-controller-manager", *shared, f"--root-ca-file={CA}", "--flex-volume-plugin-dir=plugins")
    start("scheduler", "kube-scheduler", *shared)


def start_runtime(images: list[str]) -> None:
    addresses = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]}
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
    Path("/run/pod-network").mkdir()
    Path("/run/pod-network/pods.conflist").write_text(json.dumps(network))
    Path("containerd.toml").write_text(RUNTIME_SETTINGS)
    start("containerd", "containerd", "--config=containerd.toml")
    build_pause()
    run("podman", "save", "--multi-image-archive", "--output=images.tar", "pause", *images)
    run("ctr", "-a", RUNTIME_SOCKET, "--connect-timeout=60s", "-n", "k8s.io", "images", "import", "images.tar")


def start_kubelet() -> None:
    for name, value in KERNEL_SETTINGS.items():
        replace_file(f"/proc/sys/{name}", f"{value}\n")
    oom_score = int(Path("/proc/self/oom_score_adj").read_text())
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{RUNTIME_SOCKET}",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "protectKernelDefaults": True,
        "failSwapOn": False,
        "oomScoreAdj": oom_score,
        "maxOpenFiles": FILES_MAX,
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
        "volumePluginDir": os.path.abspath("plugins"),
        "syncFrequency": "10s",  # how soon a changed Secret reaches its pods
    }
    Path("kubelet.json").write_text(json.dumps(settings))
    flags = f"--config=kubelet.json --node-ip={ADDRESS} --node-labels=topology.kubernetes.io/zone=a"
    start("kubelet", "kubelet", "--kubeconfig=kubeconfig", *flags.split())
    flags = f"--conntrack-max-per-core=0 --oom-score-adj={oom_score} --cluster-cidr={POD_NETWORK}"
    start("proxy", "kube-proxy", "--kubeconfig=kubeconfig", *flags.split())


def create_volume(name: str) -> None:
    """Unlike a `hostPath` volume, a `local` one gets the pod's fsGroup, as a cloud's disk does."""
    os.makedirs(f"{name}/lost+found", 0o700)
    any_machine = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "capacity": {"storage": "10Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": os.path.abspath(name)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any_machine]}},
    }
    api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})


def define(group: str, kind: str) -> None:
    """Lets the API server store a kind of another project, without checking it."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    until(f"{kind} is defined", lambda: succeeds("kubectl", "get", f"--raw=/apis/{group}/v1/{plural}"))
