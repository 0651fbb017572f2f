// Three nodes with TLS and access control, which the tests of one file share. The tests run in their order.

import { expect } from "@playwright/test";
import { Nodes, test, user } from "./nodes.js";

export class SecuredCluster extends Nodes {
  /** Starts the nodes. `root` is a super user, and browsers need no certificate. */
  async startAll() {
    for (const line of ["init --node-name n1", "node n2", "node n3"]) this.run(`tls ${line}`);
    this.env.DURAMEN_TLS_DIR = "duramen-tls";
    Object.assign(this.nodeEnv, {
      DURAMEN_TLS_CLIENT_CERTIFICATES: "optional",
      DURAMEN_ACCESS_ENABLED: "true",
      DURAMEN_ACCESS_ADMINS: "root",
      DURAMEN_LOG_RETENTION_BYTES: "50GiB",
    });
    const keys = this.tokenKeys();
    for (const directory of ["", "/nodes/n2", "/nodes/n3"])
      await this.start(keys, "--tls-dir", `duramen-tls${directory}`);
    this.untilHealthy();
    this.protect();
  }

  /**
   * Opens a page of the first node with a token, and adds that user's ACLs before.
   * @param {import("@playwright/test").Page} page
   * @param {string} address
   * @param {string[]} acls each as an object and actions
   */
  async open(page, address, name = "root", ...acls) {
    for (const acl of acls) this.run(`acl add ${name} ${acl}`);
    await page.goto(`${this.urls[0]}#/${address}`);
    await user(page).signIn(this.token(name));
  }

  /** Kills a node, and waits until the first node knows that it is dead. @param {number} index */
  async lose(index) {
    this.processes[index].kill("SIGKILL");
    await expect.poll(() => JSON.parse(this.run("cluster status --json")).nodes[index].presence).toBe("dead");
  }
}

/** Starts a cluster for the tests of the calling file or group, and returns a function that gets it. */
export function securedCluster() {
  /** @type {SecuredCluster} */
  let cluster;
  test.describe.configure({ mode: "default" });
  // Playwright cannot add a CA to a browser.
  test.use({ ignoreHTTPSErrors: true });
  test.beforeAll(() => {
    cluster = new SecuredCluster();
    return cluster.startAll();
  });
  test.afterAll(() => cluster.stop());
  return () => cluster;
}
