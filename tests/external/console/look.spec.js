// Checks the layout and accessibility of each page. Dialogs are checked by the tests of their actions.

import { expect } from "@playwright/test";
import { openTransaction } from "./kafka.js";
import { look } from "./look.js";
import { test, user } from "./nodes.js";

/** Each page, with a text that shows that its data has arrived. */
const PAGES = {
  overview: "Resident memory",
  topics: "3,000",
  "topic?topic=orders": "billing",
  schemas: "orders-value",
  "schema?subject=orders-value&from=1": "+",
  groups: "billing",
  "group?group=billing": "no members",
  transactions: "No transaction is unfinished",
  queues: "welcome",
  "queues?namespace=mail&queue=welcome": "ada@example.net",
  services: "web.service.duramen.",
  cluster: "leader",
  users: "1\u00a0MiB/s",
  actors: "housekeeping",
  alerts: "slow disk",
  "runbook?name=a-replica-is-damaged": "duramen partition repair orders",
  "runbook?name=the-store-is-away": "Fix the network, the credentials or the mount",
  crashes: "maintenance",
  crash: "Last messages",
  settings: "--data-dir",
  "records?topic=orders": "50 shown",
};
/** A fake alert. Raising a real one would need an injected fault and a minute of waiting. */
const ALERT = {
  kind: "slow_disk",
  severity: "warning",
  subject: "orders/0",
  sentence: "a flush takes 210 ms, and usually 2 ms",
  advice: "iostat -x 1",
  reaction: "",
  since_ms: Date.UTC(2025, 0),
};

test("every page is accessible", async ({ page, nodes }) => {
  const { press, sees } = user(page);
  await nodes.start(nodes.tokenKeys());
  await nodes.fill();
  nodes.schemas("orders");
  nodes.run("quota set alice --write-bytes 1MiB");
  nodes.run("dns fault add shop.example --delay 200ms --share 0.3");
  nodes.run("actor quarantine log/0 --reason maintenance");
  await page.route("**/observe/alerts", async (route) => {
    const { alerts } = await (await route.fetch()).json();
    await route.fulfill({ json: { alerts: [...alerts, ALERT] } });
  });
  for (const [address, text] of Object.entries(PAGES)) {
    await page.goto(`${nodes.urls[0]}#/${address}`);
    await sees(text);
    await look(page, address.replace(/\W+/g, "-"));
  }
  for (const opener of ["999", "Produce"]) {
    await press(opener);
    await look(page, `dialog-${opener}`);
    await press("Close");
  }

  await page.goto(`${nodes.urls[0]}#/requests`);
  await press("Capture a request");
  await sees("Waiting for a request");
  nodes.run("produce orders", "traced");
  await sees(/Propose.*Append/s);
  await look(page, "requests");
  await expect.poll(() => JSON.parse(nodes.run("ps --json")).taps).toBe(0);

  // With access control, the node rejects the request that the route extends.
  await page.unrouteAll({ behavior: "wait" });
  nodes.env.DURAMEN_TOKEN = nodes.token("root");
  nodes.protect();
  await page.reload();
  await sees("Access control is on");
  await look(page, "sign-in");
  const sizes = await page.evaluate(() => performance.getEntries().map((entry) => entry.toJSON().transferSize ?? 0));
  expect(sizes.reduce((sum, size) => sum + size)).toBeLessThan(300_000);
});

test("long values push no button out of view at 1280 pixels", async ({ page, nodes }) => {
  const { sees } = user(page);
  const long = "long".repeat(30);
  await nodes.start();
  nodes.run("queue namespace create mail");
  nodes.deadLetters("mail", "bills", [long], long);
  nodes.run(`acl add ${long} ${long} consume`);
  nodes.run(`quota set ${long} --write-bytes 1MiB`);
  await openTransaction(nodes.brokers[0], long, "log");
  for (const address of ["queues?namespace=mail&queue=bills.dead", "access", "users", "transactions"]) {
    await page.goto(`${nodes.urls[0]}#/${address}`);
    await expect(page.locator("main")).toHaveAttribute("aria-busy", "false");
    await sees("longlong");
    await look(page, `long-${address.replace(/\W+/g, "-")}`);
  }
});
