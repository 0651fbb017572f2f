"""Installs the chart on a real kubelet, and operates it under load.

usage: chart.py PROGRAM PREVIOUS-RELEASE plain|everything [STEP…]

PREVIOUS-RELEASE is a directory with that release's source and program. Only the step `upgrade` needs it.
"""

import json
import os
import re
import signal
import sys
import threading
import time
from pathlib import Path

from addons import CA, issue, pod_objects, pods, renew, start_addons
from hosts import DEPLOY, manual_block, run, run_steps, start, succeeds, until
from images import build_duramen, podman
from kube_machine import CORE, DOMAIN, NAMESPACE, Json, api, start_kubernetes
from load import Load

DURAMEN, PREVIOUS, VALUES, *CHOSEN = sys.argv[1:]
HAS_TLS = VALUES == "everything"
INSECURE = f"--set=insecure={not HAS_TLS}"
IMAGE = "localhost/duramen"
SERVICE = f"duramen.{DOMAIN}"
ADMIN = "duramen-admin-tls"
KAFKA_TLS = {
    "security.protocol": "ssl",
    "ssl.ca.location": CA,
    "ssl.certificate.location": f"{ADMIN}/client.pem",
    "ssl.key.location": f"{ADMIN}/client-key.pem",
}
KCAT_TLS = " ".join(f"-X{name}={value}" for name, value in KAFKA_TLS.items())
# By default, the client's own waits for a vanished address would be longer than the pauses to be measured.
FAST_RECONNECTS = {"reconnect.backoff.max.ms": "500", "socket.connection.setup.timeout.ms": "1000"}
RESTARTS = 3
DELAY_SECONDS_MAX = 5


def members() -> list[Json]:
    return [node for node in json.loads(run(DURAMEN, "node", "list", "--json")) if node["state"] != "removed"]


def ready_pods() -> list[str]:
    statuses = {pod["metadata"]["name"]: pod["status"].get("containerStatuses") for pod in pod_objects()}
    return [name for name, containers in statuses.items() if containers and containers[0]["ready"]]


def roll_out(*flags: str, tag: str = "latest", replicas: int = 3, deploy: Path = DEPLOY) -> None:
    # The test has one machine. The previous chart lacks the value, and permits that.
    shared = ["--set=sharedMachines=true"] if deploy == DEPLOY else []
    run(deploy / "ci/rollout", NAMESPACE, IMAGE, tag, f"--set=replicas={replicas}", *shared, *flags)
    names = [f"duramen-{number}" for number in range(replicas)]
    until(f"{replicas} pods", lambda: sorted(pods()) == names)
    assert sorted(node["name"] for node in members()) == names, members()


def until_whole() -> None:
    until("all pods are ready", lambda: len(ready_pods()) == 3)
    run(DURAMEN, "cluster", "health", "--nodes=3", "--exit-when-healthy")


def start_load(name: str, kafka_settings: dict[str, str]) -> Load:
    load = Load(DURAMEN, name, {"bootstrap.servers": SERVICE} | kafka_settings | (KAFKA_TLS if HAS_TLS else {}))
    load.start()
    return load


def check_upgrade() -> None:
    """Upgrades the chart while the previous image stays pinned, and then the image."""
    reuse = run("sh", "-c", f"! helm upgrade duramen {DEPLOY}/helm/duramen --reuse-values 2>&1")
    assert ("--reset-then-reuse-values" if HAS_TLS else "--set insecure=true") in reuse, reuse
    roll_out(INSECURE, tag="previous")
    roll_out()
    run(DURAMEN, "cluster", "finish-upgrade")


def check_restarts(load: Load) -> None:
    # The probe alone must make a restart safe.
    for _ in range(RESTARTS):
        before = pods()
        first_record = load.sent
        roll_out("--set=minReadySeconds=0", f"--set-string=podAnnotations.restart={time.time()}")
        assert not before.items() & pods().items(), "a pod was not replaced"
        delay = load.longest_delay(first_record)
        print(f"a rolling restart delayed a record by {delay:.2f} s")
        assert delay <= DELAY_SECONDS_MAX


def check_pod_services(earlier_load: Load) -> None:
    """With a Service for each pod, restarts do not stall a client that has default settings and uses the DNS cache."""
    earlier_load.finish()
    load = start_load("clicks", {})
    assert all(node["rpc_addr"] == f"{node['name']}.{DOMAIN}:8400" for node in members()), members()
    check_restarts(load)
    load.finish()


