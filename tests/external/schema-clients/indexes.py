"""Generated Protobuf schemas with maps and nested messages: each reader must find the message that each writer wrote.

A writer returns a record for each message, and a reader returns the full name of each record's message. The programs
for Go and JavaScript take `write` or `read`, and exchange JSON on standard input and output, with records in base64.
"""

import base64
import json
import random
import re
import subprocess
import sys
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext, SerializationError

from nodes import Cluster

SEED = 1
FILE_COUNT = 12
LEVELS_MAX = 3


@dataclass
class ProtoFile:
    """Each message has the field 1, so that a record of one message is also valid as any other."""

    package: str
    source: str = ""
    messages: list[str] = field(default_factory=list)
    # The messages whose indexes depend on whether map entries are counted.
    after_map: list[str] = field(default_factory=list)

    def add_message(self, rng: random.Random, scope: str, is_after_map: bool) -> None:
        short_name = f"M{len(self.messages)}"
        name = f"{scope}.{short_name}"
        self.messages.append(name)
        if is_after_map:
            self.after_map.append(name)
        self.source += f"message {short_name} {{ int32 {field_of(name)} = 1;\n"
        for number in range(2, rng.randint(3, 6)):
            if rng.random() < 0.4:
                self.source += f"map<{rng.choice(['string', 'int32'])}, string> map{number} = {number};\n"
                is_after_map = True
            elif name.count(".") < LEVELS_MAX:
                self.add_message(rng, name, is_after_map)
        self.source += "}\n"


def field_of(message: str) -> str:
    return "in_" + message.replace(".", "_")


def generate(rng: random.Random, package: str) -> ProtoFile:
    file = ProtoFile(package, f'syntax = "proto3"; package {package};\n')
    for _ in range(rng.randint(1, 2)):
        file.add_message(rng, package, is_after_map=False)
    return file


def disagrees(writer: str, reader: str) -> bool:
    """Whether a client departs from Java's rule for messages after a map. See docs/reference/schema-registry.md."""
    if writer == "Python with normalize.schemas":
        return True
    if writer == "JavaScript":
        return reader != "JavaScript"
    return writer == "Python" and reader == "JavaScript"


