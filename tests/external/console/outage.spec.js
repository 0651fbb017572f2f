// What the console says and does while nodes are down. Each test leaves the cluster in a worse state.

import { expect } from "@playwright/test";
import { look } from "./look.js";
import { test, user } from "./nodes.js";
import { securedCluster } from "./secured.js";

const shared = securedCluster();

test("a frozen node is reported within seconds, and is not called healthy", async ({ page }) => {
  const cluster = shared();
  await cluster.open(page, "cluster");
  const healthy = page.getByText("healthy", { exact: true });
  await expect(healthy).toBeVisible();
  cluster.processes[0].kill("SIGSTOP");
  try {
    // A request times out only after 35 s.
    await expect(page.getByRole("alert")).toContainText(/out of date.*does not respond/, { timeout: 15_000 });
    await expect(healthy).toBeHidden();
    await look(page, "frozen");
  } finally {
    cluster.processes[0].kill("SIGCONT");
  }
  await expect(healthy).toBeVisible({ timeout: 90_000 });
  await expect(page.getByRole("alert")).toBeHidden();
});

test("a lost node has one alert, and a next step", async ({ page }) => {
  const cluster = shared();
  const { follow, sees } = user(page);
  cluster.run("topic create orders");
  await cluster.lose(2);
  await cluster.open(page, "topic?topic=orders");
  await sees("n3: away");
  await follow("Cluster");
  await expect(page.locator(".finding code")).toHaveText("duramen node remove n3");
  await look(page, "cluster-lost-node");
  await follow("A node is lost");
  await sees("If the node's disk is intact");

  await follow("Alerts");
  const about = page.locator(".finding", { hasText: "node 3" });
  await expect(about).toHaveText([/node lost.*at n1, n2/], { timeout: 120_000 });
  await expect(page.locator("main")).not.toContainText("`");
  await look(page, "alerts-lost-node");
  await follow("Overview");
  await expect(page.locator(".finding").first()).toContainText("duramen node remove n3");
  await look(page, "overview-lost-node");
});

test("turning access control on needs every node's confirmation, or force", async ({ page }) => {
  const cluster = shared();
  const { press, sees, fails } = user(page);
  await cluster.lose(2);
  cluster.run("acl off");
  await cluster.open(page, "access");
  await press("Turn on");
  await press("Turn on");
  await fails(/not every node has confirmed.*n3/);
  await expect(page.locator("body")).not.toContainText("The policy is enforced");
  await look(page, "access-unconfirmed");
  await page.getByLabel("Do not wait for all nodes").check();
  await press("Turn on");
  await sees("not all nodes have confirmed");
});

test("a super user signs in at a node that has lost the majority", async ({ page }) => {
  const cluster = shared();
  const { follow, sees, signIn } = user(page);
  for (const process of cluster.processes.slice(1)) process.kill("SIGKILL");
  await expect.poll(async () => (await page.request.get(`${cluster.urls[0]}observe/alerts`)).status()).toBe(503);
  await page.goto(cluster.urls[0]);
  await sees(/Only super users can sign in.*token or a certificate/s);
  await look(page, "sign-in-without-majority");
  await signIn(cluster.token("root"));
  await sees(/Overview.*needs attention/s);
  await follow("Actors");
  await sees("components on this node");
  await follow("Topics");
  await expect(page.locator("tbody tr", { hasText: "orders" })).toContainText(/unavailable|no leader/);
});