def check_scaling() -> None:
    run("kubectl", "wait", "pdb/duramen", "--for=jsonpath={.status.disruptionsAllowed}=1")
    before = pods()
    roll_out(replicas=5)
    until("the new nodes have replicas", lambda: all(node["replicas"] > 3 for node in members()))
    roll_out()
    assert pods() == before, "scaling restarted a pod"
    run("kubectl", "delete", "pvc", "data-duramen-3", "data-duramen-4")


def check_added_pod() -> None:
    """A new pod becomes ready while another is down."""
    run("kubectl", "set", "image", "pod/duramen-1", f"duramen={IMAGE}:missing")
    until("the pod has failed", lambda: "duramen-1" not in ready_pods())
    run("helm", "upgrade", "duramen", DEPLOY / "helm/duramen", "--reuse-values", "--set=replicas=4", "--no-hooks")
    until("the others are ready", lambda: ready_pods() == ["duramen-0", "duramen-2", "duramen-3"])
    run("kubectl", "delete", "pod/duramen-1")
    until("all pods are ready", lambda: len(ready_pods()) == 4)
    roll_out()
    run("kubectl", "delete", "pvc/data-duramen-3")


def check_upgrade_waits() -> None:
    """While a node is down, an upgrade stops no other."""
    before = pods()
    flags = ["--timeout=30s", "--set=leaveBeforeScaleIn=false"]  # that job could fail first
    restart = f"--set-string=podAnnotations.restart={time.time()}"
    assert not succeeds(DEPLOY / "ci/rollout", NAMESPACE, IMAGE, "latest", restart, *flags)
    assert succeeds("kubectl", "get", "job/duramen-health")
    assert pods() == before, "a second pod was stopped"


def check_invalid_settings() -> None:
    """The upgrade fails before it changes the settings with which a pod would restart."""
    before = pods()
    flags = ["--reuse-values", "--set=settings.log.misspelled=1"]
    assert not succeeds("helm", "upgrade", "duramen", DEPLOY / "helm/duramen", *flags)
    assert 'unknown key "log.misspelled"' in run("kubectl", "logs", "job/duramen-settings")
    assert "misspelled" not in api("GET", f"{CORE}/configmaps/duramen")["data"]["node.yaml"]
    assert pods() == before, "a pod was stopped"


def check_access() -> None:
    assert {node["labels"]["rack"] for node in members()} == {"zone-a"}, members()
    issue({"secretName": "shop", "commonName": "shop", "uris": ["duramen://shop"], "usages": ["client auth"]})
    run(DURAMEN, "topic", "create", "orders")
    run(DURAMEN, "produce", "orders", "x", "--tls-dir=shop")
    assert not succeeds(DURAMEN, "produce", "log", "x", "--tls-dir=shop")

    def curl(client: str, *words: str) -> str:
        return run(*f"curl -sS --cacert {CA} --cert {client}/client.pem --key {client}/client-key.pem".split(), *words)

    [scrape] = api("GET", "/apis/monitoring.coreos.com/v1/servicemonitors")["items"][0]["spec"]["endpoints"]
    url = f"{scrape['scheme']}://{scrape['tlsConfig']['serverName']}:8080{scrape['path']}"
    assert "# TYPE duramen_" in curl(scrape["tlsConfig"]["keySecret"]["name"], url)
    service = json.dumps({"name": "web", "address": "10.84.9.9:80", "ttl_ms": 1000})
    for pod in pods():
        url = f"https://{pod}.log.example:8080/v1/services"
        assert "web.service.duramen." in curl(ADMIN, "--retry", "5", "-d", service, url)
        assert curl("shop", "-d", service, "-w", "%{http_code}", url).endswith("403")


def check_first_policy() -> None:
    """A permitted client is never denied while an upgrade turns access control on. Needs the step `access`."""
    roll_out("--set-json=access.policy=[]", "--set=access.enabled=true")
    run(DURAMEN, "produce", "orders", "x", "--tls-dir=shop")  # without a policy, the ACLs stay
    assert not succeeds(DURAMEN, "produce", "log", "x", "--tls-dir=shop")
    roll_out("--set=access.enabled=false")
    run(DURAMEN, "acl", "off")
    run(DURAMEN, "acl", "remove", "shop", "orders", "produce")
    values = f"--values={Path(__file__).parent}/everything.yaml"
    upgrade = start("upgrade", DEPLOY / "ci/rollout", NAMESPACE, IMAGE, "latest", values, "--set=access.enabled=true")
    while upgrade.poll() is None:
        run(DURAMEN, "produce", "orders", "x", "--tls-dir=shop")
    assert upgrade.returncode == 0
    assert not succeeds(DURAMEN, "produce", "log", "x", "--tls-dir=shop")


