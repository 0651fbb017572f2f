// What an operator sees and does: transactions, quotas, backups, alerts and the names of nodes.

import { expect } from "@playwright/test";
import { openTransaction } from "./kafka.js";
import { look } from "./look.js";
import { test, user } from "./nodes.js";

test("abort a transaction", async ({ page, nodes }) => {
  const { press, sees, fails, signIn } = user(page);
  await nodes.start(nodes.tokenKeys());
  await openTransaction(nodes.brokers[0], "pay-<b>1", "log");
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  nodes.run("acl add alice * describe");
  await page.goto(`${nodes.urls[0]}#/transactions`);
  await signIn(nodes.token("alice"));
  await expect(page.locator("tbody tr")).toHaveText([/pay-<b>1.*open.*console-test at 127.0.0.1/]);
  await look(page, "transactions");
  const state = () => JSON.parse(nodes.run("transaction describe pay-<b>1 --json")).state;
  await expect(page.getByRole("button", { name: "Abort" })).toHaveCount(0);
  nodes.run("acl add alice * admin");
  await page.reload();
  await press("Abort");
  await expect(page.getByRole("dialog")).toContainText("log/0");
  nodes.run("acl remove alice * admin");
  await press("Abort");
  await fails(/alice/);
  await look(page, "transaction-abort");
  expect(state()).toBe("open");
  nodes.run("acl add alice * admin");
  await press("Abort");
  await sees("No transaction is unfinished");
  expect(state()).toBe("aborted");
  await press("Show finished");
  await expect(page.locator("tbody tr")).toHaveText([/pay-<b>1.*aborted/]);
});

test("set and delete quotas", async ({ page, nodes }) => {
  const { press, type, sees, fails, signIn } = user(page);
  await nodes.start(nodes.tokenKeys());
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  nodes.run("user add bob", "a password");
  nodes.run("acl add alice * describe");
  const stored = () => JSON.parse(nodes.run("quota list --json")).quotas.map(Object.values);
  /** @type {(row: string, name: string) => Promise<void>} */
  const choose = (row, name) =>
    page
      .getByRole("row", { name: RegExp(`^${row}`) })
      .getByRole("button", { name })
      .click();
  await page.goto(`${nodes.urls[0]}#/users`);
  await signIn(nodes.token("alice"));
  await sees("only with the admin permission");
  await press("New quota");
  await type("User", "carol");
  await type("Write per second", "fast");
  await press("Save");
  await fails("is not a rate");
  await type("Write per second", "1.5MiB");
  await press("Save");
  await fails(/alice.*admin/);
  await look(page, "quota-set");
  nodes.run("acl add alice * admin");
  await press("Save");
  await sees("SCRAM-SHA-512");
  await choose("default", "Set quota");
  await type("Read per second", "4MB");
  await press("Save");
  await expect(page.getByRole("row", { name: "bob" })).toContainText("by default");
  expect(stored()).toEqual([
    ["", true, null, 4e6, "", null],
    ["carol", false, 1.5 * 2 ** 20, null, "", null],
  ]);
  await look(page, "users");

  await choose("carol", "Set quota");
  await expect(page.getByLabel("Write per second")).toHaveValue("1536KiB");
  await type("Write per second", "");
  await type("Read per second", "1KiB");
  await press("Save");
  await expect(page.getByRole("dialog")).toBeHidden();
  await choose("default", "Delete quota");
  await press("Delete");
  await sees("Deleted the default quota");
  expect(stored()).toEqual([["carol", false, null, 1024, "", null]]);

  await press("New quota");
  await type("User", "carol");
  await type("Client id", "poll");
  await type("Requests per second", "20");
  await press("Save");
  await sees("Set the quota of carol for the client id poll");
  expect(stored()[1]).toEqual(["carol", false, null, null, "poll", 20]);
  await expect(page.getByRole("row", { name: "client id poll" })).toContainText(/1\sKiB\/s from the user/);
  nodes.run("quota set --default --client-id * --write-bytes 2KiB");
  await expect(page.getByRole("row", { name: "bob" })).toContainText(/2\sKiB\/s by default, for each client id/);
  nodes.run("quota delete --default --client-id *");
  await choose("carol client id poll", "Delete quota");
  await press("Delete");
  await sees("Deleted the quota of carol for the client id poll");
  expect(stored()).toEqual([["carol", false, null, 1024, "", null]]);
});

test("Clients names the heaviest writer and sender of requests", async ({ page, nodes }) => {
  await nodes.start();
  /** @type {(id: string, value: string) => Promise<unknown>} */
  const write = (id, value) =>
    page.request.post(`${nodes.urls[0]}v1/topics/log/records`, {
      headers: { "duramen-client-id": id, "user-agent": "a test" },
      data: { records: [{ value }] },
    });
  const first = page.getByRole("row").nth(1);
  /** @param {RegExp} expected */
  const untilFirstIs = (expected) =>
    expect(async () => {
      await Promise.all([
        write("<b>import", "x".repeat(100_000)),
        ...Array.from({ length: 20 }, () => write("poll", "x")),
      ]);
      expect(await first.innerText({ timeout: 1000 })).toMatch(expected);
    }).toPass();
  await page.goto(`${nodes.urls[0]}#/clients`);
  await untilFirstIs(/<b>import.*iB\/s.*log/s);
  await look(page, "clients");
  await page.getByLabel("Sort by").selectOption("requests");
  await untilFirstIs(/poll/);
  await page.getByLabel("Filter clients").fill("IMPORT");
  await untilFirstIs(/import/);
  await expect(page.getByRole("row")).toHaveCount(2);
});

