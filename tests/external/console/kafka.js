// A minimal Kafka client that opens a transaction, because no duramen command does.

import { once } from "node:events";
import { connect } from "node:net";
import { connect as connectTls } from "node:tls";
import { expect } from "@playwright/test";

const [PRODUCE, FIND_COORDINATOR, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN] = [0, 10, 22, 24];
const TRANSACTIONAL = 0x10;
const TIMEOUT_MS = 600_000;

/** @type {(bytes: number, value: number) => Buffer} */
function int(bytes, value) {
  const written = Buffer.alloc(bytes);
  written.writeIntBE(value, 0, bytes);
  return written;
}

/** @param {string} value */
const text = (value) => Buffer.concat([int(2, Buffer.byteLength(value)), Buffer.from(value)]);

/** @typedef {(key: number, version: number, ...fields: Buffer[]) => Promise<Buffer>} Ask */

/**
 * Runs a conversation with a node. `ask` sends a request, and returns the body of the response.
 * @type {<T>(address: string, tls: object | undefined, talk: (ask: Ask) => Promise<T>) => Promise<T>}
 */
async function withNode(address, tls, talk) {
  const [host, port] = address.split(":");
  const socket = tls ? connectTls(Number(port), host, tls) : connect(Number(port), host);
  return talk(async (key, version, ...fields) => {
    const request = Buffer.concat([int(2, key), int(2, version), int(4, 0), text("console-test"), ...fields]);
    socket.write(Buffer.concat([int(4, request.length), request]));
    let response = Buffer.alloc(0);
    while (response.length < 4 || response.length < 4 + response.readInt32BE())
      response = Buffer.concat([response, (await once(socket, "data"))[0]]);
    return response.subarray(8);
  }).finally(() => socket.destroy());
}

/**
 * Opens a transaction on partition 0 of a topic, and returns the producer's id and epoch as they are encoded.
 * @type {(address: string, id: string, topic: string, tls?: object) => Promise<Buffer>}
 */
export async function openTransaction(address, id, topic, tls) {
  /** @type {Buffer} */
  let producer = Buffer.alloc(0);
  await expect(async () => {
    const found = await withNode(address, tls, (ask) => ask(FIND_COORDINATOR, 1, text(id), int(1, 1)));
    expect(found.readInt16BE(4)).toBe(0);
    await withNode(`127.0.0.1:${found.readInt32BE(found.length - 4)}`, tls, async (ask) => {
      const started = await ask(INIT_PRODUCER_ID, 1, text(id), int(4, TIMEOUT_MS));
      expect(started.readInt16BE(4)).toBe(0);
      producer = started.subarray(6);
      const added = await ask(ADD_PARTITIONS_TO_TXN, 1, text(id), producer, ...firstPartitionOf(topic));
      expect(added.readInt16BE(added.length - 2)).toBe(0);
    });
  }).toPass({ timeout: 30_000 });
  return producer;
}

/** @param {string} topic */
const firstPartitionOf = (topic) => [int(4, 1), text(topic), int(4, 1), int(4, 0)];

/** @param {Buffer} bytes */
function crc32c(bytes) {
  let crc = ~0;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  return ~crc;
}

/**
 * Writes one record to partition 0 of a topic, in a transaction that stays open.
 * @type {(leader: string, id: string, topic: string, tls?: object) => Promise<void>}
 */
export async function writeUncommitted(leader, id, topic, tls) {
  const producer = await openTransaction(leader, id, topic, tls);
  const now = Buffer.concat([int(2, 0), int(6, Date.now())]);
  // The lengths are varints: 7 bytes follow, the key is null, and the value has one byte.
  const record = Buffer.from([14, 0, 0, 0, 1, 2, ...Buffer.from("x"), 0]);
  const checked = Buffer.concat([int(2, TRANSACTIONAL), int(4, 0), now, now, producer, int(4, 0), int(4, 1), record]);
  const body = Buffer.concat([int(4, -1), int(1, 2), int(4, crc32c(checked)), checked]);
  const batch = Buffer.concat([Buffer.alloc(8), int(4, body.length), body]);
  const fields = [text(id), int(2, -1), int(4, 30_000), ...firstPartitionOf(topic), int(4, batch.length), batch];
  const response = await withNode(leader, tls, (ask) => ask(PRODUCE, 3, ...fields));
  expect(response.readInt16BE(Buffer.concat(firstPartitionOf(topic)).length)).toBe(0);
}
