// Lists, searches and downloads of records say what they cover, and what they left out.

import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { writeUncommitted } from "./kafka.js";
import { look } from "./look.js";
import { user } from "./nodes.js";
import { test } from "./shared-cluster.js";

/** @typedef {import("@playwright/test").Page} Page */

// One worker runs all tests, so that they share its cluster. Playwright cannot add a CA to a browser.
test.describe.configure({ mode: "default" });
test.use({ ignoreHTTPSErrors: true });

const FETCH = "**/duramen.v1.Log/FetchOnce";
const DESCRIBE = "**/duramen.v1.Log/Describe";

/** @type {<T>(length: number, item: (at: number) => T) => T[]} */
const list = (length, item) => Array.from({ length }, (_, at) => item(at));
/** @param {Page} page */
const values = (page) => page.locator(".records td:last-child");
/** @param {string} lines */
const parsed = (lines) => lines.split("\n").map((line) => JSON.parse(line));

/** Downloads the results, and returns the file's text. @param {Page} page */
async function saved(page, format = "jsonl") {
  await user(page).press("Download results");
  await page.getByLabel("Format").selectOption(format);
  const [file] = await Promise.all([page.waitForEvent("download"), user(page).press("Download")]);
  return readFileSync(await file.path(), "utf8").trim();
}

/**
 * Holds back the page's requests. `reached` resolves once one is held, and `release` lets all through.
 * @type {(page: Page, url: string, skipped?: number) => Promise<{reached: Promise<unknown>, release: () => void}>}
 */
async function hold(page, url, skipped = 0) {
  let [reach, release, seen] = [() => {}, () => {}, 0];
  const reached = new Promise((resolve) => {
    reach = () => resolve(undefined);
  });
  const released = new Promise((resolve) => {
    release = () => resolve(undefined);
  });
  await page.route(url, async (route) => {
    if (++seen > skipped) {
      reach();
      await released;
    }
    await route.continue();
  });
  return { reached, release };
}

test("Download results and Live tail use what was typed", async ({ page, cluster }) => {
  const { press, type, sees } = user(page);
  cluster.create("typed");
  cluster.run("produce typed --key-separator =", "a=1\nb=2\na=3");
  await cluster.open(page, "records?topic=typed");
  await sees("3 shown");
  await type("Key is", "a");
  expect(await saved(page)).toBe(cluster.run("consume typed --where-key a --format json"));
  await sees("Records in typed with the key “a”, newest first");
  await type("Key is", "b");
  await press("Live tail");
  await expect(values(page)).toHaveText(["2"]);
  await expect(page.getByLabel("Key is")).toHaveValue("b");
});

test("a reset that stops at an open transaction counts the records that are read again", async ({ page, cluster }) => {
  const { press, sees } = user(page);
  cluster.create("replayed");
  cluster.run("topic transfer replayed/0 --to n2");
  cluster.run("produce replayed a b");
  cluster.run("group reset replayer --topic replayed --to 2");
  await writeUncommitted(cluster.brokers[1], "unfinished", "replayed", cluster.rootTls);
  cluster.run("produce replayed c d");
  await cluster.open(page, "group?group=replayer", cluster.token("root"));
  // A consumer of uncommitted records gets this far. `group reset` stops at the transaction.
  const commit = { group: "replayer", positions: [{ topic: "replayed", offset: 5 }] };
  await page.evaluate(
    `import("/console/api.js").then((api) => api.call("Groups/CommitPositions", ${JSON.stringify(commit)}))`,
  );
  await press("Reset offsets");
  await page.getByLabel("Move to").selectOption("The end");
  await press("Preview");
  await sees(/cannot move past its start.*read 3 records again and skip 0/s);
});

test("a search says that an open transaction holds records back", async ({ page, cluster }) => {
  const { press, sees, produce } = user(page);
  cluster.create("held");
  cluster.run("produce held -k y before");
  cluster.run("topic transfer held/0 --to n2");
  await writeUncommitted(cluster.brokers[1], "slow", "held", cluster.rootTls);
  await cluster.open(page, "records?topic=held&key=z");
  await sees("An open transaction holds back 1 offset of held/0");
  await produce("behind", "z");
  await sees("An open transaction holds back 2 offsets of held/0");
  await sees("The search is incomplete");
  await expect(page.getByRole("link", { name: "Show transactions" })).toHaveAttribute("href", "#/transactions");
  await look(page, "held");
  expect(await saved(page)).toBe("");
  await expect(page.getByRole("dialog")).toContainText(/Saved 0 records, but.*open transaction/);
  await look(page, "held-download");
  await press("Close");

  cluster.run("acl add alice group:waiting Read");
  cluster.run("group reset waiting --topic held --to start");
  await page.goto(`${cluster.urls[0]}#/group?group=waiting`);
  await press("Reset offsets");
  await page.getByLabel("Move to").selectOption("end");
  await press("Preview");
  await sees("Nothing is changed yet");
  await page.goto(`${cluster.urls[0]}#/records?topic=held&key=z`);

  await press("Live tail");
  await sees(/as they arrive.*An open transaction/s);
  cluster.run("transaction abort slow");
  await expect(values(page)).toHaveText(["behind"]);
  await expect(page.locator("main .notice")).toHaveCount(0);
  // The partition now ends with a transaction marker, which is no record.
  await page.goto(`${cluster.urls[0]}#/records?topic=held`);
  await sees(/2 shown of 2 records read$/m);
  await expect(page.locator("main .notice")).toHaveCount(0);
});

