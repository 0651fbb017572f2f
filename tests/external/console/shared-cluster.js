// A fixture for tests that share one cluster: three nodes with TLS and access control. Each test uses its own topics.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test as base, Nodes, user } from "./nodes.js";

export class SharedCluster extends Nodes {
  /** The token of alice, who may only produce and consume. */
  alice = "";

  async startAll() {
    for (const line of ["init --node-name n1", "node n2", "node n3"]) this.run(`tls ${line}`);
    this.env.DURAMEN_TLS_DIR = "duramen-tls";
    Object.assign(this.nodeEnv, {
      DURAMEN_TLS_CLIENT_CERTIFICATES: "optional",
      DURAMEN_ACCESS_ENABLED: "true",
      DURAMEN_ACCESS_ADMINS: "root",
    });
    const keys = this.tokenKeys();
    for (const directory of ["", "/nodes/n2", "/nodes/n3"])
      await this.start(keys, "--tls-dir", `duramen-tls${directory}`);
    this.untilHealthy();
    for (const line of ["add root * *", "add alice * produce,consume", "on"]) this.run(`acl ${line}`);
    this.alice = this.token("alice");
  }

  /** The options with which a Kafka client connects as root. */
  get rootTls() {
    const read = (/** @type {string} */ file) => readFileSync(join(this.directory, "duramen-tls", file));
    return { ca: read("ca.pem"), cert: read("client.pem"), key: read("client-key.pem") };
  }

  /** Creates a topic, and waits until it is served. @param {string} line The name and the flags. */
  create(line) {
    this.run(`topic create ${line}`);
    this.untilHealthy();
  }

  /** @param {string} topic @param {object[]} records As `consume --format json` prints them. */
  load(topic, records) {
    this.run(`produce ${topic} --input records`, records.map((record) => JSON.stringify(record)).join("\n"));
  }

  /**
   * Opens a page of the first node's console, and signs in.
   * @type {(page: import("@playwright/test").Page, address: string, token?: string) => Promise<void>}
   */
  async open(page, address, token = this.alice) {
    await page.goto(`${this.urls[0]}#/${address}`);
    await user(page).signIn(token);
  }
}

/**
 * @type {import("@playwright/test").Fixtures<{pageChecks: void}, {cluster: SharedCluster}, {nodes: Nodes},
 *   import("@playwright/test").PlaywrightWorkerArgs>}
 */
const fixtures = {
  // The fixture `nodes` starts no node by itself, and fails a test on any script error.
  pageChecks: [({ nodes: _ }, use) => use(), { auto: true }],
  cluster: [
    async ({ playwright: _ }, use) => {
      const cluster = new SharedCluster();
      try {
        await cluster.startAll();
        await use(cluster);
      } finally {
        await cluster.stop();
      }
    },
    { scope: "worker", timeout: 300_000 },
  ],
};
export const test = base.extend(fixtures);
