// @kafkajs/confluent-schema-registry writes and reads all three formats. See ../trial.py.

import assert from "node:assert/strict";
import { SchemaRegistry, SchemaType } from "@kafkajs/confluent-schema-registry";
import { plain, registries, SCHEMAS, through, user, VALUES } from "./kafka.js";

const [writer, reader] = registries.map((host) => new SchemaRegistry({ host, auth: user }));
/** @type {Record<string, unknown[]>} */
const written = {};
for (const type of /** @type {const} */ ([SchemaType.AVRO, SchemaType.JSON, SchemaType.PROTOBUF])) {
  const [topic, { name, shared, versions }] = [`js-kafkajs-${type.toLowerCase()}`, SCHEMAS[type]];
  await writer.register({ type, schema: shared }, { subject: `${topic}-shared` });
  const references = [{ name, subject: `${topic}-shared`, version: 1 }];
  const encoded = [];
  for (const [at, schema] of versions.entries()) {
    const { id } = await writer.register(
      { type, schema, references },
      { subject: `${topic}-value` },
    );
    assert.equal(await reader.getLatestSchemaId(`${topic}-value`), id);
    encoded.push(await writer.encode(id, VALUES[at]));
  }
  const read = await through(topic, encoded);
  assert.deepEqual(plain(await Promise.all(read.map((value) => reader.decode(value)))), VALUES);
  written[topic] = VALUES;
}
console.log(JSON.stringify(written));
