// @confluentinc/schemaregistry writes generated messages, or names those of records. See ../indexes.py.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { json } from "node:stream/consumers";

// The client is CommonJS, and must get its descriptors from the same copy of the library.
const require = createRequire(import.meta.url);
const {
  create,
  createFileRegistry,
  createMutableRegistry,
  fromBinary,
} = require("@bufbuild/protobuf");
const { FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const confluent = require("@confluentinc/schemaregistry");

/** @typedef {{package: string, messages: string[]}} ProtoFile */
/** @typedef {{url: string, descriptors: string, files: ProtoFile[], records: string[]}} Request */
const request = /** @type {Request} */ (await json(process.stdin));
const client = new confluent.SchemaRegistryClient({ baseURLs: [request.url] });
const { VALUE } = confluent.SerdeType;

/** @param {boolean} normalizeSchemas */
async function write(normalizeSchemas) {
  const descriptors = fromBinary(FileDescriptorSetSchema, readFileSync(request.descriptors));
  const registry = createMutableRegistry(createFileRegistry(descriptors));
  const settings = { autoRegisterSchemas: true, normalizeSchemas, registry };
  const serializer = new confluent.ProtobufSerializer(client, VALUE, settings);
  const records = [];
  for (const file of request.files) {
    for (const name of file.messages) {
      const descriptor = registry.getMessage(name);
      if (!descriptor) throw new Error(`there is no descriptor of ${name}`);
      const message = create(descriptor, { [descriptor.fields[0].localName]: 9 });
      const record = await serializer.serialize(`js-${normalizeSchemas}-${file.package}`, message);
      records.push(record.toString("base64"));
    }
  }
  return records;
}

async function read() {
  const deserializer = new confluent.ProtobufDeserializer(client, VALUE, {});
  const names = [];
  for (const record of request.records) {
    const message = deserializer.deserialize("any", Buffer.from(record, "base64"));
    names.push(await message.then((it) => it.$typeName, String));
  }
  return names;
}

const [task, option] = process.argv.slice(2);
console.log(JSON.stringify(task === "write" ? await write(option === "normalize") : await read()));
