// @confluentinc/schemaregistry writes and reads all three formats. See ../trial.py.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { plain, registries, SCHEMAS, through, user, VALUES } from "./kafka.js";

// The client is CommonJS, and must get its descriptors from the same copy of the library.
const require = createRequire(import.meta.url);
const {
  createFileRegistry,
  createMutableRegistry,
  fromBinary,
  fromJson,
  toJson,
} = require("@bufbuild/protobuf");
const { FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const confluent = require("@confluentinc/schemaregistry");

const basicAuthCredentials = {
  credentialsSource: /** @type {const} */ ("USER_INFO"),
  userInfo: `${user.username}:${user.password}`,
};
const [reader, , writer] = registries.map(
  (url) => new confluent.SchemaRegistryClient({ baseURLs: [url], basicAuthCredentials }),
);
const { VALUE } = confluent.SerdeType;
/** @type {Record<string, unknown[]>} */
const written = {};

for (const [schemaType, Serializer, Deserializer] of /** @type {const} */ ([
  ["AVRO", confluent.AvroSerializer, confluent.AvroDeserializer],
  ["JSON", confluent.JsonSerializer, confluent.JsonDeserializer],
])) {
  const [topic, { name, shared, versions }] = [
    `js-confluent-${schemaType.toLowerCase()}`,
    SCHEMAS[schemaType],
  ];
  await writer.register(`${topic}-shared`, { schemaType, schema: shared });
  const references = [{ name, subject: `${topic}-shared`, version: 1 }];
  const encoded = [];
  for (const [at, schema] of versions.entries()) {
    const useSchemaId = await writer.register(`${topic}-value`, { schemaType, schema, references });
    encoded.push(await new Serializer(writer, VALUE, { useSchemaId }).serialize(topic, VALUES[at]));
  }
  const [read, deserializer] = [await through(topic, encoded), new Deserializer(reader, VALUE, {})];
  assert.deepEqual(
    plain(await Promise.all(read.map((value) => deserializer.deserialize(topic, value)))),
    VALUES,
  );
  written[topic] = VALUES;
}

const topic = "js-confluent-protobuf";
const files = createFileRegistry(
  fromBinary(FileDescriptorSetSchema, readFileSync(process.env.DESCRIPTORS ?? "")),
);
const order = files.getMessage("shop.Order") ?? assert.fail();
const value = {
  counts: { oak: 2 },
  lines: [{ item: "oak", price: { cents: -5 } }],
  mail: "ada@example.net",
};
const settings = { autoRegisterSchemas: true, registry: createMutableRegistry(order) };
const encoded = await new confluent.ProtobufSerializer(writer, VALUE, settings).serialize(
  topic,
  fromJson(order, value),
);
const read = await new confluent.ProtobufDeserializer(reader, VALUE, {}).deserialize(
  topic,
  (await through(topic, [encoded]))[0],
);
assert.deepEqual(toJson(order, read), toJson(order, fromJson(order, value)));
written[topic] = [value];
console.log(JSON.stringify(written));
