"""Random pairs of Avro schemas: whenever the registry calls one compatible, fastavro must read the data."""

import io
import json
import random
from collections.abc import Callable
from typing import Any

import fastavro
from fastavro.utils import generate_many

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "string"]


class Generator:
    """With the same seed, a changed schema differs from the unchanged one in a few choices."""

    def __init__(self, seed: int, is_changed: bool) -> None:
        self.shape, self.change = random.Random(seed), random.Random(~seed) if is_changed else None
        self.names = 0

    def below(self, count: int) -> int:
        usual = self.shape.randrange(count)
        return self.change.randrange(count) if self.change and self.change.random() < 0.15 else usual

    def named(self, name: str) -> dict[str, Any]:
        """The name, or another one with or without an alias."""
        kind = self.change.randrange(20) if self.change else 2
        return {"name": f"new_{name}", "aliases": [name] * kind} if kind < 2 else {"name": name}

    def of(self, depth: int) -> Any:
        self.names += 1
        name, kind = self.named(f"T{self.names}"), self.shape.randrange(9 if depth else 4)
        if kind < 2:
            return PRIMITIVES[self.below(len(PRIMITIVES))]
        if kind == 2:
            default = {"default": "A"} if self.below(2) else {}
            return {"type": "enum", "symbols": ["A", "B", "C"][: 1 + self.below(3)]} | name | default
        if kind == 3:
            return {"type": "fixed", "size": 1 + self.below(2)} | name
        if kind < 6:
            collection, key = [("array", "items"), ("map", "values")][kind - 4]
            return {"type": collection, key: self.of(depth - 1)}
        fields = [self.field(f"f{number}", depth) for number in range(3)]
        return {"type": "record", "fields": [field for field in fields if field]} | name

    def field(self, name: str, depth: int) -> dict[str, Any] | None:
        of, kind = self.of(depth - 1), self.below(5)
        if kind in (1, 2) and of not in ("null", "boolean"):
            return self.named(name) | {"type": ["null", of, "boolean"][: kind + 1], "default": None}
        return self.named(name) | {"type": of} if kind else None


def check(ask: Callable[[str, Any], Any], seeds: int) -> str:
    """`ask` posts to a path of the registry."""
    changed = 0
    for seed in range(seeds):
        writer, reader = (Generator(seed, is_changed).of(2) for is_changed in (False, True))
        ask(f"/subjects/random-{seed}/versions", {"schema": json.dumps(writer)})
        if not ask(f"/compatibility/subjects/random-{seed}/versions", {"schema": json.dumps(reader)})["is_compatible"]:
            continue
        changed += reader != writer
        random.seed(seed)
        for datum in generate_many(writer, 5):
            written = io.BytesIO()
            fastavro.schemaless_writer(written, writer, datum)
            try:
                fastavro.schemaless_reader(io.BytesIO(written.getvalue()), writer, reader)
            except Exception as error:
                raise AssertionError(f"seed {seed}: {reader} does not read {writer}") from error
    assert changed > seeds / 20, changed
    return f"fastavro reads the data of all {changed} changed schemas of {seeds} that count as compatible"