test("Live tail follows partitions that are added", async ({ page, cluster }) => {
  cluster.create("growing");
  cluster.run("produce growing old");
  await cluster.open(page, "records?topic=growing&live=1");
  await expect(values(page)).toHaveText(["old"]);
  // The record is stored before the page learns of its partition.
  const { reached, release } = await hold(page, "**/duramen.v1.Log/Metadata");
  await reached;
  cluster.run("topic alter growing --partitions 3 --yes");
  cluster.run("produce growing --partition 2 new");
  release();
  await expect(values(page)).toHaveText(["new", "old"]);
  await user(page).sees("in all 3 partitions of growing");
});

test("the URL of a search by time finds the same records in another time zone", async ({ browser, cluster }) => {
  cluster.create("hourly");
  cluster.load(
    "hourly",
    list(24, (hour) => ({ value: `hour ${hour}`, timestamp: Date.UTC(2025, 0, 1, hour) })),
  );
  const sender = await browser.newPage({ timezoneId: "America/New_York" });
  const receiver = await browser.newPage({ timezoneId: "Asia/Tokyo" });
  await cluster.open(sender, "records?topic=hourly");
  await sender.getByLabel("Start at").selectOption("A time");
  await sender.getByLabel(/^Time/).fill("2025-01-01T17:00");
  await user(sender).press("Search");
  await expect(values(sender)).toHaveText(["hour 22", "hour 23"]);

  await receiver.goto(sender.url());
  await sender.close();
  await user(receiver).signIn(cluster.alice);
  await expect(values(receiver)).toHaveText(["hour 22", "hour 23"]);
  await user(receiver).sees("2025-01-02 07:00:00.000 UTC+09:00");
  await expect(receiver.getByLabel("Time (Asia/Tokyo)")).toHaveValue("2025-01-02T07:00");
  await look(receiver, "by-time");
  await receiver.close();
});

test("a download has decoded records, unless it is an exact copy", async ({ page, cluster }) => {
  cluster.create("avro");
  cluster.schemas("avro");
  cluster.run("schema add avro-key -", '"string"');
  cluster.run("produce avro --encode --encode-key -k =1+1", '{"order":9007199254740993,"note":"é"}\n{"order":2}\n');
  cluster.run("produce avro", '{"order":3}');
  await cluster.open(page, "records?topic=avro");
  await expect(values(page)).toHaveCount(3);
  const csv = await saved(page, "csv");
  expect(csv).toContain(`,'=1+1,"{""order"":9007199254740993,`);
  expect(csv).toBe(cluster.run("consume avro --decode --format csv"));
  expect(await saved(page)).toBe(cluster.run("consume avro --decode --format json"));
  expect(await saved(page, "exact")).toBe(cluster.run("consume avro --format json"));

  await page.route("**/v1/schemas/decode", (route) => route.abort());
  await saved(page, "csv");
  await expect(page.getByRole("dialog")).toContainText(/Saved 3 records, but.*2 records could not be decoded/);
});

test("Read more says which matches the page has dropped", async ({ page, cluster }) => {
  const { press, sees } = user(page);
  cluster.create("long");
  cluster.run("produce long", list(800, (at) => `match ${at + 1}`).join("\n"));
  await cluster.open(page, "records?topic=long&text=match&from=oldest");
  for (let read = 50; read < 800; read += 50) {
    await expect(page.locator(".foot")).toContainText(`of ${read} records read`);
    await press("Read more");
  }
  await expect(page.locator(".foot")).toContainText("301 to 800 shown of 800 records read");
  await sees("has dropped the first 300");
  await expect(values(page).first()).toHaveText("match 301");
});

