"""Stands in for what a cluster has besides its control plane: machines that run pods, DNS, and cert-manager."""

import signal
import threading
import time
from pathlib import Path

from control_plane import CORE, NAMESPACE, Json, api
from hosts import BRIDGE, replace_file, run, start
from kubelet import Pod, build_image

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
# Names follow the pods this late, as through a cache.
DNS_SECONDS = 3
NEW_CERTIFICATE = "openssl req -config /dev/null -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256"


def start_addons(duramen: str) -> None:
    replace_file("/etc/resolv.conf", f"nameserver {BRIDGE}\nsearch {DOMAIN} cluster.local\noptions ndots:5\n")
    build_image(duramen)
    run(*f"{NEW_CERTIFICATE} -subj /CN=ca -addext basicConstraints=critical,CA:true -keyout ca.key -out ca.pem".split())
    for work in [run_pods, serve_names]:
        threading.Thread(target=work, daemon=True).start()


def run_pods() -> None:
    pods: dict[str, Pod] = {}
    while True:
        scheduled = api("GET", f"{CORE}/pods?fieldSelector=spec.nodeName!=")["items"]
        # Helm creates certificates after the StatefulSet. A real kubelet would restart a pod that came too early.
        time.sleep(1)
        for certificate in api("GET", "/apis/cert-manager.io/v1/certificates")["items"]:
            name = certificate["spec"]["secretName"]
            if not Path(name).exists():
                api("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": issue(certificate["spec"])})
        for pod in scheduled:
            uid = pod["metadata"]["uid"]
            if uid not in pods:
                pods[uid] = Pod(pod)
                pods[uid].start()
            if "deletionTimestamp" in pod["metadata"]:
                pods[uid].deleted.set()


def issue(spec: Json) -> dict[str, str]:
    """The secret for a Certificate. Its files stay in a directory of the same name, which works as a --tls-dir."""
    directory = Path(spec["secretName"])
    directory.mkdir()
    ca, cert, key = (directory / name for name in ["ca.pem", "client.pem", "client-key.pem"])
    ca.hardlink_to("ca.pem")
    kinds = {"uris": "URI", "dnsNames": "DNS", "ipAddresses": "IP"}
    names = ",".join(f"{kind}:{name}" for field, kind in kinds.items() for name in spec.get(field, []))
    usages = ",".join(usage.replace(" auth", "Auth") for usage in spec["usages"] if usage.endswith(" auth"))
    command = f"""{NEW_CERTIFICATE} -CA ca.pem -CAkey ca.key -subj /CN={spec["commonName"]} -keyout {key} -out {cert}
        -addext subjectAltName={names} -addext extendedKeyUsage={usages}"""
    run(*command.split())
    return {"ca.crt": ca.read_text(), "tls.crt": cert.read_text(), "tls.key": key.read_text()}


def serve_names() -> None:
    """There is no proxy: the name of a service resolves to its ready endpoints."""
    names = Path("names").resolve()
    server = start("dns", *f"dnsmasq -d -C /dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts={names}".split())
    while True:
        time.sleep(DNS_SECONDS)
        lines = [line for service in api("GET", f"{CORE}/services")["items"] for line in names_of(service)]
        names.write_text("".join(lines))
        server.send_signal(signal.SIGHUP)


def names_of(service: Json) -> list[str]:
    name = service["metadata"]["name"]
    external = service["metadata"]["annotations"].get("external-dns.alpha.kubernetes.io/hostname", "")
    if external and not service["status"]["loadBalancer"]:
        status = {"loadBalancer": {"ingress": [{"hostname": external}]}}
        api("PATCH", f"{CORE}/services/{name}/status", {"status": status})
    slices = api("GET", f"/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name={name}")
    lines = []
    for endpoint in [endpoint for one in slices["items"] for endpoint in one["endpoints"] or []]:
        if endpoint["conditions"]["ready"]:
            own = f"{endpoint['hostname']}.{name}.{DOMAIN}" if "hostname" in endpoint else ""
            lines.append(f"{endpoint['addresses'][0]} {name}.{DOMAIN} {own} {external}\n")
    return lines
