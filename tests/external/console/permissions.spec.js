// What users with few permissions see, and how the console follows a change of their permissions.

import { expect } from "@playwright/test";
import { openTransaction } from "./kafka.js";
import { look } from "./look.js";
import { test, user } from "./nodes.js";
import { securedCluster } from "./secured.js";

test.describe("on three nodes", () => {
  const shared = securedCluster();

  test("a team sees only its pages, and is told what they leave out", async ({ page }) => {
    const cluster = shared();
    const { follow, sees } = user(page);
    cluster.run("topic create shop");
    await cluster.open(page, "topics", "team", "shop consume");
    const pages = ["Overview", "Topics", "Schemas", "Groups", "Transactions", "Queues"];
    await expect(page.getByLabel("Pages").getByRole("link")).toHaveText(pages);
    await sees(/Your permissions hide 10 pages.*1 topic that you may use.*shop\s+needs describe/s);
    await look(page, "team-topics");
    await follow("shop");
    await follow("Partitions");
    await sees(/Details of the topic are missing.*not permitted/);
    await look(page, "team-topic");
    await follow("Overview");
    await sees(/Your topics\s*1\s*Their partitions\s*1/);
  });

  test("a denied page opens by itself once it is permitted, and tries ever less often", async ({ page }) => {
    const cluster = shared();
    const { sees } = user(page);
    await page.clock.install();
    await cluster.open(page, "access", "newcomer");
    await sees("Not permitted");
    await look(page, "not-permitted");
    /** The page's time at each try. @type {number[]} */
    const tries = [];
    await page.route("**/GetAccess", async (route) => {
      tries.push(await page.evaluate(() => Date.now()));
      await route.continue();
    });
    const advance = async () => {
      await page.clock.runFor(5000);
      return tries.length;
    };
    await expect.poll(advance, { intervals: [0] }).toBeGreaterThanOrEqual(6);
    expect(tries[5] - tries[4]).toBeGreaterThan(30_000);
    await page.unrouteAll({ behavior: "wait" });

    cluster.run("acl add newcomer * admin");
    await expect.poll(() => advance().then(() => page.title()), { intervals: [0] }).toBe("Access · duramen");
    await expect(page.getByLabel("Pages").getByRole("link", { name: "Users" })).toBeVisible();
  });

  test("Users opens with only admin", async ({ page }) => {
    const cluster = shared();
    const { sees } = user(page);
    cluster.run("user add bob", "a password");
    await cluster.open(page, "users", "keeper", "* admin");
    await expect(page.getByRole("row", { name: "bob" })).toContainText("SCRAM-SHA-512");
    await sees("listed only with describe on *");
    await expect(page.locator("main")).not.toContainText("no limit");
    await look(page, "users-without-describe");
  });

  test("Cluster does not name a denied topic", async ({ page }) => {
    const cluster = shared();
    cluster.run("topic create secret");
    await cluster.open(page, "cluster", "watcher", "* describe", "secret describe --deny");
    await user(page).sees(/log\/0.*topics that you may not describe are hidden/s);
    await expect(page.locator("main")).not.toContainText("secret");
    await expect(page.getByRole("link", { name: "hidden" })).toHaveCount(0);
    await look(page, "cluster-hidden");
  });

  test("removing a group's last ACL does not open the group", async ({ page }) => {
    const cluster = shared();
    const { press, sees } = user(page);
    for (const acl of ["owner group:payroll Read", "owner log consume", "other log consume"])
      cluster.run(`acl add ${acl}`);
    /** @param {string} name */
    const mayJoin = (name) => JSON.parse(cluster.run(`acl explain ${name} consume group:payroll --json`)).passes;
    expect(["owner", "other"].map(mayJoin)).toEqual([true, false]);
    await cluster.open(page, "access?filter=payroll");
    await press("Remove");
    await press("Remove");
    await sees("Removed p, owner");
    expect(["owner", "other"].map(mayJoin)).toEqual([false, false]);
  });

  test("a failed sign-in keeps the name", async ({ page }) => {
    const { press, type, sees } = user(page);
    await page.goto(shared().urls[0]);
    await type("Name", "forgetful");
    await type("Password", "wrong");
    await press("Sign in");
    await sees("the name or the password is wrong");
    await expect(page.getByLabel("Name")).toHaveValue("forgetful");
  });
});

test("access control stays off after a wrong password, and without a gossip key", async ({ page, nodes }) => {
  const { press, type, fails } = user(page);
  nodes.nodeEnv = {};
  await nodes.start();
  nodes.run("user add ada", "a password");
  nodes.run("acl add ada * *");
  await page.goto(`${nodes.urls[0]}#/access`);
  await press("Turn on");
  await type("Name", "ada");
  await type("Password", "wrong");
  await press("Turn on");
  await fails("Check the name and the password");
  await nodes.start();
  await type("Password", "a password");
  await press("Turn on");
  await fails(/access control stays off.*gossip/);
  expect(JSON.parse(nodes.run("acl list --json")).on).toBe(false);
});

test("a team sees its own transactions", async ({ page, nodes }) => {
  await nodes.start(nodes.tokenKeys());
  for (const id of ["shop.pay", "bank.pay"]) await openTransaction(nodes.brokers[0], id, "log");
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  nodes.run("acl add alice transaction:shop.* Write");
  await page.goto(`${nodes.urls[0]}#/transactions`);
  await user(page).signIn(nodes.token("alice"));
  await expect(page.locator("tbody tr")).toHaveText([/shop\.pay/]);
  await user(page).sees("Only the transactional ids that you may describe");
});
