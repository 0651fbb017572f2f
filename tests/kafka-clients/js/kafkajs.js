// KafkaJS in the matrix of clients: ../matrix.py says what its commands do.
import { createInterface } from "node:readline";
import kafkajs from "kafkajs";

const [command, nodes = "", topic = "", ...rest] = process.argv.slice(2);
const kafka = new kafkajs.Kafka({ brokers: nodes.split(","), logLevel: kafkajs.logLevel.WARN });

async function create(replicationFactor = 1) {
  const admin = kafka.admin();
  await admin.connect();
  await admin.createTopics({ topics: [{ topic, numPartitions: 3, replicationFactor }] });
  await admin.disconnect();
}

async function produce(idempotent = false) {
  const producer = kafka.producer({ idempotent });
  await producer.connect();
  for await (const value of createInterface({ input: process.stdin })) {
    // Without a key, a retry goes to another partition, and a later record reuses its sequence number: docs/kafka.md.
    await producer.send({ topic, messages: [{ key: value, value }] });
  }
  await producer.disconnect();
}

async function consume(groupId = "") {
  // After its coordinator has failed it tries the old one five times, by default with up to 30 s in between.
  const consumer = kafka.consumer({ groupId, retry: { maxRetryTime: 1_000 } });
  process.on("SIGTERM", () => consumer.disconnect());
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => console.log(String(message.value)) });
}

if (command === "create") await create(Number(rest[0]));
if (command === "produce") await produce(rest.length > 0);
if (command === "consume") await consume(rest[0]);
