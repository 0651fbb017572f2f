"""Applies the Terraform module to a mock of AWS, and runs three nodes with the addresses, names, settings and
certificates that result. usage: aws.py PATH/TO/duramen"""

import json
import os
import shutil
import sys
from pathlib import Path
from typing import Any

from hosts import DEPLOY, Host, network, replace_file, run, start, succeeds, until


def main(duramen: str) -> None:
    shutil.copytree(DEPLOY, "deploy")
    terraform = ["terraform", "-chdir=deploy/terraform/aws"]
    run(*terraform, "init", f"-plugin-dir={os.environ['TERRAFORM_PLUGINS']}")
    events = map(json.loads, run(*terraform, "test", "-verbose", "-json").splitlines())
    state = next(event["test_state"] for event in events if "test_state" in event)

    def resources(prefix: str) -> dict[str, Any]:
        found = state["root_module"]["resources"]
        return {one["index"]: one["values"] for one in found if one["address"].startswith(prefix)}

    records = resources("aws_route53_record.").values()
    replace_file("/etc/hosts", "".join(f"{ip} {record['name']}\n" for record in records for ip in record["records"]))
    files = {name: file["content"] for name, file in resources("aws_s3_object.file").items()}
    for client, own in state["outputs"]["clients"]["value"].items():
        files |= {f"{client}/{name}": text for name, text in own.items()}
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    for name, instance in resources("aws_instance.").items():
        paths = [f"--config={name}/node.yaml", f"--tls-dir={name}", f"--data-dir={name}/data"]
        start(name, *Host(instance["private_ip"]).enter, duramen, "serve", *paths)

    addresses = state["outputs"]["addr"]["value"]
    os.environ.update(DURAMEN_TLS_DIR="root", DURAMEN_ADDR=addresses)
    until("all are ready", lambda: all(succeeds(duramen, "health", "--addr", one) for one in addresses.split(",")))
    run(duramen, "cluster", "health", "--exit-when-healthy")
    assert len({node["labels"]["rack"] for node in json.loads(run(duramen, "node", "list", "--json"))}) == 3
    run(duramen, "produce", "log", "hello")
    assert run(duramen, "consume", "log") == "hello\n"
    assert json.loads(run(duramen, "acl", "list", "--json"))["on"]
    consume = [duramen, "consume", "log", "--tls-dir=shop"]
    assert not succeeds(*consume), "a client without an ACL has access"
    run(duramen, "acl", "add", "shop", "log", "consume")
    until("the ACL applies", lambda: succeeds(*consume), 30)
    print("Terraform's three nodes form a cluster, and deny a client until it has an ACL")


if __name__ == "__main__":
    with network():
        main(sys.argv[1])