test("the overview has the age of the last backup", async ({ page, nodes }) => {
  const { sees } = user(page);
  await nodes.start();
  await page.goto(nodes.urls[0]);
  await sees(/Last backup\s+none/);
  nodes.run("backup create backups");
  await sees(/Last backup\s+[\d.]+\ss ago/);
});

test("paging alerts come first, and nodes have names", async ({ page, nodes }) => {
  const { follow, sees } = user(page);
  await nodes.start();
  await nodes.start();
  const texts = { sentence: "it is so", advice: "", reaction: "", runbook: "", partition: "" };
  const alert = { ...texts, since_ms: Date.UTC(2025, 0) };
  const alerts = [
    { ...alert, kind: "lagging_follower", severity: "warning", subject: "node 2" },
    { ...alert, kind: "disk_full", severity: "page", subject: "disk", runbook: "docs/runbooks.md#a-disk-is-full" },
  ];
  await page.route("**/observe/alerts", (route) => route.fulfill({ json: { alerts } }));
  await page.goto(`${nodes.urls[0]}#/alerts`);
  await expect(page.locator(".finding")).toHaveText([/^page.*at n1.*#a-disk-is-full/, /^warning.*n2 \(node 2\)/]);
  const held = { ...alert, kind: "open_transaction", severity: "warning", subject: "partitions" };
  alerts.push(
    { ...held, partition: "a/0", sentence: "a/0: for 61 s" },
    { ...held, partition: "a/0", sentence: "a/0: for 62 s" },
    { ...held, partition: "b/0", sentence: "b/0: for 70 s" },
    { ...held, sentence: "a/0: for 1 s; 2 partitions are affected" },
  );
  await expect(page.locator(".finding", { hasText: "open transaction" })).toHaveText([/a\/0/, /b\/0/, /2 partitions/]);
  await follow("a-disk-is-full");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("A disk is full");
  await sees("It is fixed");
  await follow("Actors");
  await sees("n2 (to n2)");
});

test("the console shows the whole cluster, and names the nodes that it cannot reach", async ({ page, nodes }) => {
  const { follow, sees } = user(page);
  nodes.nodeEnv.DURAMEN_ALERTS_INTERVAL = "200ms";
  await nodes.start();
  await nodes.start();
  nodes.untilHealthy();
  // More than any disk has, so that only this node pages.
  nodes.nodeEnv.DURAMEN_LOG_RESERVE_FREE_BYTES = "1000TiB";
  await nodes.start();

  await page.goto(`${nodes.urls[0]}#/cluster`);
  await expect(page.locator("dd", { hasText: /iB of .*iB/ })).toHaveCount(3);
  await look(page, "cluster-of-three");
  await follow("Alerts");
  await expect(page.locator(".finding", { hasText: "disk full" }).first()).toContainText("at n3", { timeout: 90_000 });
  await follow("Overview");
  await sees(/needs attention.*at n3/s);

  nodes.run("topic create far --replication-factor 1 --partitions 3");
  const led = () => JSON.parse(nodes.run("topic describe far --json")).partitions;
  const { partition } = led().find((/** @type {{replicas: {node: number}[]}} */ one) => one.replicas[0].node === 2);
  const chart = page.locator("figure", { hasText: "Records appended in the cluster" });
  const peak = chart.getByText(/^peak/);
  await expect(async () => {
    await nodes.append("far", partition, [{ value: "stored only at n2" }]);
    await expect(peak).toBeVisible({ timeout: 3000 });
  }).toPass();

  // Without a leader's counters, the other nodes' rate is not the cluster's.
  await page.route("**/Usage", (route) =>
    route.request().headers()["duramen-node"] === "2" ? route.abort() : route.continue(),
  );
  await sees("The throughput of n2 could not be read");
  await expect(chart.locator("strong")).toHaveText("–");
  await page.unrouteAll({ behavior: "wait" });
  await expect(chart.locator("strong")).toContainText("/s");

  for (const process of nodes.processes.splice(1)) process.kill("SIGKILL");
  await sees("The alerts of n3 could not be read");
  await sees(/Nodes\s+1 of 3/);
  await look(page, "overview-in-an-outage");
  await follow("Groups");
  await sees("The groups cannot be listed completely now");
});

test("numbers line up with the headings of their columns", async ({ page, nodes }) => {
  await nodes.start();
  await page.goto(`${nodes.urls[0]}#/topics`);
  const cell = page.locator('td[data-title="Records/s"] .inline').first();
  const gap = await cell.evaluate((inline) => {
    const number = document.createRange();
    number.selectNode(inline.firstChild ?? inline);
    return inline.getBoundingClientRect().right - number.getBoundingClientRect().right;
  });
  expect(gap).toBeLessThan(1);
});
