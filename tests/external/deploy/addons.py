"""Stands in for cert-manager and for load balancers, and resolves the names that the check's own clients use."""

import threading
import time
from pathlib import Path

from hosts import run
from kube_machine import CORE, DOMAIN, Json, api

CA = "duramen-tls/ca.pem"
CA_KEY = "duramen-tls/ca-key.pem"
NEW_CERTIFICATE = "openssl req -config /dev/null -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256"


def start_addons(duramen: str) -> None:
    run(duramen, "tls", "init")
    threading.Thread(target=reconcile, daemon=True).start()


def reconcile() -> None:
    fixed_names = Path("/etc/hosts").read_text()
    issued: dict[str, Json] = {}
    while True:
        for certificate in api("GET", "/apis/cert-manager.io/v1/certificates")["items"]:
            spec = certificate["spec"]
            name = spec["secretName"]
            if name not in issued:
                api("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": issue(spec)})
            elif spec != issued[name]:
                renew(spec)
            issued[name] = spec
        # The check's clients bypass the DNS cache for the pods' own names, so that their delay measures the nodes.
        lines = [f"{address} {pod}.duramen-nodes.{DOMAIN}\n" for pod, address in pods().items() if address]
        services = api("GET", f"{CORE}/services")["items"]
        lines += [publish(service) for service in services if service["spec"]["type"] == "LoadBalancer"]
        Path("/etc/hosts.new").write_text(fixed_names + "".join(lines))
        Path("/etc/hosts.new").replace("/etc/hosts")
        time.sleep(0.5)


def pod_objects() -> list[Json]:
    return list(api("GET", f"{CORE}/pods?labelSelector=app.kubernetes.io/name=duramen")["items"])


def pods() -> dict[str, str]:
    """The address of each node's pod. A new pod has a new one."""
    return {pod["metadata"]["name"]: pod["status"].get("podIP") for pod in pod_objects()}


def issue(spec: Json) -> dict[str, str]:
    """The secret for a Certificate. Its files stay in a directory of the same name, which works as a --tls-dir."""
    directory = Path(spec["secretName"])
    directory.mkdir(exist_ok=True)
    ca, cert, key = (directory / name for name in ["ca.pem", "client.pem", "client-key.pem"])
    ca.write_text(Path(CA).read_text())
    kinds = {"uris": "URI", "dnsNames": "DNS", "ipAddresses": "IP"}
    names = ",".join(f"{kind}:{name}" for field, kind in kinds.items() for name in spec.get(field, []))
    usages = ",".join(usage.replace(" auth", "Auth") for usage in spec["usages"] if usage.endswith(" auth"))
    command = f"""{NEW_CERTIFICATE} -CA {CA} -CAkey {CA_KEY} -subj /CN={spec["commonName"]} -keyout {key} -out {cert}
        -addext subjectAltName={names} -addext extendedKeyUsage={usages}"""
    run(*command.split())
    return {"ca.crt": ca.read_text(), "tls.crt": cert.read_text(), "tls.key": key.read_text()}


def renew(spec: Json) -> None:
    api("PATCH", f"{CORE}/secrets/{spec['secretName']}", {"stringData": issue(spec)})


def publish(service: Json) -> str:
    """Marks a load balancer as created, and returns the service's line for /etc/hosts."""
    name = service["metadata"]["name"]
    external = service["metadata"]["annotations"]["external-dns.alpha.kubernetes.io/hostname"]
    if not service["status"]["loadBalancer"]:
        status = {"loadBalancer": {"ingress": [{"hostname": external}]}}
        api("PATCH", f"{CORE}/services/{name}/status", {"status": status})
    return f"{service['spec']['clusterIP']} {external}\n"
