"""Checks `duramen mcp` on three nodes with the protocol's official client; run by .ci/check mcp.

usage: check.py PATH/TO/duramen DIRECTORY. The third node's data goes to DIRECTORY/small.
"""

import asyncio
import contextlib
import json
import secrets
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from mcp import Client, MCPError, StdioServerParameters

from diagnose import Json, ToolError, Tools, causes

PATIENCE_SECONDS = 120
PASSWORD = "a password of the test"

# A valid call of each tool that changes something, and its line in the audit log.
CHANGES: dict[str, tuple[Json, str]] = {
    "create_topic": ({"topic": "notes", "partitions": 2, "settings": ["retention_age=7d"]}, "notes"),
    "produce": ({"topic": "orders", "values": ["new", "paid"], "key": "ada", "headers": ["by=agent"]}, "append to"),
    "reset_group": ({"group": "reports", "to": "end", "topics": ["orders"]}, "set positions"),
    "redrive_dead_letters": ({"queue": "mail/welcome.dead"}, "redrive the queue"),
    "move_leader": ({"partition": "orders/0", "to": "n2"}, "PreferLeader"),
    "restart_actor": ({"node": "n3", "path": "orders/0", "reason": "a test"}, "orders/0"),
}


class Cluster:
    """Three nodes on free ports of loopback, and the programs that stage faults."""

    def __init__(self, duramen: str, directory: Path) -> None:
        self.duramen, self.directory = duramen, directory
        self.data = {"n1": directory / "n1", "n2": directory / "n2", "n3": directory / "small" / "n3"}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.ports: dict[str, Json] = {}

    async def start(self, name: str) -> None:
        line = [self.duramen, "serve", f"--data-dir={self.data[name]}", f"--node-name={name}"]
        line += [f"--{port}-addr=127.0.0.1:0" for port in ["rpc", "http", "gossip", "kafka"]]
        line.append(f"--gossip-key-file={self.directory / 'gossip.key'}")
        if self.ports:
            await until("n1 gossips", lambda: asyncio.to_thread(lambda: bool(self.gossip())))
            line.append(f"--join={self.gossip()}")
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(line, stderr=log)
        ports = self.data[name] / "ports.json"
        await until(f"{name} is ready", lambda: asyncio.to_thread(ports.exists))
        self.ports[name] = json.loads(ports.read_text())

    def gossip(self) -> str:
        """The address that n1 has chosen for gossip; empty until it has."""
        lines = (self.directory / "n1.log").read_text().split("\n")[:-1]
        return next((json.loads(line)["addr"] for line in lines if '"msg":"gossips"' in line), "")

    def line(self, *words: str) -> list[str]:
        addresses = ",".join(ports["rpc"] for ports in self.ports.values())
        return [self.duramen, *words, f"--addr={addresses}"]

    def run(self, words: str, *more: str, stdin: str = "") -> str:
        line = self.line(*words.split(), *more)
        done = subprocess.run(line, input=stdin, text=True, capture_output=True, timeout=PATIENCE_SECONDS)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def audited(self, subject: str) -> list[Json]:
        files = [data / "audit" / "current.jsonl" for data in self.data.values()]
        lines = [json.loads(line) for file in files if file.exists() for line in file.read_text().split("\n")[:-1]]
        entries = [line["entry"] for line in lines]
        return [at for at in entries if at.get("subject") == subject and at["kind"] != "denied"]

    @contextlib.asynccontextmanager
    async def tools(self, *flags: str, mode: str = "auto") -> AsyncIterator[Tools]:
        command, *arguments = self.line("mcp", f"--data-dir={self.data['n1']}", *flags)
        server = StdioServerParameters(command=command, args=arguments, env={"DURAMEN_PASSWORD": PASSWORD})
        async with Client(server, mode=mode) as client:
            yield Tools(client)


async def until(what: str, holds: Callable[[], Awaitable[bool]]) -> None:
    """Waits for a state. A tool may fail meanwhile, as it does while a leader changes."""
    deadline, error = time.monotonic() + PATIENCE_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if await holds():
                return
        except ToolError as failed:
            error = failed
        await asyncio.sleep(0.3)
    raise AssertionError(f"waited in vain until {what}; the last error: {error}")


