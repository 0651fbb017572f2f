// A minimal Kafka client that opens a transaction, because no duramen command does.

import { once } from "node:events";
import { connect } from "node:net";
import { expect } from "@playwright/test";

const [FIND_COORDINATOR, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN] = [10, 22, 24];
const TIMEOUT_MS = 600_000;

/** @type {(bytes: number, value: number) => Buffer} */
function int(bytes, value) {
  const written = Buffer.alloc(bytes);
  written.writeIntBE(value, 0, bytes);
  return written;
}

/** @param {string} value */
const text = (value) => Buffer.concat([int(2, Buffer.byteLength(value)), Buffer.from(value)]);

/** Opens a transaction on partition 0 of a topic, at a single node. @type {(address: string, id: string, topic: string) => Promise<void>} */
export async function openTransaction(address, id, topic) {
  const [host, port] = address.split(":");
  const socket = connect(Number(port), host);
  /**
   * Sends a version 1 request, and returns the response's bytes after the throttle time.
   * @type {(key: number, ...fields: Buffer[]) => Promise<Buffer>}
   */
  const ask = async (key, ...fields) => {
    const request = Buffer.concat([int(2, key), int(2, 1), int(4, 0), text("console-test"), ...fields]);
    socket.write(Buffer.concat([int(4, request.length), request]));
    let response = Buffer.alloc(0);
    while (response.length < 4 || response.length < 4 + response.readInt32BE())
      response = Buffer.concat([response, (await once(socket, "data"))[0]]);
    return response.subarray(12);
  };
  await expect(async () => {
    expect((await ask(FIND_COORDINATOR, text(id), int(1, 1))).readInt16BE()).toBe(0);
    const started = await ask(INIT_PRODUCER_ID, text(id), int(4, TIMEOUT_MS));
    expect(started.readInt16BE()).toBe(0);
    const partitions = [int(4, 1), text(topic), int(4, 1), int(4, 0)];
    const added = await ask(ADD_PARTITIONS_TO_TXN, text(id), started.subarray(2), ...partitions);
    expect(added.readInt16BE(added.length - 2)).toBe(0);
  }).toPass({ timeout: 30_000 });
  socket.destroy();
}
