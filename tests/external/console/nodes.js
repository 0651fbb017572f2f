// Test fixtures: running nodes, and a page that fails the test on any script error.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test as base, expect } from "@playwright/test";

const BINARY = process.env.BINARY ?? "duramen";
const SOURCES = "../../../crates/admin/src";
export const GOSSIP_KEY = "5a".repeat(32);

export class Nodes {
  directory = mkdtempSync(join(tmpdir(), "duramen-console-"));
  /** @type {import("node:child_process").ChildProcess[]} */ processes = [];
  /** The console URL of each node. @type {string[]} */ urls = [];
  /** The Kafka address of each node. @type {string[]} */ brokers = [];
  /** The environment variables for commands. @type {Record<string, string>} */ env = {};
  /** The environment variables for nodes that are started later. @type {Record<string, string>} */
  nodeEnv = { DURAMEN_GOSSIP_KEY: GOSSIP_KEY };

  /** Runs a command of duramen. @param {string | string[]} line */
  run(line, input = "") {
    return execFileSync(BINARY, Array.isArray(line) ? line : line.split(" "), {
      cwd: this.directory,
      env: this.env,
      input,
      encoding: "utf8",
      stdio: "pipe",
      timeout: 60_000,
    }).trim();
  }

  /** Starts a command that runs until the test ends, and whose output nobody reads. @param {string} line */
  background(line) {
    this.processes.push(spawn(BINARY, line.split(" "), { env: this.env, stdio: ["ignore", "pipe", "ignore"] }));
  }

  /** Starts a node; all but the first join the first. @param {string[]} flags */
  async start(...flags) {
    const name = `n${this.urls.length + 1}`;
    const free = ["rpc", "http", "kafka", "dns", "gossip"].map((port) => `--${port}-addr=127.0.0.1:0`);
    if (this.urls.length) {
      const first = () => JSON.parse(this.run("cluster status --json")).nodes[0].gossip_addr;
      await expect.poll(first).not.toMatch(/:0$/);
      flags.push("--join", first());
    }
    const line = ["serve", "--data-dir", name, "--node-name", name, ...free, ...flags];
    const log = openSync(base.info().outputPath(`${name}.log`), "w");
    const env = this.nodeEnv;
    this.processes.push(spawn(BINARY, line, { cwd: this.directory, env, stdio: ["ignore", "ignore", log] }));
    const file = join(this.directory, name, "ports.json");
    await expect.poll(() => existsSync(file)).toBe(true);
    const ports = JSON.parse(readFileSync(file, "utf8"));
    this.env.DURAMEN_ADDR ??= ports.rpc;
    this.brokers.push(ports.kafka);
    this.urls.push(`${flags.includes("--tls-dir") ? "https" : "http"}://${ports.http}/`);
    await expect(() =>
      expect(JSON.parse(this.run("cluster status --json")).nodes).toHaveLength(this.urls.length),
    ).toPass({ timeout: 30_000 });
  }

  /** Waits until the cluster is whole. Before that, new partitions may avoid a node that has just joined. */
  untilHealthy() {
    this.run(`cluster health --exit-when-healthy --nodes ${this.urls.length}`);
  }

  /** Creates the keys for tokens, and returns the flag that has a node accept them. */
  tokenKeys() {
    this.run("token keys --new issuer.json");
    writeFileSync(join(this.directory, "keys.json"), this.run("token keys --public issuer.json"));
    return "--token-keys-file=keys.json";
  }

  /** @param {string} subject */
  token(subject) {
    return this.run(`token new --key issuer.json --subject ${subject} --ttl 1h`);
  }

  /** Turns access control on: root may do everything, and alice may read `orders`. */
  protect() {
    for (const line of ["add root * *", "add alice orders consume", "on"]) this.run(`acl ${line}`);
  }

  /** @param {string} topic @param {number} partition @param {object[]} records */
  async append(topic, partition, records) {
    const body = JSON.stringify({ records });
    const post = () =>
      fetch(`${this.urls[0]}v1/topics/${topic}/records?partition=${partition}`, { method: "POST", body });
    await expect.poll(async () => (await post()).status).toBe(200);
  }

