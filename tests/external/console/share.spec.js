// The page of a share group. Only Kafka's protocol creates one, so the test writes three of its requests.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { look } from "./look.js";
import { test, user } from "./nodes.js";

const [METADATA, HEARTBEAT, FETCH] = [3, 76, 78];
/** @param {number} number */
const int32 = (number) => [24, 16, 8, 0].map((shift) => (number >> shift) & 255);
/** @param {string} text */
const string = (text) => [text.length + 1, ...Buffer.from(text)];

/** @type {(socket: import("node:net").Socket, key: number, version: number, body: number[]) => Promise<Buffer>} */
async function ask(socket, key, version, body) {
  const request = [0, key, 0, version, ...int32(1), 0, 0, 0, ...body, 0];
  socket.write(Buffer.from([...int32(request.length), ...request]));
  let answer = Buffer.alloc(0);
  while (answer.length < 4 || answer.length < 4 + answer.readInt32BE())
    answer = Buffer.concat([answer, ...(await once(socket, "data"))]);
  return answer;
}

test("a share group shows what is in flight, and with which member", async ({ page, nodes }) => {
  const { follow, press, sees } = user(page);
  await nodes.start();
  const [host, port] = JSON.parse(readFileSync(join(nodes.directory, "n1/ports.json"), "utf8")).kafka.split(":");
  const socket = connect(Number(port), host);
  const member = [...string("workers"), ...string("<b>w</b>")];
  const joins = async () => (await ask(socket, HEARTBEAT, 1, [...member, ...int32(0), 0, 2, ...string("log")]))[14];
  await expect.poll(joins).toBe(0);
  const metadata = await ask(socket, METADATA, 12, [2, ...Buffer.alloc(16), ...string("log"), 0, 0, 0]);
  const id = metadata.subarray(metadata.indexOf(Buffer.from(string("log"))) + 4).subarray(0, 16);
  for (const epoch of [0, 1]) {
    if (epoch) nodes.run("produce log a b c");
    const limits = [epoch, epoch * 10_000, 1, 1 << 20, 500, 500].flatMap(int32);
    await ask(socket, FETCH, 1, [...member, ...limits, 2, ...id, 2, ...int32(0), 1, 0, 0, 1]);
  }
  await page.goto(`${nodes.urls[0]}#/groups`);
  await follow("workers");
  await sees(/0–2\s+in flight\s+1 of 5\s+<b>w<\/b>/);
  await look(page, "share-group");
  socket.destroy();
  await sees(/0–2\s+waiting/);
  await press("Reset offsets");
  await page.getByLabel("Move to").selectOption("The start");
  await press("Preview");
  await sees("delivered, even acknowledged ones");
});
