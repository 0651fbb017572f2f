// What both programs share: the trial's settings, and the way through a topic.

import { Kafka, logLevel, Partitioners } from "kafkajs";

const {
  KAFKA = "",
  REGISTRIES = "",
  SASL_USER: username = "",
  SASL_PASSWORD: password = "",
} = process.env;
export const user = { username, password };
export const registries = REGISTRIES.split(",");
const kafka = new Kafka({
  brokers: KAFKA.split(","),
  ssl: true,
  sasl: { mechanism: "scram-sha-256", ...user },
  logLevel: logLevel.NOTHING,
});

/** Sends the values, and returns what a consumer gets. @type {(topic: string, values: Buffer[]) => Promise<Buffer[]>} */
export async function through(topic, values) {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  await producer.connect();
  await producer.send({ topic, messages: values.map((value) => ({ value, partition: 0 })) });
  await producer.disconnect();
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  await consumer.subscribe({ topic, fromBeginning: true });
  /** @type {Buffer[]} */
  const read = [];
  await new Promise((resolve, reject) => {
    /** @type {import("kafkajs").EachMessageHandler} */
    const eachMessage = async ({ message }) => {
      if (read.push(message.value ?? Buffer.alloc(0)) === values.length) resolve(undefined);
    };
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  return read;
}

/** Values without their classes. @param {unknown} values */
export const plain = (values) => JSON.parse(JSON.stringify(values));

/** The referenced schema and two versions, in each format. */
export const SCHEMAS = {
  AVRO: {
    name: "js.Point",
    shared:
      '{"type":"record","name":"Point","namespace":"js","fields":[{"name":"x","type":"int"}]}',
    versions: ["", ',{"name":"note","type":["null","string"],"default":null}'].map(
      (more) =>
        `{"type":"record","name":"Order","namespace":"js","fields":[{"name":"at","type":"js.Point"}${more}]}`,
    ),
  },
  JSON: {
    name: "point.json",
    shared: '{"$id":"point.json","type":"object"}',
    versions: ["", ',"note":{"type":"string"}'].map(
      (more) =>
        `{"type":"object","additionalProperties":false,"properties":{"at":{"$ref":"point.json"}${more}}}`,
    ),
  },
  PROTOBUF: {
    name: "point.proto",
    shared: 'syntax = "proto3"; package js; message Point { sint32 x = 1; }',
    versions: ["", "string note = 2;"].map(
      (more) =>
        `syntax = "proto3"; package order; import "point.proto"; message Order { js.Point at = 1; ${more} }`,
    ),
  },
};
/** One for each version. */
export const VALUES = [{ at: { x: -1 } }, { at: { x: 2 }, note: "gift" }];
