// Changes made in the console: each action is denied without its permission, and works with it.

import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { look } from "./look.js";
import { test, user } from "./nodes.js";

/** A node with access control on and `orders` filled, and what its tests have in common. */
async function guarded(
  /** @type {import("@playwright/test").Page} */ page,
  /** @type {import("./nodes.js").Nodes} */ nodes,
) {
  await nodes.start(nodes.tokenKeys());
  await nodes.fill();
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  /** @param {string} address */
  const open = (address) => page.goto(`${nodes.urls[0]}#/${address}`);
  await open("topics");
  await user(page).signIn(nodes.token("alice"));
  return open;
}

test("a group that hangs is not green, and cannot be reset", async ({ page, nodes }) => {
  const { press, type, follow, sees, fails } = user(page);
  await nodes.start();
  await nodes.fill();
  // More than a pipe holds, so that the consumer blocks on its output.
  await nodes.append("orders", 0, [{ value: "x".repeat(2 << 20) }]);
  nodes.background("consume orders --group hung --follow --format json");
  await page.goto(`${nodes.urls[0]}#/groups`);
  const row = page.getByRole("row", { name: "hung" });
  await expect(row.locator(".badge.bad")).toHaveText("stuck", { timeout: 120_000 });
  await expect(row.locator(".badge.good")).toHaveCount(0);
  await expect(row.locator("[data-title='Oldest unread']")).toHaveText(/\d/);
  const { unread } = JSON.parse(nodes.run("group describe hung --json"));
  await expect(row.locator("[data-title=Lag]")).toHaveText(unread.toLocaleString("en"));
  await look(page, "groups-stuck");
  await follow("hung");
  const { members } = JSON.parse(nodes.run("group describe hung --json"));
  await expect(page.locator(".finding").first()).toContainText(members[0].id);
  await look(page, "group-stuck");

  await press("Reset offsets");
  await sees("Only a group without members can be reset");
  await page.getByLabel("Topic", { exact: true }).selectOption("orders");
  await page.getByLabel("Move to").selectOption("The start");
  await press("Preview");
  await type('Type "hung" to continue', "hung");
  await press("Reset");
  await fails("has members");
});

test("change and delete a topic", async ({ page, nodes }) => {
  const { press, type, sees, fails } = user(page);
  const open = await guarded(page, nodes);
  const described = () => JSON.parse(nodes.run("topic describe orders --json"));
  nodes.run("topic alter orders --set retention_age=36000d --set retention_bytes=1GiB");
  nodes.run("acl add alice orders describe");
  await open("topic?topic=orders");
  await press("Change");
  await type("Partitions", "4");
  await type('Type "orders" to continue', "orders");
  await type("Settings", "retention_bytes=1GiB\nretention");
  await press("Save");
  await fails("write KEY=VALUE");
  await type("Settings", "retention_bytes=1GiB\nsegment_age_max=1h");
  await press("Save");
  await fails(/alice.*alter/);
  await look(page, "topic-change");
  nodes.run("acl add alice orders alter");
  nodes.run("topic alter orders --set retention_bytes=2GiB");
  await press("Save");
  await sees("Topic with 4 partitions");
  expect(described().settings.values).toEqual({ retention_bytes: "2GiB", segment_age_max: "1h" });

  await press("Delete");
  await type('Type "orders" to continue', "orders");
  await press("Delete");
  await fails(/alice.*delete/);
  nodes.run("acl add alice orders delete");
  await type('Type "orders" to continue', "order");
  await press("Delete");
  await fails("nothing was deleted");
  await look(page, "topic-delete");
  expect(described().name).toBe("orders");
  await type('Type "orders" to continue', "orders");
  await press("Delete");
  await sees("0 topics");
  expect(described).toThrow("there is no topic");
});

test("redrive and delete a dead letter", async ({ page, nodes }) => {
  const { press, type, sees, fails } = user(page);
  const open = await guarded(page, nodes);
  const error = "SMTPError: 550 <b>no such mailbox</b>";
  const [first, second] = nodes.deadLetters("mail", "bills", ["ada@example.net", "bob@example.net"], error);
  nodes.run("acl add alice * consume");
  await open("queues?namespace=mail&queue=bills.dead");
  await expect(page.locator("tbody tr")).toHaveText([/550 <b>no such mailbox/, /550 <b>no such mailbox/]);
  await look(page, "dead-letters");
  /** @type {(id: string, name: string) => Promise<void>} */
  const choose = (id, name) => page.getByRole("row", { name: id }).getByRole("button", { name }).click();
  /** Confirms the open dialog without the permission, and then with it. @param {string} verb */
  const deniedThenDone = async (verb) => {
    await expect(page.getByRole("dialog")).toContainText(error);
    nodes.run("acl remove alice * consume");
    await press(verb);
    await fails(/alice.*consume/);
    nodes.run("acl add alice * consume");
    await press(verb);
    await expect(page.getByRole("dialog")).toBeHidden();
  };

  await choose(first, "Redrive");
  await look(page, "dead-letter-send-back");
  await deniedThenDone("Redrive");
  await choose(second, "Delete");
  await type('Type "bills.dead" to continue', "bills.dead");
  await look(page, "dead-letter-delete");
  await deniedThenDone("Delete");
  await sees("No message is ready");
  await open("queues?namespace=mail&queue=bills");
  await expect(page.locator("tbody tr")).toHaveText([/ada@example.net/]);
});

