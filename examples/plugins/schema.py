"""schema TOPIC JSON: checks a value without storing it.

As a plugin of a topic, rejects records whose value does not match the JSON Schema in
DIRECTORY/TOPIC.json. A changed file applies at once. Records without a value pass.
Start it as: schema.py DIRECTORY
"""

import json
import sys
from functools import lru_cache
from pathlib import Path
from typing import NoReturn

import grpc
from duramen.plugin.v1 import plugin_pb2 as pb
from duramen.plugin.v1.plugin_pb2_grpc import PluginServicer
from jsonschema.exceptions import SchemaError, best_match
from jsonschema.protocols import Validator
from jsonschema.validators import validator_for
from referencing import Registry

from serving import serve


@lru_cache(maxsize=1024)
def load(content: bytes) -> Validator:
    schema = json.loads(content)  # from bytes: UTF-8, -16 or -32, with or without a byte-order mark
    draft = validator_for(schema)
    draft.check_schema(schema)
    # With an empty registry, a `$ref` to a URL is an error and not a download.
    return draft(schema, format_checker=draft.FORMAT_CHECKER, registry=Registry())


def not_a_number(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number")


def violation(validator: Validator, value: bytes) -> str | None:
    try:
        error = best_match(validator.iter_errors(json.loads(value.decode(), parse_constant=not_a_number)))
    except ValueError as cause:
        return f"not JSON: {cause}"
    except (RecursionError, OverflowError):
        return "nested too deeply, or a number is too large"
    if error is None:
        return None
    # The library's messages quote the value, which must not reach the node's log.
    rule = error.message if error.validator == "required" else f"violates {error.validator} {error.validator_value}"
    # A name in JSON can hold half of a surrogate pair, which protobuf cannot send.
    return f"{error.json_path}: {rule}".encode(errors="replace").decode()


class Schema(PluginServicer):
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def validator(self, topic: str, context: grpc.ServicerContext) -> Validator:
        """A missing or broken schema is an error of the plugin, not of the records: producers retry."""
        file = self.directory / f"{Path(topic).name}.json"
        try:
            return load(file.read_bytes())
        except SchemaError as error:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{file} is not a JSON Schema: {error.message}")
        except (OSError, ValueError) as error:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"cannot read {file}: {error}")

    def Transform(self, request: pb.TransformRequest, context: grpc.ServicerContext) -> pb.TransformResponse:
        validator = self.validator(request.topic, context)
        for number, record in enumerate(request.records, 1):
            if record.HasField("value") and (reason := violation(validator, record.value)):
                return pb.TransformResponse(rejection=f"record {number} of {len(request.records)}: {reason}")
        return pb.TransformResponse()

    def Do(self, request: pb.DoRequest, context: grpc.ServicerContext) -> pb.DoResponse:
        if len(request.arguments) != 2:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "give a topic and a JSON value")
        topic, value = request.arguments
        if reason := violation(self.validator(topic, context), value.encode()):
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, reason)
        return pb.DoResponse(text="valid")

    def Docs(self, request: pb.DocsRequest, context: grpc.ServicerContext) -> pb.DocsResponse:
        return pb.DocsResponse(text=__doc__)


if __name__ == "__main__":
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit("usage: schema.py DIRECTORY, which has a file TOPIC.json for each topic")
    serve(Schema(Path(sys.argv[1])))
