// KafkaJS in the matrix of clients: ../programs.py says what its commands do.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import kafkajs from "kafkajs";

const [command, nodes = "", topic = "", ...rest] = process.argv.slice(2);
const kafka = new kafkajs.Kafka({
  brokers: nodes.split(","),
  logLevel: kafkajs.logLevel.WARN,
  // Its own logger also writes to standard output.
  logCreator: () => (entry) => console.error(JSON.stringify(entry.log)),
  ...signIn(),
});

/** @returns {Partial<kafkajs.KafkaConfig>} */
function signIn() {
  const { SASL_MECHANISM, SASL_CA = "", SASL_USER = "", SASL_PASSWORD = "" } = process.env;
  if (!SASL_MECHANISM) return {};
  const user = { username: SASL_USER, password: SASL_PASSWORD };
  return {
    ssl: { ca: readFileSync(SASL_CA) },
    sasl: SASL_MECHANISM.endsWith("256")
      ? { mechanism: "scram-sha-256", ...user }
      : { mechanism: "scram-sha-512", ...user },
  };
}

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
    // Without a key, a retry goes to another partition, and a later record reuses its sequence number:
    // docs/build/kafka.md.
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

/** @param {string[]} starts */
async function read(isolation = "", starts = []) {
  const readUncommitted = isolation === "read_uncommitted";
  // It reads only in a group. When a leader changes it joins again, and goes on at the stored positions.
  const groupId = `${topic}-${isolation}`;
  const admin = kafka.admin();
  await admin.connect();
  const partitions = starts.map((offset, partition) => ({ partition, offset }));
  await admin.setOffsets({ groupId, topic, partitions });
  await admin.disconnect();
  const consumer = kafka.consumer({ groupId, readUncommitted });
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  const printed = new Set();
  await consumer.run({
    eachMessage: async ({ partition, message }) => {
      const line = `${partition} ${message.offset} ${message.key} ${message.value ?? "NULL"}`;
      if (!printed.has(line)) console.log(line);
      printed.add(line);
    },
  });
}

async function transact(group = "") {
  const producer = kafka.producer({ transactionalId: topic, transactionTimeout: 300_000 });
  /** @type {kafkajs.Transaction | undefined} */
  let open;
  /** @type {Record<string, (...words: string[]) => Promise<unknown>>} */
  const steps = {
    // It fences its predecessor only with its first transaction.
    init: () => producer.connect().then(async () => (await producer.transaction()).abort()),
    begin: async () => {
      open = await producer.transaction();
    },
    send: async (to, value) =>
      open?.send({ topic, messages: [{ partition: Number(to), key: value, value }] }),
    position: async (offset) =>
      open?.sendOffsets({
        consumerGroupId: group,
        topics: [{ topic: group, partitions: [{ partition: 0, offset }] }],
      }),
    commit: async () => open?.commit(),
    abort: async () => open?.abort(),
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const [step = "", ...words] = line.split(" ");
    console.log(await steps[step](...words).then(() => "ok", String));
  }
}

if (command === "create") await create(Number(rest[0]));
if (command === "produce") await produce(rest.length > 0);
if (command === "consume") await consume(rest[0]);
if (command === "read") await read(rest[0], rest.slice(1));
if (command === "transact") await transact(rest[0]);