def check_listeners() -> None:
    """Kafka's clients get the names that belong to the port by which they came, and records pass between the two."""
    inside, outside = f"{SERVICE}:9092", "duramen-0.log.example:9094"
    run(DURAMEN, "topic", "create", "both", "--partitions=3")
    for address, suffix in {inside: f"{DOMAIN}:9092", outside: "log.example:9094"}.items():
        brokers = json.loads(run("kcat", "-LJ", "-b", address, *KCAT_TLS.split()))["brokers"]
        assert {broker["name"] for broker in brokers} == {f"{pod}.{suffix}" for pod in pods()}, brokers
        for partition in range(3):
            run(*f"kcat -P -b {address} -t both -p {partition} {KCAT_TLS}".split(), stdin=f"{address}\n")
    for address in [inside, outside]:
        read = run(*f"kcat -C -e -b {address} -t both {KCAT_TLS}".split())
        assert sorted(read.split()) == sorted([inside, outside] * 3), read
    print("Kafka's clients inside and outside each get their own names", flush=True)


def check_admin_commands() -> None:
    *setup, forward, command = manual_block("operate/kubernetes.md", "port-forward").splitlines()
    run("bash", "-ec", "\n".join(setup))
    forwarder = start("forward", "bash", "-c", f"exec {forward}")
    until("the command works", lambda: succeeds("env", "-u", "DURAMEN_ADDR", DURAMEN, *command.split()[1:]))
    forwarder.terminate()
    assert "others may read it" not in run("kubectl", "logs", "duramen-0")


def check_certificates() -> None:
    """Each node sees only its own key. A revocation and a renewal reach it without a restart."""

    def restarts() -> list[int]:
        return [pod["status"]["containerStatuses"][0]["restartCount"] for pod in pod_objects()]

    before = restarts()
    show = ["kubectl", "exec", "duramen-1", "--", "/duramen", "tls", "show"]
    assert succeeds(*show, "/tls/duramen-1") and not succeeds(*show, "/tls/duramen-0")
    run(DURAMEN, "tls", "revoke", "duramen-0-tls/client.pem", "--dir=duramen-tls")
    revocations = {"stringData": {"crl.pem": Path("duramen-tls/crl.pem").read_text()}}
    for pod in ["duramen-1", "duramen-2"]:
        api("PATCH", f"{CORE}/secrets/{pod}-tls", revocations)
    until("the list has arrived", lambda: succeeds(*show, "/tls/duramen-1/crl.pem"))
    time.sleep(10)  # longer than a failing probe needs to take effect
    assert {"duramen-1", "duramen-2"} <= set(ready_pods())
    spec = api("GET", f"/apis/cert-manager.io/v1/namespaces/{NAMESPACE}/certificates/duramen-0")["spec"]
    renew(spec)
    until_whole()
    assert restarts() == before


def check_trusted_cas() -> None:
    """A CA that is added to the ConfigMap is trusted without a restart, beside the one that issued the Secrets."""
    cas = {"metadata": {"name": "cas"}, "data": {"ca.crt": Path(CA).read_text()}}
    api("POST", f"{CORE}/configmaps", cas)
    roll_out("--set=tls.caConfigMap=cas")
    run(DURAMEN, "tls", "init", "--dir=next-ca")
    run(DURAMEN, "tls", "client", "admin", "--dir=next-ca")
    both = Path(CA).read_text() + Path("next-ca/ca.pem").read_text()
    Path("next-ca/clients/admin/ca.pem").write_text(both)
    request = [DURAMEN, "topic", "list", "--tls-dir=next-ca/clients/admin"]
    assert not succeeds(*request)
    before = pods()
    api("PATCH", f"{CORE}/configmaps/cas", {"data": {"ca.crt": both}})
    until("the next CA is trusted", lambda: succeeds(*request))
    until_whole()
    assert pods() == before


def check_lost_volume() -> None:
    run("kubectl", "delete", "pvc/data-duramen-0", "pod/duramen-0")
    until("the empty node is refused", lambda: succeeds("sh", "-c", "kubectl logs duramen-0 | grep 'belongs to node'"))
    check_upgrade_waits()
    assert ready_pods() == ["duramen-1", "duramen-2"]
    until("its old self is removed", lambda: succeeds(DURAMEN, "node", "remove", "duramen-0"))
    until_whole()


