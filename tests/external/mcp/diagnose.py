"""Finds the causes of a cluster's problems with nothing but the reading tools of `duramen mcp`.

It knows no names: it takes the steps that the server's instructions suggest to an agent.
"""

from typing import Any

from mcp import Client

Json = dict[str, Any]


class ToolError(Exception):
    """A tool answered with an error."""


class Tools:
    """Calls tools, and remembers which have answered."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.answered: set[str] = set()

    async def call(self, tool: str, /, **arguments: object) -> Json:
        result = await self.client.call_tool(tool, arguments)
        if result.is_error:
            raise ToolError(f"{tool}: {result.content}")
        self.answered.add(tool)
        answer: Json = result.structured_content
        return answer

    async def entries(self, tool: str, field: str, /, **arguments: object) -> list[Json]:
        """A list in a tool's answer, from all its pages."""
        answer = await self.call(tool, **arguments)
        entries: list[Json] = answer["data"][field]
        while "next" in answer:
            answer = await self.call(tool, **answer["next"])
            entries += answer["data"][field]
        return entries


async def causes(tools: Tools) -> dict[str, str]:
    """Each cause, with the evidence for it."""
    return await of_nodes(tools) | await of_groups(tools) | await of_queues(tools)


async def of_nodes(tools: Tools) -> dict[str, str]:
    found = {}
    troubles = (await tools.call("cluster_health"))["data"]["troubles"]
    for node in await tools.entries("list_nodes", "nodes"):
        if node["presence"] != "alive":
            if troubles and node["presence"] == "dead":
                found[f"node {node['name']} is dead"] = troubles[0]
            continue
        explained = (await tools.call("explain", subject="node", node=node["name"]))["data"]
        for finding in [explained, *explained["also"]]:
            if finding["reason"] == "disk_full":
                found[f"the disk of {node['name']} is full"] = finding["sentence"]
    return found


async def of_groups(tools: Tools) -> dict[str, str]:
    found = {}
    for listed in await tools.entries("list_groups", "groups"):
        if any(finding["kind"] == "stuck" for finding in listed["findings"]):
            name = listed["group"]
            explained = (await tools.call("explain", subject="group", name=name))["data"]
            for at in await tools.entries("describe_group", "partitions", group=name):
                if at["member"] and at["unread"]:
                    found[f"a member of {name} hangs in {at['topic']}/{at['partition']}"] = explained["sentence"]
    return found


async def of_queues(tools: Tools) -> dict[str, str]:
    found = {}
    for namespace in await tools.entries("list_queues", "namespaces"):
        for queue in await tools.entries("list_queues", "queues", namespace=namespace["name"]):
            if queue["queue"].endswith(".dead"):
                path = f"{namespace['name']}/{queue['queue']}"
                for message in await tools.entries("peek_queue", "messages", queue=path):
                    found[f"the job {message['payload']} in {path} is poisoned"] = str(message["dead"])
    return found