test("edit the policy", async ({ page, nodes }) => {
  const { press, type, sees, fails, signIn } = user(page);
  await nodes.start(nodes.tokenKeys());
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  const policy = () => JSON.parse(nodes.run("acl list --json"));
  /** @type {(subject: string, object: string, actions: string[]) => Promise<void>} */
  const add = async (subject, object, actions) => {
    await press("New ACL");
    await type("Subject", subject);
    await type("Object", object);
    for (const action of actions) await page.getByLabel(action, { exact: true }).check();
    await press("Add");
  };
  await page.goto(`${nodes.urls[0]}#/access`);
  await add("root", "*", ["all except peer"]);
  await sees("Added 1 ACL");
  await add("role:staff, *", "orders-*", ["produce", "consume"]);
  await fails("leave out commas");
  await look(page, "access-rule");
  await type("Subject", "role:staff");
  await press("Add");
  await sees("Added 2 ACLs");
  await press("Assign a role");
  await type("Client", "alice");
  await type("Role", "staff");
  await press("Assign");
  await sees("Assigned role:staff");

  await press("Turn on");
  await press("Turn on");
  await fails("lock you out");
  await look(page, "access-on");
  await type("Token", nodes.env.DURAMEN_TOKEN);
  await press("Turn on");
  await sees("Turn off");
  await look(page, "access");
  await page.getByRole("row", { name: "produce" }).getByRole("button").click();
  await press("Remove");
  await sees("Removed p, role:staff");
  const lines = ["p, role:staff, orders-*, consume, allow", "p, root, *, *, allow", "g, alice, role:staff", ""];
  expect(policy()).toMatchObject({ on: true, policy: lines.join("\n") });

  await press("Sign out");
  await signIn(nodes.token("alice"));
  await sees("Not permitted");
  nodes.run("acl add alice * admin");
  await press("Turn off");
  nodes.run("acl remove alice * admin");
  await press("Turn off");
  await fails(/alice.*admin/);
  expect(policy().on).toBe(true);
  nodes.run("acl add alice * admin");
  await press("Turn off");
  await sees("switched off");
  expect(policy().on).toBe(false);
});

test("read every partition and reset a group from either node", async ({ page, nodes }) => {
  const { press, type, sees, fails, signIn } = user(page);
  const keys = nodes.tokenKeys();
  while (nodes.urls.length < 2) await nodes.start(keys);
  await nodes.fill("--replication-factor 1");
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  nodes.run("acl add alice group:billing Read");
  /** @type {{replicas: {node: number}[]}[]} */
  const placed = JSON.parse(nodes.run("topic describe orders --json")).partitions;
  expect(new Set(placed.map(({ replicas }) => replicas[0].node)).size).toBe(2);
  const positions = () =>
    JSON.parse(nodes.run("group describe billing --json")).partitions.map(
      (/** @type {{position: number}} */ at) => at.position,
    );
  /** @type {(target: string, label?: string, text?: string) => Promise<void>} */
  const preview = async (target, label, text = "") => {
    await page.getByLabel("Move to").selectOption(target);
    if (label) await type(label, text);
    await press("Preview");
  };
  const after = page.getByLabel("Preview").locator("[data-title=After]");

  for (const url of nodes.urls) {
    await page.goto(`${url}#/records?topic=orders&key=customer-7&live=1`);
    await signIn(nodes.token("alice"));
    await sees("10 shown of 3,000 offsets read");

    nodes.run("group reset billing --topic orders --to 500");
    await page.goto(`${url}#/group?group=billing`);
    await press("Reset offsets");
    await preview("A relative offset", "Records", "-600");
    await expect(after).toHaveText(["0", "0", "0"]);
    await preview("An offset", "Offset", "5000");
    await expect(after).toHaveText(["1,000", "1,000", "1,000"]);
    await preview("A time", "Time", "2025-01-01T00:10:01");
    await expect(after).toHaveText(["201", "200", "200"]);
    await sees("read 899 records again and skip 0");
    if (url === nodes.urls[0]) await look(page, "group-reset");
    await type('Type "billing" to continue', "billing");
    nodes.run("acl remove alice orders consume");
    await press("Reset");
    await fails(/alice.*consume/);
    expect(positions()).toEqual([500, 500, 500]);
    nodes.run("acl add alice orders consume");
    await press("Reset");
    await sees("Set 3 offsets");
    expect(positions()).toEqual([201, 200, 200]);
  }

  nodes.run("group delete billing --yes");
  nodes.run("group reset billing --topic orders:0 --to 500");
  await press("Reset offsets");
  await page.getByLabel("Topic").selectOption("orders");
  await preview("The end");
  await sees("read 0 records again and skip 2,500");

  await page.goto(`${nodes.urls[1]}#/records?topic=orders&live=1`);
  await sees("50 shown");
  for (const partition of [0, 1, 2]) {
    nodes.run(`produce orders --partition ${partition}`, `new in ${partition}`);
    await sees(`new in ${partition}`);
  }
  nodes.run("acl remove alice orders consume");
  await press("Download results");
  await press("Download");
  await fails(/nothing was saved.*alice.*consume/);
});