async def until_found(tools: Tools, *wanted: str) -> None:
    """Waits until the diagnosis names exactly these causes."""
    found: dict[str, str] = {}

    async def is_found() -> bool:
        nonlocal found
        found = await causes(tools)
        return sorted(found) == sorted(wanted)

    try:
        await until(f"the causes are {wanted}", is_found)
    finally:
        for cause, evidence in found.items():
            print(f"found: {cause}\n       {evidence}")


async def until_healthy(tools: Tools) -> None:
    async def is_healthy() -> bool:
        nodes = await tools.entries("list_nodes", "nodes")
        return len(nodes) == 3 and bool((await tools.call("cluster_health"))["data"]["healthy"])

    await until("the cluster is healthy", is_healthy)


async def poison_a_job(cluster: Cluster, tools: Tools) -> None:
    cluster.run("queue namespace create mail")
    cluster.run("queue enqueue mail/welcome --attempts 1", stdin="ada@example.com\nnobody\nbob@example.com\n")
    script = "grep -q @ || { echo 'not an address' >&2; exit 1; }"
    cluster.processes["worker"] = subprocess.Popen(
        [*cluster.line("queue", "work", "mail/welcome"), "--", "sh", "-c", script], stderr=subprocess.DEVNULL
    )
    await until_found(tools, "the job nobody in mail/welcome.dead is poisoned")
    assert "not an address" in str(await causes(tools))
    cluster.kill("worker")


async def state(tools: Tools) -> object:
    """What the tools of CHANGES would change."""
    partitions = await tools.entries("describe_topic", "partitions", topic="orders")
    topics = [topic["name"] for topic in await tools.entries("list_topics", "topics")]
    actors = await tools.entries("list_actors", "places", node="n3", path="orders/0/log")
    return (
        "notes" in topics,
        [(partition["high_watermark"], partition["leader"]) for partition in partitions],
        [group["group"] for group in await tools.entries("list_groups", "groups")],
        [message["id"] for message in await tools.entries("peek_queue", "messages", queue="mail/welcome.dead")],
        [actor["generation"] for actor in actors],
    )


async def until_led_by(tools: Tools, node: str) -> None:
    number = next(at["id"] for at in await tools.entries("list_nodes", "nodes") if at["name"] == node)

    async def leads() -> bool:
        return bool((await tools.entries("describe_topic", "partitions", topic="orders"))[0]["leader"] == number)

    await until(f"{node} leads", leads)


async def nothing_changes(cluster: Cluster, reader: Tools) -> None:
    before = await state(reader)
    listed = (await reader.client.list_tools()).tools
    assert all(tool.annotations and tool.annotations.read_only_hint and tool.name not in CHANGES for tool in listed)
    async with cluster.tools("--user=guest", "--allow-changes") as guest:
        for tool, (arguments, _) in CHANGES.items():
            for tools, reason in [(reader, "--allow-changes"), (guest, "guest not permitted")]:
                try:
                    await tools.call(tool, **arguments)
                except (MCPError, ToolError) as error:
                    assert reason in str(error), error
                else:
                    raise AssertionError(f"{tool} was not refused")
    assert await state(reader) == before
    print(f"refused: {len(CHANGES)} tools, without the flag and without permission")