test("text is stored in a topic with a schema only on request, and does not look decoded", async ({
  page,
  cluster,
}) => {
  const { press, sees, fails, produce } = user(page);
  cluster.create("strict");
  cluster.schemas("strict");
  cluster.run("produce strict --encode", '{"order":1}');
  await cluster.open(page, "records?topic=strict");
  await produce('{"order":"two"}');
  await fails(/Nothing was stored.*strict-value/);
  await sees("it is encoded with the latest schema of strict-value");
  await look(page, "produce-schema");
  await page.getByLabel("Encoding").selectOption("Text");
  await press("Append");
  await expect(page.locator("tbody tr")).toHaveText([/no schema.*"two"/, /schema \d+.*"order":1/]);
  await look(page, "schema-column");
});

test("JSON is encoded with the topic's schemas, as the command line encodes it", async ({ page, cluster }) => {
  const { sees, produce } = user(page);
  cluster.create("encoded --partitions 7");
  cluster.schemas("encoded");
  cluster.run("schema add encoded-key -", '"string"');
  const json = '{"order":9007199254740993,"note":"é"}';
  cluster.run("produce encoded --encode --encode-key --partition key -k ada", json);
  await cluster.open(page, "records?topic=encoded");
  await produce(json, "ada");
  await sees("at offset 1");
  const [first, second] = parsed(cluster.run("consume encoded --format json"));
  expect(second).toEqual({ ...first, offset: 1, timestamp: second.timestamp });
});

test("Live tail finds every match in a burst, and says what it skips without a filter", async ({ page, cluster }) => {
  const { press, type, sees } = user(page);
  cluster.create("burst");
  const burst = async () => {
    const { reached, release } = await hold(page, "**/duramen.v1.Log/Metadata");
    await reached;
    cluster.run("produce burst", list(6000, (at) => `${at % 1000 ? "hay" : "needle"} ${at}`).join("\n"));
    release();
  };
  await cluster.open(page, "records?topic=burst&text=needle&live=1");
  await sees("No records yet");
  await burst();
  await expect(values(page)).toHaveText(list(6, (at) => `needle ${5000 - at * 1000}`));

  await type("Contains", "");
  await press("Search");
  await sees("50 shown");
  await burst();
  await sees(/Live tail skipped [\d,]+ offsets of burst\/0.*has dropped the oldest/s);
  await expect(values(page).first()).toHaveText("hay 5999");
});

test("Live tail continues after records that retention deleted first", async ({ page, cluster }) => {
  cluster.create("brief --set retention_age=1s --set segment_age_max=1s");
  await cluster.open(page, "records?topic=brief&live=1");
  await user(page).sees("No records yet");
  const { reached, release } = await hold(page, FETCH);
  await reached;
  cluster.run("produce brief a b");
  const start = () => JSON.parse(cluster.run("describe brief --json")).partitions[0].start_offset;
  await expect.poll(start, { timeout: 90_000 }).toBe(2);
  cluster.run("topic alter brief --set retention_age=1d");
  cluster.run("produce brief c");
  release();
  await expect(values(page)).toHaveText(["c"]);
  await user(page).sees("2 offsets of brief/0 had been deleted");
});

test("a record whose response was lost is stored once", async ({ page, cluster }) => {
  const { press, type, sees, fails } = user(page);
  cluster.create("lossy");
  await cluster.open(page, "records?topic=lossy");
  await page.route(
    "**/duramen.v1.Log/ProduceOnce",
    async (route) => {
      await route.fetch();
      await route.abort();
    },
    { times: 1 },
  );
  const record = { key: "k", value: "é".repeat(100), headers: [{ key: "h", value: "1" }] };
  const append = async () => {
    await press("Produce");
    await type("Value", record.value);
    await type("Key", record.key);
    await type("Headers", "h=1");
    await press("Append");
  };
  await append();
  await fails("The record may be stored");
  cluster.run("topic transfer lossy/0");
  await press("Append");
  await sees("Stored in lossy/0 at offset 0");
  await append();
  await sees("Stored in lossy/0 at offset 1");
  expect(parsed(cluster.run("consume lossy --format json"))).toMatchObject([record, record]);
});

test("a search that breaks off says that it is incomplete", async ({ page, cluster }) => {
  const { press, sees } = user(page);
  cluster.create("broken");
  cluster.run("produce broken", ["needle", ...list(3000, () => "hay")].join("\n"));
  let fetches = 0;
  await page.route(FETCH, (route) => (++fetches > 3 ? route.abort() : route.continue()));
  await cluster.open(page, "records?topic=broken&text=needle");
  await sees(/The search is incomplete, because it broke off.*No match in what could be read/s);
  await page.unroute(FETCH);
  await press("Search");
  await expect(values(page)).toHaveText(["needle"]);
  await expect(page.locator("main .notice")).toHaveCount(0);
});

