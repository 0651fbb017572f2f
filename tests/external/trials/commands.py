"""A node as its users reach it: by commands, and by HTTP."""

import json
import subprocess
import urllib.error
import urllib.request
from typing import Any

from nodes import Node


def command(node: Node, *words: str) -> list[str]:
    return [node.command[0], *words, f"--addr={node.addresses['rpc']}"]


def run(node: Node, *words: str, code: int = 0) -> str:
    """The output of a command that must end with this exit code; its error, if the code is not 0."""
    done = subprocess.run(command(node, *words), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == code, (words, done.returncode, done.stderr)
    return done.stderr if code else done.stdout


def ask(node: Node, *words: str) -> Any:
    return json.loads(run(node, *words, "--json"))


def post(node: Node, topic: str, value: str) -> tuple[int, str]:
    """Appends one record; returns the status and the body of the answer."""
    url = f"http://{node.addresses['http']}/v1/topics/{topic}/records"
    body = json.dumps({"records": [{"value": value}]}).encode()
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body, timeout=60) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
