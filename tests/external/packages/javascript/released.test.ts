// A program for the package of commit f550718c, which must work with every later release.
// It uses every option and field.
import { existsSync } from "node:fs";
import {
  type Cluster,
  type ClusterNode,
  type Effect,
  type Fault,
  type Options,
  programPath,
  type Request,
  type Scope,
  startDuramen,
} from "duramen";
import { expect, onTestFinished, test } from "vitest";

test("the released API starts a cluster and injects faults", async () => {
  const options: Options = {
    nodes: 1,
    topics: ["orders:2"],
    flags: [],
    env: { DURAMEN_KAFKA_NUM_PARTITIONS: "2" },
    binary: programPath(),
  };
  const cluster: Cluster = await startDuramen(options);
  onTestFinished(() => cluster[Symbol.asyncDispose]() as Promise<void>);
  const node: ClusterNode = cluster.node(1);
  expect(cluster.nodes).toEqual([node]);
  expect(node.id).toBe(1);
  expect([node.name, node.rpc, node.log]).not.toContain(undefined);
  expect(node.dataDir).toContain(cluster.directory);
  expect(cluster.brokers).toEqual([node.kafka]);
  expect(cluster.bootstrapServers).toBe(node.kafka);
  expect(cluster.schemaRegistryUrl).toBe(`http://${node.http}`);

  const faults: [Request, Effect & Scope][] = [
    ["produce", { error: "NOT_LEADER_OR_FOLLOWER", times: 2, topic: "orders", clientId: "c" }],
    ["fetch", { delayMs: 500, node: 1 }],
    ["offset-commit", { loseAnswer: true }],
    ["heartbeat", { disconnect: true }],
    ["end-txn", { disconnect: true }],
  ];
  for (const [request, fault] of faults) await cluster.addFault(request, fault);
  const listed: Fault[] = await cluster.faults(1);
  expect(listed).toMatchObject(
    faults.map(([request, fault]) => ({ request, node: 1, times: 1, fired: 0, ...fault })),
  );
  await cluster.clearFaults(1);
  expect(await cluster.faults()).toEqual([]);

  await cluster.kill(1);
  expect(cluster.node(1).pid).toBeNull();
  await cluster.start(1);
  await cluster.stop(1);
  expect(cluster.node(1).pid).toBeNull();
  await cluster.close();
  expect(existsSync(cluster.directory)).toBe(false);
});
