// What ten open consoles cost a node. A measurement for a release build, which runs only if COST is set.

import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { expect } from "@playwright/test";
import { test } from "./nodes.js";

const SECONDS = 10;

test("ten consoles cost at most 5 % of a core", async ({ browser, nodes }) => {
  test.skip(!process.env.COST);
  await nodes.start();
  await nodes.fill();
  for (let topic = 3; topic <= 20; topic++) nodes.run(`topic create t${topic} --partitions 3`);
  const pages = await Promise.all(Array.from({ length: 10 }, () => browser.newPage()));
  /** In hundredths of a second. */
  const used = () => {
    const fields = readFileSync(`/proc/${nodes.processes[0].pid}/stat`, "utf8").split(" ");
    return Number(fields[13]) + Number(fields[14]);
  };
  for (const address of ["", "overview", "topics", "actors", "records?topic=orders&live=1"]) {
    if (address) await Promise.all(pages.map((page) => page.goto(`${nodes.urls[0]}#/${address}`)));
    await setTimeout(4000);
    const before = used();
    await setTimeout(SECONDS * 1000);
    const percent = (used() - before) / SECONDS;
    console.log(`${address || "no console"}: ${percent} %`);
    expect.soft(percent).toBeLessThanOrEqual(5);
  }
});