async def every_tool_answers(cluster: Cluster, reader: Tools) -> None:
    # This session begins with the protocol's older handshake.
    async with cluster.tools("--user=agent", "--allow-changes", mode="legacy") as agent:
        for tool, (arguments, what) in CHANGES.items():
            await agent.call(tool, **arguments)

            def is_audited(what: str = what) -> bool:
                return any(what in line["what"] for line in cluster.audited("agent"))

            await until(f"{tool} is audited", lambda: asyncio.to_thread(is_audited))
        offered = {tool.name for tool in (await agent.client.list_tools()).tools}
    await until_led_by(reader, "n2")
    [record] = await reader.entries("read_records", "records", topic="orders", key="ada", pattern="^pa")
    assert (record["value"], record["headers"]) == ("paid", [{"key": "by", "value": "agent"}])
    assert "paid" in str(await reader.call("get_key", topic="orders", key="ada"))
    [position] = await reader.entries("describe_group", "partitions", group="reports")
    assert position["position"] == 2
    [job] = await reader.entries("peek_queue", "messages", queue="mail/welcome")
    assert job["payload"] == "nobody"
    topics = {topic["name"]: topic["partitions"] for topic in await reader.entries("list_topics", "topics")}
    assert topics["notes"] == 2
    assert len(await reader.entries("list_actors", "places", node="2")) > 10
    await reader.call("list_alerts", node="n2", ended=True)
    assert await reader.entries("schemas", "subjects") == []
    assert await reader.entries("crash_reports", "reports") == []
    await until_found(reader)
    assert reader.answered | agent.answered == offered, offered - reader.answered - agent.answered
    pages = (await reader.client.list_resources()).resources
    assert "duramen mcp" in str(await reader.client.read_resource("duramen://manual/agents.md"))
    print(f"answered: {len(offered)} tools, of which {len(CHANGES)} were audited; {len(pages)} pages are resources")


async def hang_a_consumer(cluster: Cluster, tools: Tools, root: list[str]) -> None:
    # Nobody reads its output, so it stops when the pipe is full.
    line = cluster.line("consume", "orders", "--follow", "--group=billing", *root)
    cluster.processes["consumer"] = subprocess.Popen(line, stdout=subprocess.PIPE)
    cluster.run("produce orders", *root, stdin=f"{'x' * 1000}\n" * 1000)
    await until_found(tools, "a member of billing hangs in orders/0")
    cluster.kill("consumer")
    await until_found(tools)


async def fill_a_disk(cluster: Cluster, tools: Tools, root: list[str]) -> None:
    small = cluster.data["n3"].parent
    if not small.is_mount():
        print("left out: the full disk, because no tmpfs can be mounted")
        return
    with contextlib.suppress(OSError), (small / "filler").open("wb", buffering=0) as filler:
        while filler.write(bytes(1 << 20)):
            pass
    cluster.run("produce orders", *root, stdin=f"{'x' * 1000}\n" * 1000)
    await until_found(tools, "the disk of n3 is full")
    (small / "filler").unlink()
    await until_found(tools)
    await until_healthy(tools)


async def check(cluster: Cluster) -> None:
    # Without TLS, nodes prove with this key that they may forward requests.
    (cluster.directory / "gossip.key").touch(0o600)
    (cluster.directory / "gossip.key").write_text(secrets.token_hex(32))
    for name in cluster.data:
        await cluster.start(name)
    async with cluster.tools() as tools:
        await until_healthy(tools)
        cluster.run("topic create orders")
        await until_healthy(tools)
        cluster.run("topic transfer orders/0 --to n1")
        await until_led_by(tools, "n1")
        await until_found(tools)
        await poison_a_job(cluster, tools)

    (cluster.directory / "password").write_text(PASSWORD)
    root = ["--user=root", f"--password-file={cluster.directory / 'password'}"]
    for user, actions in [("root", "*"), ("agent", "*"), ("guest", "describe,observe")]:
        cluster.run(f"user add {user}", stdin=PASSWORD)
        cluster.run(f"acl add {user} * {actions}")
    cluster.run("acl on", *root)

    async with cluster.tools("--user=agent") as reader:
        await until_healthy(reader)
        await nothing_changes(cluster, reader)
        await every_tool_answers(cluster, reader)
        await hang_a_consumer(cluster, reader, root)
        await fill_a_disk(cluster, reader, root)
        # The first address of the server's, so that the tools must go on to another.
        cluster.kill("n1")
        await until_found(reader, "node n1 is dead")


def main() -> None:
    cluster = Cluster(sys.argv[1], Path(sys.argv[2]))
    try:
        asyncio.run(check(cluster))
    finally:
        for name in list(cluster.processes):
            cluster.kill(name)


if __name__ == "__main__":
    main()