def check_cold_start(load: Load) -> None:
    load.finish()
    run("kubectl", "delete", "pod", *pods())
    until_whole()
    load.check_stored()


def check_backup(load: Load) -> None:
    load.finish()
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    api("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": claim})
    roll_out("--set=backup.schedule=@yearly,backup.existingClaim=backups")
    run("kubectl", "create", "job", "first-backup", "--from=cronjob/duramen-backup")
    run("kubectl", "wait", "--for=condition=complete", "job/first-backup", "--timeout=3m")
    if HAS_TLS:
        assert not succeeds(DURAMEN, "acl", "off", "--tls-dir=duramen-backup-tls")
    Path("my-values.yaml").write_text(run("helm", "get", "values", "duramen", "--output=yaml"))
    run("helm", "uninstall", "duramen")
    run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/name=duramen")
    run("cp", "-r", DEPLOY, "deploy")
    job = Path("deploy/helm/restore.yaml")
    for pattern, replacement in {
        r"image: .*": f"image: {IMAGE}\n          imagePullPolicy: Never",
        r"s3://backups": "/backup",
        r" *envFrom:\n.*\n": "",
        r"mountPath: /bucket": "mountPath: /backup",
        r"configMap: {name: bucket-ca}": "persistentVolumeClaim: {claimName: backups}",
    }.items():
        job.write_text(re.sub(pattern, replacement, job.read_text()))
    run("bash", "-ec", manual_block("operate/kubernetes.md", "job/duramen-restore"))
    load.check_stored()


def check_new_size() -> None:
    """Another storage.size, as the manual sets it. These disks cannot grow, so the claims stay."""
    before = pods()
    run("kubectl", "delete", "statefulset", "duramen", "--cascade=orphan")
    roll_out("--set=storage.size=50Gi")
    assert pods() == before, "the new StatefulSet restarted a pod"


def install() -> None:
    is_upgrade = not CHOSEN or "upgrade" in CHOSEN
    programs = {"latest": DURAMEN}
    if is_upgrade:
        programs["previous"] = f"{PREVIOUS}/target/release/duramen"
    for tag, program in programs.items():
        build_duramen(program, tag)
    start_kubernetes([f"{IMAGE}:{tag}" for tag in programs], pods_know_zones=HAS_TLS)
    start_addons(DURAMEN)
    os.environ["DURAMEN_ADDR"] = f"{SERVICE}:8400"
    flags = ["--set=image.pullPolicy=Never"]
    if HAS_TLS:
        os.environ["DURAMEN_TLS_DIR"] = ADMIN
        flags.append(f"--values={Path(__file__).parent}/everything.yaml")
    if is_upgrade:
        roll_out(*flags, tag="previous", deploy=Path(PREVIOUS, "deploy"))
    else:
        roll_out(*flags, INSECURE)


def main() -> None:
    install()
    load = start_load("orders", FAST_RECONNECTS)
    steps = {
        "upgrade": check_upgrade,
        "restarts": lambda: check_restarts(load),
        "invalid-settings": check_invalid_settings,
        "scaling": check_scaling,
        "added-pod": check_added_pod,
        "lost-volume": check_lost_volume,
        "cold-start": lambda: check_cold_start(load),
        "backup": lambda: check_backup(load),
        "new-size": check_new_size,
    }
    if HAS_TLS:
        steps |= {
            "access": check_access,
            "first-policy": check_first_policy,
            "listeners": check_listeners,
            "admin-commands": check_admin_commands,
            "certificates": check_certificates,
            "trusted-cas": check_trusted_cas,
        }
    steps["pod-services"] = lambda: check_pod_services(load)
    run_steps(steps, CHOSEN)
    load.finish()


def fail_main_thread(failure: threading.ExceptHookArgs) -> None:
    threading.excepthook = lambda _: None
    threading.__excepthook__(failure)
    os.kill(os.getpid(), signal.SIGUSR1)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, lambda *_: sys.exit("a thread has failed"))
    threading.excepthook = fail_main_thread
    with podman():
        try:
            main()
        finally:
            threading.excepthook = lambda _: None  # the pods are about to be killed
            for log in Path("/var/log/containers").glob("*.log"):
                if log.exists():
                    Path(log.name).write_bytes(log.read_bytes())  # shown after a failure