  /** Creates a little of everything. Order N of 3,000 is in partition N % 3, and from N seconds after 2025 began. */
  async fill(topicFlags = "") {
    this.untilHealthy();
    this.run(`topic create orders --partitions 3 ${topicFlags}`.trim());
    this.untilHealthy();
    const orders = Array.from({ length: 3000 }, (_, order) => ({
      key: `customer-${order % 300}`,
      value: JSON.stringify({
        order,
        item: ["oak plank", "walnut veneer", "ash dowel", "elm bowl"][order % 4],
        paid: true,
      }),
      timestamp_ms: Date.UTC(2025, 0) + order * 1000,
    }));
    for (const partition of [0, 1, 2])
      await this.append(
        "orders",
        partition,
        orders.filter((_, order) => order % 3 === partition),
      );
    this.run("consume orders --group billing --count 1000");
    this.run("queue namespace create mail");
    this.run("queue enqueue mail/welcome ada@example.net");
    this.run("service register web 10.0.0.7:8080 --ttl 1h");
  }

  /** Registers two versions for a topic's values. The second adds `note`. @param {string} topic */
  schemas(topic) {
    const fields = [
      { name: "order", type: "long" },
      { name: "note", type: ["null", "string"], default: null, doc: "<b>any</b> text" },
    ];
    for (const count of [1, 2])
      this.run(
        `schema add ${topic}-value -`,
        JSON.stringify({ type: "record", name: "Order", fields: fields.slice(0, count) }),
      );
  }

  /**
   * Enqueues messages whose only attempt fails, and returns their ids.
   * @param {string} namespace @param {string} queue @param {string[]} payloads @param {string} error
   */
  deadLetters(namespace, queue, payloads, error) {
    return payloads.map((payload) => {
      this.run(`queue enqueue ${namespace}/${queue} ${payload} --attempts 1`);
      const { id } = JSON.parse(this.run(`queue dequeue ${namespace}/${queue} --json`));
      this.run(["queue", "nack", id, "--error", error]);
      return `${id}`;
    });
  }

  async stop() {
    await Promise.all(this.processes.map((process) => process.kill("SIGKILL") && once(process, "exit")));
    rmSync(this.directory, { recursive: true });
  }
}

/**
 * @type {import("@playwright/test").Fixtures<{nodes: Nodes}, object, import("@playwright/test").PlaywrightTestArgs>}
 */
const fixtures = {
  page: async ({ page }, use) => {
    /** @type {string[]} */
    const errors = [];
    page.on("pageerror", (error) => errors.push(`${error.stack}`));
    page.on("console", (line) => /Content Security Policy/.test(line.text()) && errors.push(line.text()));
    if (process.env.FROM_DISK) {
      await page.route(/\/console\/.*\.(js|css)$/, (route) =>
        route.fulfill({ path: join(SOURCES, new URL(route.request().url()).pathname) }),
      );
    }
    await use(page);
    expect(errors).toEqual([]);
  },
  nodes: async ({ page }, use) => {
    const nodes = new Nodes();
    await use(nodes);
    await page.close();
    await nodes.stop();
  },
};
export const test = base.extend(fixtures);

/** Returns helpers that act on a page as a user would. @param {import("@playwright/test").Page} page */
export function user(page) {
  /** @param {string} name */
  const press = (name) => page.getByRole("button", { name, exact: true }).last().click();
  /** @type {(name: string, text: string) => Promise<void>} */
  const type = (name, text) => page.getByLabel(name, { exact: true }).and(page.locator("input, textarea")).fill(text);
  return {
    press,
    type,
    /** @param {string} name */
    follow: (name) => page.getByRole("link", { name }).first().click(),
    /** @param {string | RegExp} text */
    sees: (text) => expect(page.locator("body")).toContainText(text, { useInnerText: true }),
    /** The open dialog reports an error. @param {string | RegExp} text */
    fails: (text) => expect(page.getByRole("dialog").getByRole("alert")).toContainText(text),
    /** @param {string} token */
    signIn: async (token) => {
      await type("Token", token);
      await Promise.all([page.waitForEvent("load"), press("Sign in")]);
    },
    produce: async (value = "", key = "") => {
      await press("Produce");
      await type("Value", value);
      await type("Key", key);
      await press("Append");
    },
  };
}
