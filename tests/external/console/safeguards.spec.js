// The console guards changes as the command line does, and its lists say what they cover.

import { expect } from "@playwright/test";
import { look } from "./look.js";
import { test, user } from "./nodes.js";
import { securedCluster } from "./secured.js";

const shared = securedCluster();
/** @param {string} topic */
const described = (topic) => JSON.parse(shared().run(`topic describe ${topic} --json`));

test("a change that deletes records or adds partitions needs the topic's name", async ({ page }) => {
  const cluster = shared();
  const { press, type, sees, fails } = user(page);
  cluster.run("topic create kept --partitions 3 --set retention_age=30d");
  cluster.run("produce kept --key-separator =", "key=value\n".repeat(20_000));
  await cluster.open(page, "topic?topic=kept");
  await sees(/Retention by age\s+30d\s+Retention by size\s+50GiB \(the node's default\)/);
  const name = page.getByLabel('Type "kept" to continue');
  await press("Change");
  await type("Settings", "retention_age=30d\ncleanup=compact");
  await press("Save");
  await fails("Nothing is changed yet, because this deletes records of kept");

  await type("Settings", "retention_age=7s");
  await expect(name).toBeHidden();
  await type("Partitions", "4");
  await sees("from 3 to 4 partitions, which cannot be undone");
  await name.fill("kep");
  await press("Save");
  await fails("nothing was changed");
  await name.fill("kept");
  await press("Save");
  await fails(/deletes records of kept.*Up to 20,000 records/);
  await expect(name).toHaveValue("");
  await look(page, "topic-change-preview");
  expect(described("kept").settings.values).toEqual({ retention_age: "30d" });
  expect(described("kept").partitions).toHaveLength(3);
  await name.fill("kept");
  await press("Save");
  await sees(/Topic with 4 partitions.*Retention by age\s+7s/s);

  await press("Change");
  await type("Replicas", "1");
  await sees("delete the surplus copies");
  await expect(name).toBeVisible();
});

test("a plugin that the node does not have is rejected", async ({ page }) => {
  const { press, type, fails } = user(page);
  shared().run("topic create plain");
  await shared().open(page, "topic?topic=plain");
  await press("Change");
  await type("Settings", "plugins=nope");
  await press("Save");
  await fails("nope");
  expect(described("plain").settings.values).toEqual({});
});

test("a new topic takes settings, and Escape keeps what was typed", async ({ page }) => {
  const { press, type, sees } = user(page);
  await shared().open(page, "topics");
  await press("New topic");
  await page.keyboard.press("Escape");
  await expect(page.getByRole("dialog")).toBeHidden();
  await press("New topic");
  await type("Name", "fresh");
  await type("Settings", "cleanup=compact");
  for (const _ of [1, 2, 3]) await page.keyboard.press("Escape");
  await sees("To discard what you have typed");
  await look(page, "topic-create");
  await press("Create");
  await sees("Created the topic fresh");
  expect(described("fresh").settings.values).toEqual({ cleanup: "compact" });
});

test("a dialog that is closed while it saves still reports the failure", async ({ page }) => {
  const { press, type } = user(page);
  await shared().open(page, "topics");
  /** @type {Promise<import("@playwright/test").Route>} */
  const held = new Promise((resolve) => page.route("**/CreateTopic", resolve));
  await press("New topic");
  await type("Name", "log");
  await type("Partitions", "2");
  await press("Create");
  const request = await held;
  await press("Close");
  await request.continue();
  await expect(page.getByRole("alert")).toContainText(/New topic: .*exists/);
  await look(page, "failure-toast");
  await press("Dismiss");
  await expect(page.getByRole("alert")).toBeHidden();
});

test("a queue has totals, and every dead letter can be reached", async ({ page }) => {
  const cluster = shared();
  const { press, sees } = user(page);
  cluster.run("queue namespace create mail");
  cluster.run("queue enqueue mail/bills --attempts 1", Array.from({ length: 250 }, (_, at) => `bill-${at}`).join("\n"));
  cluster.run("queue dequeue mail/bills --limit 250 --lease 1s");
  cluster.run("queue enqueue mail/later soon --delay 1h");
  await cluster.open(page, "queues?namespace=mail&queue=bills.dead");
  const payloads = new Set();
  for (const range of ["1 to 100", "101 to 200", "201 to 250"]) {
    if (payloads.size) await press("Next");
    await sees(`${range} of 250`);
    const cells = page.locator("[data-title=Payload]");
    await expect(cells).toHaveCount(Math.min(100, 250 - payloads.size));
    for (const text of await cells.allTextContents()) payloads.add(text);
  }
  expect(payloads.size).toBe(250);
  await press("Redrive all");
  await sees("This moves 250 messages back to mail/bills");
  await press("Redrive");
  await sees("A queue exists only while it has messages");
  await page.goto(`${cluster.urls[0]}#/queues?namespace=mail&queue=later`);
  await sees(/Delayed\s+1.*The next one is due in/s);
  await look(page, "queue-delayed");
});

test("a reset has no default target, and Enter alone does not apply it", async ({ page }) => {
  const cluster = shared();
  const { press, type, sees } = user(page);
  cluster.run("topic create read");
  cluster.run("produce read a b c");
  cluster.run("consume read --group readers --count 3");
  await cluster.open(page, "group?group=readers");
  await press("Reset offsets");
  await expect(page.getByLabel("Move to")).toHaveValue("");
  await page.getByLabel("Move to").selectOption("The start");
  await page.getByLabel("Partition", { exact: true }).press("Enter");
  await sees("read 3 records again");
  await page.keyboard.press("Enter");
  await expect(page.getByLabel('Type "readers" to continue')).toBeFocused();
  await type('Type "readers" to continue', "readers");
  await press("Reset");
  await sees("Set 1 offset");
});

test("internal topics offer no changes", async ({ page }) => {
  const cluster = shared();
  cluster.run("queue namespace create jobs");
  await cluster.open(page, "topics");
  for (const topic of ["jobs", "_audit"]) {
    await page.goto(`${cluster.urls[0]}#/topic?topic=${topic}`);
    await expect(page.locator(".heading")).toContainText(RegExp(`^${topic}.*only the nodes write`));
    await expect(page.locator(".heading button")).toHaveCount(0);
  }
});

test("the quota dialog reads rates as the command line does", async ({ page }) => {
  const cluster = shared();
  const { press, type, sees, fails } = user(page);
  const stored = () => JSON.parse(cluster.run("quota list --json")).quotas.map(Object.values);
  cluster.run("quota set carol --read-bytes 1MiB");
  await cluster.open(page, "users");
  await press("New quota");
  await type("User", "default");
  await type("Write per second", "10KB");
  await press("Save");
  await fails("to change the default quota");
  await type("User", "User:carol");
  await press("Save");
  await fails('write the name as "carol"');
  await type("User", "carol");
  await type("Write per second", " ");
  await press("Save");
  await fails("nothing was changed");
  await type("Write per second", "10KB");
  await type("Read per second", "none");
  await press("Save");
  await sees("Set the quota of carol");
  expect(stored()).toEqual([["carol", false, 10_000, null, "", null]]);
});

test("Settings has the current log level, and finds variables and flags", async ({ page }) => {
  const cluster = shared();
  const filter = page.getByLabel("Filter settings");
  await cluster.open(page, "settings");
  for (const [text, key] of [
    ["DURAMEN_LOG_RETENTION_AGE", "log.retention_age"],
    ["--token-keys-file", "access.token_keys_file"],
    ["logger.spec", "logger.spec"],
  ]) {
    await filter.fill(text);
    await expect(page.locator("tbody strong")).toContainText([key]);
  }
  cluster.run("log set warning");
  await expect(page.getByRole("row", { name: /^logger.spec/ })).toContainText(/warning.*duramen log set/);
  cluster.run("log set info");
});

test("Requests names the partitions that it can capture, and can be cancelled", async ({ page }) => {
  const cluster = shared();
  const { press, sees } = user(page);
  cluster.run("topic create a-traced --partitions 3");
  await cluster.open(page, "requests");
  await press("Capture a request");
  await sees(/Only a partition's leader sees its appends.*this node leads \S+\/\d/);
  await look(page, "requests-waiting");
  await press("Cancel");
  await sees("Capture the next append");
  await expect.poll(() => JSON.parse(cluster.run("ps --json")).taps).toBe(0);
});

test("one restart counts once, and a quarantined replica is not a follower", async ({ page }) => {
  const cluster = shared();
  const { follow, sees } = user(page);
  const topic = "long".repeat(40);
  cluster.run(`topic create ${topic}`);
  cluster.untilHealthy();
  cluster.run(`actor restart ${topic}/0/log`);
  await cluster.open(page, `actors?filter=${topic}`);
  await expect(page.locator("[data-title=Restarts]").first()).toHaveText("1");
  await page.getByLabel("Filter actors").fill("");
  await expect(page.locator("[data-title=Restarts]").first()).toHaveText("1");
  await expect(page.locator("[data-title=Restarts]", { hasText: /[2-9]/ })).toHaveCount(0);
  await follow("Overview");
  await sees(/Crashes here\s+0/);

  cluster.run(`actor quarantine ${topic}/0 --reason maintenance`);
  for (const [address, cell] of [
    ["cluster", "On n1"],
    ["actors", "State"],
    ["topics", "State"],
  ]) {
    await page.goto(`${cluster.urls[0]}#/${address}?filter=${topic}`);
    await expect(page.locator(`[data-title="${cell}"]`).first()).toContainText("quarantined");
    await expect(page.locator("main")).not.toContainText("`");
    await look(page, `quarantined-${address}`);
    for (const width of [1360, 360]) {
      await page.setViewportSize({ width, height: 800 });
      const overflow = await page.locator(".scroll").evaluate((table) => table.scrollWidth - table.clientWidth);
      expect(overflow, `${address} at ${width}`).toBe(0);
    }
  }
  cluster.run(`actor release ${topic}/0`);
});

test("a redraw does not fetch the logo again", async ({ page }) => {
  const poll = () => page.waitForResponse("**/ClusterStatus");
  await shared().open(page, "cluster");
  await user(page).sees("node n1");
  /** @type {string[]} */
  const fetched = [];
  page.on("request", (request) => fetched.push(request.url()));
  await poll().then(poll);
  expect(fetched.filter((url) => url.endsWith("logo.svg"))).toEqual([]);
});

test("a long current value fits a phone", async ({ page }) => {
  const cluster = shared();
  cluster.run("topic create profiles");
  cluster.run("produce profiles -k ada", "long ".repeat(60));
  await page.setViewportSize({ width: 360, height: 800 });
  await cluster.open(page, "records?topic=profiles&key=ada");
  const card = page.getByLabel("Current value");
  await expect(card).toContainText("long long");
  expect(await card.evaluate((card) => card.scrollWidth - card.clientWidth)).toBe(0);
});
