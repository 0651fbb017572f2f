"""The serializers of confluent-kafka write and read all three formats. See trial.py."""

import importlib
import json
import os
import uuid
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

from confluent_kafka import Consumer, Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

KAFKA = {
    "bootstrap.servers": os.environ["KAFKA"],
    "security.protocol": "SASL_SSL",
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": os.environ["SASL_USER"],
    "sasl.password": os.environ["SASL_PASSWORD"],
    "ssl.ca.location": os.environ["SASL_CA"],
}
REGISTRIES = os.environ["REGISTRIES"].split(",")


def registry(node: int) -> Any:
    user = f"{KAFKA['sasl.username']}:{KAFKA['sasl.password']}"
    settings = {"url": REGISTRIES[node], "basic.auth.user.info": user, "ssl.ca.location": KAFKA["ssl.ca.location"]}
    return SchemaRegistryClient(settings)


def through(topic: str, written: list[tuple[Any, Any]], deserializer: Any) -> list[Any]:
    """Sends each value with its serializer, and reads all of them."""
    context, producer = SerializationContext(topic, MessageField.VALUE), Producer(KAFKA)
    for serializer, value in written:
        producer.produce(topic, serializer(value, context), partition=0)
    assert producer.flush(60) == 0
    consumer = Consumer({**KAFKA, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    read = [deserializer(message.value(), context) for message in consumer.consume(len(written), 60)]
    consumer.close()
    return read


def avro() -> list[Any]:
    client, topic = registry(0), "py-avro"
    money = {"type": "fixed", "name": "py.Money", "size": 8, "logicalType": "decimal", "precision": 12, "scale": 2}
    client.register_schema("py.Money", Schema(json.dumps(money), "AVRO"))
    fields: list[dict[str, Any]] = [
        {"name": "id", "type": {"type": "string", "logicalType": "uuid"}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
        {"name": "due", "type": ["null", {"type": "int", "logicalType": "date"}]},
        {"name": "prices", "type": {"type": "map", "values": "py.Money"}},
    ]

    def version(*more: dict[str, Any]) -> Any:
        record = {"type": "record", "name": "Order", "namespace": "py", "fields": [*fields, *more]}
        return Schema(json.dumps(record), "AVRO", [SchemaReference("py.Money", "py.Money", 1)])

    first = {"id": uuid.UUID(int=7), "at": datetime(2026, 12, 18, 22, 0, 0, 5, UTC), "due": date(2027, 1, 31)}
    first["prices"] = {"oak": Decimal("-12.50")}
    second, newer = (
        first | {"due": None, "note": 7},
        version({"name": "note", "type": ["string", "long"], "default": ""}),
    )
    written = [(AvroSerializer(client, version()), first), (AvroSerializer(client, newer), second)]
    assert through(topic, written, AvroDeserializer(registry(1), newer)) == [first | {"note": ""}, second]
    try:
        client.register_schema(f"{topic}-value", version({"name": "needed", "type": "int"}))
        raise AssertionError("an incompatible schema is registered")
    except SchemaRegistryError as error:
        assert error.http_status_code == 409 and "Order.needed" in str(error), error
    shown = {"id": str(first["id"]), "at": "2026-12-18T22:00:00.000005Z", "prices": {"oak": "-12.50"}}
    return [shown | {"due": "2027-01-31"}, shown | {"due": None, "note": 7}]


def json_schema() -> list[Any]:
    client = registry(1)
    client.register_schema("py-address", Schema('{"type": "object", "required": ["city"]}', "JSON"))

    def version(**more: Any) -> Any:
        properties = {"to": {"$ref": "address.json"}, **more}
        text = json.dumps({"title": "Parcel", "properties": properties, "additionalProperties": False})
        return Schema(text, "JSON", [SchemaReference("address.json", "py-address", 1)])

    values = [{"to": {"city": "Köln"}}, {"to": {"city": "Oslo"}, "grams": 1.5}]
    serializers = [JSONSerializer(version(), client), JSONSerializer(version(grams={"type": "number"}), client)]
    deserializer = JSONDeserializer(None, schema_registry_client=registry(2))
    assert through("py-json", list(zip(serializers, values, strict=True)), deserializer) == values
    return values


def protobuf() -> dict[str, list[Any]]:
    order = importlib.import_module("shop_pb2").Order
    line = {"item": "oak", "price": {"cents": -5, "rate_of": {"year": 2026, "month": 12, "day": 18}}}
    whole = order(counts={"oak": 2}, lines=[line], placed_at={"seconds": 1}, account=1 << 40)
    for topic, value in [("py-proto", whole), ("py-nested", whole.lines[0])]:
        serializer = ProtobufSerializer(type(value), registry(2))
        assert through(topic, [(serializer, value)], ProtobufDeserializer(type(value), None, registry(0))) == [value]
    shown = {"counts": {"oak": 2}, "lines": [line], "placed_at": "1970-01-01T00:00:01Z", "account": 1 << 40}
    return {"py-proto": [shown], "py-nested": [line]}


if __name__ == "__main__":
    print(json.dumps({"py-avro": avro(), "py-json": json_schema(), **protobuf()}))