test("a quarantined replica at the console's node hides no records", async ({ page, cluster }) => {
  const { press, sees } = user(page);
  cluster.create("frozen");
  cluster.run("topic transfer frozen/0 --to n1");
  cluster.run("produce frozen old");
  cluster.run("actor quarantine frozen/0");
  try {
    cluster.run("produce frozen new");
    await cluster.open(page, "records?topic=frozen&live=1", cluster.token("root"));
    await expect(values(page)).toHaveText(["new", "old"]);
    cluster.run("produce frozen newest");
    await expect(values(page)).toHaveText(["newest", "new", "old"]);
    await expect(page.locator("main .notice")).toHaveCount(0);

    await page.goto(`${cluster.urls[0]}#/topics?filter=frozen`);
    await expect(page.locator("[data-title=State] .badge")).toHaveText(["serving", "quarantined here"]);
    await expect(page.locator("[data-title=Offsets]")).toHaveText("3");

    await page.route(FETCH, (route) => (route.request().headers()["duramen-node"] ? route.abort() : route.continue()));
    await page.goto(`${cluster.urls[0]}#/records?topic=frozen&text=new`);
    await sees(/the leader of frozen\/0 did not respond.*No match in what could be read/s);
    await page.unroute(FETCH);
    await press("Search");
    await expect(values(page)).toHaveText(["newest", "new"]);

    await page.goto(`${cluster.urls[0]}#/topic?topic=frozen`);
    await expect(page.locator("[data-title=Followers]")).toContainText("n1: quarantined");
    await page.route(DESCRIBE, (route) =>
      route.request().headers()["duramen-node"] ? route.abort() : route.continue(),
    );
    await expect(page.locator("[data-title=End]")).toHaveText("at least 1");
    await page.goto(`${cluster.urls[0]}#/topics?filter=frozen`);
    await expect(page.locator("[data-title=Offsets]")).toHaveText("–");
  } finally {
    cluster.run("actor release frozen/0");
  }
});

test("the list of services is current while this node's replica is quarantined", async ({ page, cluster }) => {
  cluster.run("service register old 10.0.0.7:80 --ttl 1h");
  cluster.run("acl add dns-reader _services describe");
  cluster.untilHealthy();
  await cluster.open(page, "services", cluster.token("dns-reader"));
  await expect(page.locator("[data-title=Service]")).toHaveText(["old"]);
  cluster.run("actor quarantine _services/0");
  try {
    cluster.run("service register new 10.0.0.8:80 --ttl 1h");
    await expect(page.locator("[data-title=Service]")).toHaveText(["new", "old"]);
  } finally {
    cluster.run("actor release _services/0");
  }
});

test("Back returns to the previous search, and a missing partition is named", async ({ page, cluster }) => {
  const { press, type, sees } = user(page);
  cluster.create("back");
  cluster.run("produce back one two");
  await cluster.open(page, "records?topic=back");
  for (const text of ["one", "two", "two"]) {
    await type("Contains", text);
    await press("Search");
    await expect(values(page)).toHaveText([text]);
  }
  await page.goBack();
  await expect(values(page)).toHaveText(["one"]);
  await expect(page.getByLabel("Contains")).toHaveValue("one");
  await page.goto(`${cluster.urls[0]}#/records?topic=back&partition=9`);
  await sees("Partition 9 does not exist: back has 1 partition");
});

test("Live tail and a download lose nothing when the leader changes", async ({ page, cluster }) => {
  const { press, sees } = user(page);
  // The console's node has no replica, and each move takes the only replica away from the node that was read.
  cluster.create("moving --replication-factor 1");
  /** @param {string} node */
  const moveTo = async (node) => {
    cluster.run(`partition move moving/0 --to ${node}`);
    const replicas = () => JSON.parse(cluster.run("topic describe moving --json")).partitions[0];
    const id = Number(node.slice(1));
    await expect.poll(replicas, { timeout: 120_000 }).toMatchObject({ leader: id, replicas: [{ node: id }] });
  };
  /** @param {string} round */
  const produce = (round) =>
    cluster.run("produce moving", list(3000, (at) => `${at % 100 ? "hay" : "needle"} ${round} ${at}`).join("\n"));
  await moveTo("n2");
  await cluster.open(page, "records?topic=moving&text=needle&live=1");
  await sees("No records yet");
  produce("before");
  await expect(values(page)).toHaveCount(30);
  await moveTo("n3");
  produce("after");
  await expect(values(page)).toHaveText(cluster.run("consume moving --grep needle").split("\n").reverse());

  await press("Live tail");
  await page.goto(`${cluster.urls[0]}#/records?topic=moving`);
  await sees("50 shown");
  const { reached, release } = await hold(page, FETCH, 6);
  const file = saved(page);
  await reached;
  await moveTo("n2");
  release();
  expect(await file).toBe(cluster.run("consume moving --format json"));
});