test("a node's own access settings hold for the reads that it relays", async ({ page, nodes }) => {
  const { sees, signIn } = user(page);
  const keys = nodes.tokenKeys();
  await nodes.start(keys);
  await nodes.fill("--replication-factor 1");
  nodes.run("acl add root * *");
  nodes.run("acl add alice orders describe");
  nodes.nodeEnv.DURAMEN_ACCESS_ENABLED = "true";
  await nodes.start(keys);
  await page.goto(`${nodes.urls[1]}#/topics`);
  const token = nodes.token("alice");
  await signIn(token);
  await sees("1 topic");
  /** The status of a read that the second node is to get from the first. @param {number[]} more */
  const status = async (partition = 0, ...more) => {
    const message = [0x0a, 6, ...new TextEncoder().encode("orders"), 0x10, partition, ...more];
    const response = await fetch(`${nodes.urls[1]}duramen.v1.Log/FetchOnce`, {
      method: "POST",
      headers: { "content-type": "application/grpc-web", "duramen-node": "1", authorization: `Bearer ${token}` },
      body: Uint8Array.of(0, 0, 0, 0, message.length, ...message),
    });
    return response.headers.get("grpc-status") ?? (await response.text()).match(/grpc-status:(\d+)/)?.[1];
  };
  // Some partitions move to the new node.
  const statuses = () => Promise.all([0, 1, 2].map((partition) => status(partition)));
  expect(await statuses()).toEqual(["7", "7", "7"]);
  nodes.run("acl add alice orders consume");
  await expect.poll(statuses).toContain("0");
  const follow = [0x50, 1];
  expect(await status(0, ...follow)).toBe("3");
});

test("a download has all results, as the command line writes them", async ({ page, nodes }) => {
  const { press, type, sees } = user(page);
  await nodes.start();
  /** @param {string} format */
  const saved = async (format) => {
    await press("Download results");
    await page.getByLabel("Format").selectOption(format);
    const [file] = await Promise.all([page.waitForEvent("download"), press("Download")]);
    expect(file.suggestedFilename()).toBe(`log.${format}`);
    return readFileSync(await file.path(), "utf8").trim();
  };
  const texts = ["=1+1", " @SUM(A1)", "-12.5", "-1+A1", "a;=1", "a\r\n+1", "\0=1", '"=1"', "＝1", "\ufeffé,", ""];
  const headers = [{ key: "=h", value: "1" }, { key: "=h" }, { key: "b", value: { base64: "/wA=" } }];
  const odd = [...texts.map((text) => ({ key: text, value: text })), { value: { base64: "w6n/PeKC" }, headers }, {}];
  await nodes.append("log", 0, [...odd, ...Array.from({ length: 600 }, (_, at) => ({ value: `plain ${at}` }))]);
  await page.goto(`${nodes.urls[0]}#/records?topic=log`);
  await sees("50 shown");
  await press("Download results");
  await look(page, "download");
  await press("Close");

  const csv = await saved("csv");
  expect(csv).toContain(",'=1+1,'=1+1,");
  expect(csv).toBe(nodes.run("consume log --format csv"));
  /** @param {string} lines */
  const parsed = (lines) => lines.split("\n").map((line) => ({ partition: 0, ...JSON.parse(line) }));
  expect(parsed(await saved("jsonl"))).toEqual(parsed(nodes.run("consume log --format json")));
  await type("Contains", "plain 59");
  await press("Search");
  await sees("11 shown");
  expect(parsed(await saved("jsonl")).map(({ value }) => value.slice(6))).toEqual([
    "59",
    ...Array.from({ length: 10 }, (_, at) => `59${at}`),
  ]);
});
