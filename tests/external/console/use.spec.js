// What people do with the console.

import { join } from "node:path";
import { expect } from "@playwright/test";
import { GOSSIP_KEY, test, user } from "./nodes.js";

for (const size of [1, 3]) {
  for (const access of ["off", "on"]) {
    test(`browse, search, produce, tail and explain: ${size} nodes, access control ${access}`, async ({
      page,
      nodes,
    }) => {
      const { press, type, follow, sees, signIn, produce } = user(page);
      const keys = nodes.tokenKeys();
      while (nodes.urls.length < size) await nodes.start(keys);
      await nodes.fill();
      nodes.env.DURAMEN_TOKEN = nodes.token("root");
      if (access === "on") nodes.protect();
      for (const url of nodes.urls.toReversed()) {
        await page.goto(`${url}#/topics`);
        if (access === "on") await signIn(nodes.env.DURAMEN_TOKEN);
        await sees(/orders\s+serving\s+3\s+3,000[^/]*KiB\s+2,000/);
      }
      await follow("orders");
      const rows = page.locator("tbody tr");
      await expect(rows.nth(49)).toContainText('"order":2950,');
      await type("Contains", '"ORDER":7,');
      await press("Search");
      await sees("1 shown of 3,000 records read");
      await type("Contains", "");
      await type("Key is", "customer-7");
      await press("Search");
      await sees(/Current value.*Version/s);
      await sees("10 shown of 3,000 offsets read");
      await type("Key is", "");
      await page.getByLabel("Start at").selectOption("A time");
      await type("Time (UTC)", "2025-01-01T00:10:01");
      await press("Search");
      await expect(rows.first()).toContainText('"order":601,');

      await press("Live tail");
      await expect(rows.first()).toContainText('"order":2999,');
      nodes.run("produce orders", "from the shell");
      await expect(rows.first()).toContainText("from the shell");
      await produce("from the browser");
      await expect(rows.first()).toContainText("from the browser");

      nodes.run("actor quarantine orders/1 --reason maintenance");
      await follow("Overview");
      await sees("Needs attention");
      await follow("orders/1");
      await expect(page.getByLabel("Explanation")).toContainText("maintenance");
      await press("Release");
      await press("Release");
      await expect(page.getByLabel("Explanation")).toContainText("Restart");
    });
  }
}

test("a token permits in the console what it permits elsewhere", async ({ page, nodes }) => {
  const { press, follow, sees, signIn, produce } = user(page);
  await nodes.start(nodes.tokenKeys());
  await nodes.fill();
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  await page.goto(`${nodes.urls[0]}#/topics`);
  await signIn("nonsense");
  await expect(page.getByRole("alert")).toContainText("token");
  const token = nodes.token("alice");
  await signIn(token);
  await sees("1 topic");
  await follow("orders");
  await sees('"order":2999,');
  await produce("forbidden");
  await expect(page.getByRole("alert")).toContainText(/alice.*produce/);
  await press("Close");
  for (const name of ["Actors", "Settings", "Crashes", "Alerts", "Clients", "Services", "Cluster", "Access"]) {
    await page.goto(`${nodes.urls[0]}#/${name.toLowerCase()}`);
    await expect(page.locator("[aria-current]").first()).toHaveText(name);
    await sees("Not permitted");
  }
  await press("Sign out");
  await sees("Access control is on");

  /** The status of a call with an empty request. @type {(method: string, more: object) => Promise<string | null>} */
  const status = async (method, more) => {
    const headers = { "content-type": "application/grpc-web", ...more };
    const response = await fetch(`${nodes.urls[0]}duramen.v1.${method}`, {
      method: "POST",
      headers,
      body: new Uint8Array(5),
    });
    return response.headers.get("grpc-status");
  };
  const root = { authorization: `Bearer ${nodes.env.DURAMEN_TOKEN}` };
  expect(await status("Groups/ListGroups", { "duramen-on-behalf-of-bin": btoa("root") })).toBe("16");
  expect(await status("Groups/ListGroups", { ...root, "duramen-node": "9" })).toBe("5");
  expect(await status("Observe/Tree", { ...root, "duramen-node": "9" })).toBe("3");
  expect(await status("Admin/RemoveNode", root)).toBe("12");
});

test("a certificate signs in, and its permissions hold at other nodes", async ({ browser, nodes }) => {
  nodes.run("tls init --node-name n1");
  nodes.run("tls node n2");
  nodes.run("tls client alice");
  nodes.env.DURAMEN_TLS_DIR = "duramen-tls";
  await nodes.start("--tls-dir", "duramen-tls");
  await nodes.start("--tls-dir", "duramen-tls/nodes/n2");
  nodes.run("topic create orders");
  for (const topic of ["orders", "log"]) {
    nodes.run(`produce ${topic}`, "1\n2\n3\n");
    nodes.run(`consume ${topic} --group billing --count 1`);
  }
  nodes.protect();
  nodes.run("acl add alice group:billing Describe");
  const [certPath, keyPath] = ["client.pem", "client-key.pem"].map((file) =>
    join(nodes.directory, "duramen-tls/clients/alice", file),
  );
  const clientCertificates = nodes.urls.map((origin) => ({ origin, certPath, keyPath }));
  const page = await browser.newPage({ clientCertificates, ignoreHTTPSErrors: true });
  for (const url of nodes.urls) {
    await page.goto(`${url}#/group?group=billing`);
    await expect(page.getByLabel("Committed offsets").getByRole("link")).toHaveText(["orders/0"]);
  }
  nodes.run("acl add alice * observe,describe");
  // The page does not repeat a denied request, so the second node must have the ACL before the first one.
  const second = JSON.parse(nodes.run("cluster status --json")).nodes[1].rpc_addr;
  await expect.poll(() => nodes.run(`acl explain alice observe --table --addr ${second}`)).toContain("now: it passes");
  await page.goto(`${nodes.urls[0]}#/cluster`);
  await expect(page.locator("dd", { hasText: /iB of .*iB/ })).toHaveCount(2, { timeout: 60_000 });
  await page.goto(`${nodes.urls[0]}#/alerts`);
  await expect(page.getByRole("heading", { name: "Open" })).toBeVisible();
  await expect(page.locator("main")).not.toContainText("could not be read");
  await page.close();
});

