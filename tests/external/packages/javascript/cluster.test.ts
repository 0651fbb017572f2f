// The installed package's `startDuramen`, with KafkaJS as the client.
import { once } from "node:events";
import { existsSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { type Cluster, type Options, programPath, startDuramen } from "duramen";
import { Kafka, logLevel } from "kafkajs";
import { expect, onTestFinished, test, vi } from "vitest";
import { isRunning, output } from "./support.js";

async function start(options?: Options): Promise<Cluster> {
  const cluster = await startDuramen(options);
  onTestFinished(() => cluster.close());
  return cluster;
}

// By default KafkaJS doubles its pauses up to 30 s, in retries that are nested.
const retry = { initialRetryTime: 50, maxRetryTime: 500, retries: 100 };

function kafka(cluster: Cluster, clientId = "test"): Kafka {
  return new Kafka({ brokers: cluster.brokers, clientId, retry, logLevel: logLevel.NOTHING });
}

/** Stores the value in each partition of `t`. */
async function send(client: Kafka, value: string, partitions = 1, idempotent = true) {
  const producer = client.producer({ idempotent, retry });
  await producer.connect();
  try {
    for (let partition = 0; partition < partitions; partition++) {
      await producer.send({ topic: "t", messages: [{ value, partition }] });
    }
  } finally {
    await producer.disconnect();
  }
}

/** Reads `t` in a group until its partitions have these values. */
async function expectValues(client: Kafka, expected: string[][]) {
  const values: string[][] = expected.map(() => []);
  const consumer = client.consumer({ groupId: "g", maxWaitTimeInMs: 20, retry });
  await consumer.connect();
  try {
    await consumer.subscribe({ topic: "t", fromBeginning: true });
    await consumer.run({
      eachMessage: async ({ partition, message }) => {
        values[partition][Number(message.offset)] = String(message.value);
      },
    });
    await expect.poll(() => values).toEqual(expected);
  } finally {
    await consumer.disconnect();
  }
}

test("a node keeps its records and ports, and is gone after close", async () => {
  const cluster = await start({ topics: ["t"] });
  const before = cluster.node(1);
  await send(kafka(cluster), "first");
  await cluster.kill(1);
  expect([cluster.node(1).pid, isRunning(before.pid)]).toEqual([null, false]);
  await Promise.all([cluster.start(1), cluster.stop(1), cluster.start(1)]);
  expect(cluster.bootstrapServers).toBe(before.kafka);
  expect(await (await fetch(`${cluster.schemaRegistryUrl}/subjects`)).json()).toEqual([]);
  await send(kafka(cluster), "second");
  await expectValues(kafka(cluster), [["first", "second"]]);

  expect([before.dataDir, before.log].map(existsSync)).toEqual([true, true]);
  await cluster[Symbol.asyncDispose]();
  expect([isRunning(cluster.node(1).pid), existsSync(cluster.directory)]).toEqual([false, false]);
  await expect(cluster.start(1)).rejects.toThrow("the cluster is closed");
});

test("three nodes serve while one is down", async () => {
  const cluster = await start({ nodes: 3, topics: ["t:3"] });
  await send(kafka(cluster), "all", 3);
  await cluster.kill(1);
  await send(kafka(cluster), "without 1", 3);

  await cluster.addFault("end-txn", { disconnect: true });
  await cluster.addFault("end-txn", { delayMs: 250, node: 3 });
  expect(await cluster.faults()).toMatchObject([{ node: 2 }, { node: 3 }, { delayMs: 250 }]);
  await cluster.clearFaults(3);
  expect(await cluster.faults()).toMatchObject([{ node: 2, disconnect: true }]);

  // Now a majority needs the node that was restarted.
  await cluster.start(1);
  await cluster.kill(2);
  await send(kafka(cluster), "without 2", 3);
  await cluster.start(2);
  await expectValues(kafka(cluster), Array(3).fill(["all", "without 1", "without 2"]));
});

test("faults reach the client, and are listed", async () => {
  const cluster = await start({ topics: ["t"] });
  const fault = { error: "TOPIC_AUTHORIZATION_FAILED", times: 2, topic: "t", clientId: "unlucky" };
  await cluster.addFault("produce", fault);
  await send(kafka(cluster), "lucky");
  await expect(send(kafka(cluster, "unlucky"), "rejected")).rejects.toThrow("Not authorized");
  expect(await cluster.faults()).toEqual([{ ...fault, request: "produce", node: 1, fired: 1 }]);
  await cluster.clearFaults();

  await cluster.addFault("produce", { loseAnswer: true });
  await send(kafka(cluster, "unlucky"), "twice", 1, false);
  await expectValues(kafka(cluster), [["lucky", "twice", "twice"]]);
});

test("mistakes are explained, and leave the cluster usable", async () => {
  const cluster = await start();
  await expect(cluster.addFault("fetch", { error: "NO_SUCH" })).rejects.toThrow("no such error");
  // @ts-expect-error: two effects
  await expect(cluster.addFault("fetch", { delayMs: 1, disconnect: true })).rejects.toThrow("400");
  // @ts-expect-error: no node
  await expect(cluster.stop()).rejects.toThrow("close() ends all nodes");
  // @ts-expect-error: misspelt
  await expect(startDuramen({ topic: ["t"] })).rejects.toThrow("there is no option topic");
  // @ts-expect-error: no array
  await expect(startDuramen({ topics: "t" })).rejects.toThrow("topics must be an array");
  await cluster.kill(1);
  await expect(cluster.addFault("fetch", { disconnect: true })).rejects.toThrow("call start(1)");

  const port = cluster.bootstrapServers.split(":")[1];
  const taken = createServer().listen(Number(port), "127.0.0.1");
  await once(taken, "listening");
  await expect(cluster.start(1)).rejects.toThrow(new RegExp(`cannot start 1.*${port}`, "s"));
  await once(taken.close(), "close");
  await cluster.start(1);
  expect(await cluster.faults()).toEqual([]);
});

test("a failed start shows the reason", async () => {
  const taken = createServer().listen(0, "127.0.0.1");
  onTestFinished(() => void taken.close());
  await once(taken, "listening");
  const address = `127.0.0.1:${(taken.address() as AddressInfo).port}`;
  await expect(startDuramen({ flags: [`--dns-addr=${address}`] })).rejects.toThrow(address);
  await expect(startDuramen({ binary: "/no/such" })).rejects.toThrow(/did not start.*ENOENT/);
});

test("only the given variables reach the nodes", async () => {
  vi.stubEnv("DURAMEN_LOG_RETENTION_AGE", "nonsense");
  onTestFinished(() => void vi.unstubAllEnvs());
  const cluster = await start({ env: { DURAMEN_KAFKA_NUM_PARTITIONS: "4" } });
  await send(kafka(cluster), "first");
  const described = output([
    programPath(),
    "describe",
    "t",
    "--json",
    `--addr=${cluster.node(1).rpc}`,
  ]);
  expect(JSON.parse(described).partitions).toHaveLength(4);
});