def run(command: list[str], text: str = "") -> str:
    result = subprocess.run(command, input=text, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, (command, result.stderr)
    return result.stdout


class Clients:
    """The writers and readers, for one node and the generated files."""

    def __init__(self, cluster: Cluster, directory: Path, files: list[ProtoFile]) -> None:
        self.cluster = cluster
        self.files = files
        self.url = f"http://{cluster.addresses('http')}"
        self.registry = SchemaRegistryClient({"url": self.url})
        self.descriptors = directory / "descriptors.bin"
        for file in files:
            (directory / f"{file.package}.proto").write_text(file.source)
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{directory}", f"--python_out={directory}"]
        run([*protoc, f"--descriptor_set_out={self.descriptors}", *(f"{file.package}.proto" for file in files)])
        sys.path.append(str(directory))

    def duramen(self, line: str, text: str = "") -> str:
        return run([self.cluster.duramen, *line.split(), f"--addr={self.cluster.addresses('rpc')}"], text)

    def python_class(self, message: str) -> Any:
        package, *path = message.split(".")
        found: Any = import_module(f"{package}_pb2")
        for name in path:
            found = getattr(found, name)
        return found

    def write_with_python(self, normalize: bool) -> list[str]:
        records = []
        for file in self.files:
            context = SerializationContext(f"python-{normalize}-{file.package}", MessageField.VALUE)
            for name in file.messages:
                message = self.python_class(name)(**{field_of(name): 9})
                serializer = ProtobufSerializer(type(message), self.registry, {"normalize.schemas": normalize})
                records.append(base64.b64encode(serializer(message, context) or b"").decode())
        return records

    def read_with_python(self, records: list[str]) -> list[str]:
        """The deserializer parses into the class that it is given, but tells its strategy which message it found."""
        found: list[str] = []

        def note_message(_: object, name: str | None) -> None:
            if name:
                found[-1] = name

        any_class = self.python_class(self.files[0].messages[0])
        # A client caches a schema in the format in which it first sees it, so each reader has its own.
        registry = SchemaRegistryClient({"url": self.url})
        deserializer = ProtobufDeserializer(any_class, {"subject.name.strategy": note_message}, registry)
        for record in records:
            found.append("none")
            try:
                deserializer(base64.b64decode(record), SerializationContext("any", MessageField.VALUE))
            except SerializationError as error:
                found[-1] = str(error)
        return found

    def write_with_duramen(self) -> list[str]:
        self.duramen("topic create encoded")
        for file in self.files:
            self.duramen(f"schema add {file.package} -", file.source)
            for name in file.messages:
                line = json.dumps({field_of(name): 9})
                self.duramen(f"produce encoded --encode --subject {file.package} --message {name}", line)
        records = map(json.loads, self.duramen("consume encoded --format json").splitlines())
        return [it.get("value_base64") or base64.b64encode(it["value"].encode()).decode() for it in records]

    def read_with_duramen(self, records: list[str]) -> list[str]:
        self.duramen("topic create all")
        lines = (json.dumps({"partition": 0, "value_base64": record}) for record in records)
        self.duramen("produce all --input records", "\n".join(lines))
        messages = {field_of(name): name for file in self.files for name in file.messages}
        decoded = map(json.loads, self.duramen("consume all --decode").splitlines())
        return [next(messages[key] for key, value in message.items() if value == 9) for message in decoded]

    def read_like_java(self, records: list[str]) -> list[str]:
        """Java's deserializer counts the `message` blocks of the text that the registry serves."""
        registry = SchemaRegistryClient({"url": self.url})
        found = []
        for record in map(base64.b64decode, records):
            text = registry.get_schema(int.from_bytes(record[1:5])).schema_str or ""
            indexes = tuple(byte // 2 for byte in record[6 : 6 + record[5] // 2]) or (0,)
            found.append(message_blocks(text).get(indexes, "none"))
        return found

    def call(self, *command: str, records: list[str] | None = None) -> list[str]:
        files = [asdict(file) for file in self.files]
        request = {"url": self.url, "descriptors": str(self.descriptors), "files": files, "records": records}
        response: list[str] = json.loads(run(list(command), json.dumps(request)))
        return response


def message_blocks(text: str) -> dict[tuple[int, ...], str]:
    """The full name of each message of a generated file, by its indexes."""
    names = re.findall(r"package (\w+);", text)
    blocks = {}
    next_indexes = [0]
    for token in re.finditer(r"message (\w+) \{|\}", text):
        if token[1]:
            names.append(token[1])
            blocks[tuple(next_indexes)] = ".".join(names)
            next_indexes.append(0)
        else:
            names.pop()
            next_indexes.pop()
            next_indexes[-1] += 1
    return blocks


def check(duramen: str, tools: Path, directory: Path) -> None:
    rng = random.Random(SEED)
    files = [generate(rng, f"generated{number}") for number in range(FILE_COUNT)]
    messages = [name for file in files for name in file.messages]
    after_map = {name for file in files for name in file.after_map}
    javascript = ("node", f"{tools}/js/indexes.js")
    go = f"{tools}/franz-indexes"
    with Cluster(duramen, directory, 1) as cluster:
        clients = Clients(cluster, directory, files)
        written = {
            "--encode": clients.write_with_duramen(),
            "Python": clients.write_with_python(normalize=False),
            "Python with normalize.schemas": clients.write_with_python(normalize=True),
            "JavaScript": clients.call(*javascript, "write"),
            "JavaScript with normalizeSchemas": clients.call(*javascript, "write", "normalize"),
            "Go": clients.call(go, "write"),
        }
        readers: dict[str, Callable[..., list[str]]] = {
            "--decode": clients.read_with_duramen,
            "Java's rule": clients.read_like_java,
            "Python": clients.read_with_python,
            "JavaScript": partial(clients.call, *javascript, "read"),
            "Go": partial(clients.call, go, "read"),
        }
        all_records = [record for records in written.values() for record in records]
        found = {reader: read(records=all_records) for reader, read in readers.items()}
    for reader, names in found.items():
        for number, writer in enumerate(written):
            of_writer = names[number * len(messages) : (number + 1) * len(messages)]
            misread = {wrote: read for wrote, read in zip(messages, of_writer, strict=True) if wrote != read}
            if disagrees(writer, reader):
                assert misread, f"{reader} now reads what {writer} writes: update docs/reference/schema-registry.md"
                assert set(misread) <= after_map, (writer, reader, misread)
            else:
                assert not misread, (writer, reader, misread)
    print(
        f"message indexes: {len(written)} writers and {len(readers)} readers agree as documented on {len(messages)} "
        f"messages of {FILE_COUNT} generated files, {len(after_map)} of them after a map"
    )