test("records stay what they are, and keys choose the partition as in the shell", async ({ page, nodes }) => {
  const { press, type, follow, sees, produce } = user(page);
  await nodes.start();
  await page.goto(`${nodes.urls[0]}#/topics`);
  await press("New topic");
  await type("Name", "odd name");
  await press("Create");
  await expect(page.getByRole("alert")).toContainText("not valid");
  await type("Name", "odd");
  await type("Partitions", "7");
  await press("Create");
  await sees(/odd\s+serving/);
  await follow("odd");
  await sees("No records yet");
  nodes.run("produce odd --partition key -k zürich-1", "first");
  await produce('{"id":12345678901234567891,"html":"<b>é</b>"}', "zürich-1");
  await sees("at offset 1");
  await press("1");
  await expect(page.locator("pre")).toHaveText('{ "id": 12345678901234567891, "html": "<b>é</b>" }');
  await press("Hex");
  await sees("7b 22 69 64");
  await page.keyboard.press("Escape");
  await expect(page.getByRole("button", { name: "1", exact: true })).toBeFocused();

  await nodes.append("log", 0, [{ value: "x".repeat(5 << 20) }, { value: { base64: "/wA=" } }, {}]);
  await page.goto(`${nodes.urls[0]}#/records?topic=log`);
  await expect(page.locator("td:last-child")).toHaveText(["null", "hex ff 00", /^x+…$/]);
  await follow("Settings");
  await sees(/gossip.key.*\(not shown\).*DURAMEN_GOSSIP_KEY/s);
  expect(await page.content()).not.toContain(GOSSIP_KEY);
  nodes.processes[0].kill();
  await sees("This page is out of date");
});

test("a compacted topic is read over its holes, and shows what was reclaimed", async ({ page, nodes }) => {
  const { follow, sees } = user(page);
  await nodes.start();
  nodes.run("topic create users --set cleanup=compact");
  const updates = Array.from({ length: 20_000 }, (_, number) => `ada=${number}`);
  nodes.run("produce users --key-separator =", ["bob=old", "eve=first", ...updates].join("\n"));
  nodes.run("produce users --tombstones bob");
  nodes.run("topic compact users");
  await page.goto(`${nodes.urls[0]}#/records?topic=users`);
  await sees("3 shown of 3 records read");
  await expect(page.locator("tbody tr")).toContainText([/bob\s*null/, /ada\s*19999/, /eve\s*first/]);
  await follow("Partitions");
  await expect(page.getByRole("group", { name: "Compaction" })).toContainText(/clean.*20,000/s);
});

test("a password and the CA are enough where certificates are optional", async ({ browser, nodes }) => {
  nodes.run("tls init --node-name n1");
  nodes.env.DURAMEN_TLS_DIR = "duramen-tls";
  Object.assign(nodes.nodeEnv, {
    DURAMEN_TLS_CLIENT_CERTIFICATES: "optional",
    DURAMEN_ACCESS_ENABLED: "true",
    DURAMEN_ACCESS_ADMINS: "root",
  });
  await nodes.start("--tls-dir", "duramen-tls");
  nodes.run("user add alice", "grün: 1");
  nodes.run("acl add alice log describe");
  // Playwright cannot add a CA to a browser.
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  const { press, type, sees } = user(page);
  /** @param {string} password */
  const signIn = async (password) => {
    await type("Name", "alice");
    await type("Password", password);
    await Promise.all([page.waitForEvent("load"), press("Sign in")]);
  };
  await page.goto(`${nodes.urls[0]}#/topics`);
  await signIn("wrong");
  await sees("the name or the password is wrong");
  await signIn("grün: 1");
  await sees("1 topic");
  nodes.run("user delete alice");
  await sees("the name or the password is wrong");
  await page.close();
});

test("records are decoded and searched, and two versions of their schema are compared", async ({ page, nodes }) => {
  const { press, type, follow, sees } = user(page);
  await nodes.start();
  nodes.run("topic create typed");
  nodes.schemas("typed");
  nodes.run("produce typed --encode", '{"order":1,"note":"<i>gift</i>"}\n{"order":2}\n');
  await nodes.append("typed", 0, [{ value: "\0\0\0\0\tunknown" }]);
  await page.goto(`${nodes.urls[0]}#/records?topic=typed`);
  await sees('{"order":2,"note":null}');
  await press("2");
  await sees("Schema 9 not found");
  await page.keyboard.press("Escape");
  await press("Show bytes");
  await sees("hex 00 00 00 00 02 04 00");
  await press("Show bytes");
  await type("Contains", '"order":1');
  await press("Search");
  await sees("1 shown of 3 records read");
  await press("0");
  await sees('"note": "<i>gift</i>"');
  await follow("id 2");
  await follow("typed-value, version 2");
  await page.getByLabel("Changes since version").selectOption("1");
  await expect(page.locator("ins", { hasText: '"doc": "<b>any</b> text"' })).toHaveCount(1);
  await expect(page.locator("del")).toHaveCount(0);
});
