// Converts keys and values from Confluent's wire format to JSON, by sending them to the node.

/** @import {Bytes} from "./payload.js" */
/** @import {Found} from "./scan.js" */
import { CODE, hasCode, send } from "./api.js";
import { latin1 } from "./lines.js";

/** @typedef {{id?: number, json?: string, error?: string}} Decoded */

/** The limits of one decode request. */
const BYTES_MAX = 1 << 20;
const VALUES_MAX = 4000;

/** Whether the bytes begin with Confluent's header: a zero byte and a non-zero schema id. @param {Bytes} bytes */
const namesSchema = (bytes) =>
  bytes.length >= 5 && bytes[0] === 0 && bytes[1] < 128 && bytes.subarray(1, 5).some(Boolean);

/** @type {(values: Bytes[]) => Promise<Decoded[]>} */
async function decoded(values) {
  const body = JSON.stringify(values.map((bytes) => btoa(latin1(bytes))));
  try {
    return await (await send("v1/schemas/decode", { method: "POST", body })).json();
  } catch (error) {
    if (hasCode(error, CODE.unauthenticated) || !(error instanceof Error)) throw error;
    return values.map(() => ({ error: error.message }));
  }
}

/** Sets `decoded` of each record. @param {Found[]} records */
export async function decodeAll(records) {
  /** @type {{record: Found, part: "key" | "value", bytes: Bytes}[][]} */
  const requests = [];
  let size = Infinity;
  for (const record of records) {
    for (const part of /** @type {const} */ (["key", "value"])) {
      const bytes = record[part];
      if (!bytes || !namesSchema(bytes)) continue;
      if (bytes.length > BYTES_MAX) {
        record.decoded = { ...record.decoded, [part]: { error: "it is too large: use duramen consume --decode" } };
        continue;
      }
      if (size + bytes.length > BYTES_MAX || requests.at(-1)?.length === VALUES_MAX) {
        requests.push([]);
        size = 0;
      }
      size += bytes.length;
      requests.at(-1)?.push({ record, part, bytes });
    }
  }
  for (const parts of requests) {
    const answers = await decoded(parts.map(({ bytes }) => bytes));
    for (const [at, { record, part }] of parts.entries()) record.decoded = { ...record.decoded, [part]: answers[at] };
  }
}

/**
 * Returns the decoded text of a key or value, or its raw bytes if it was not decoded. A JSON string loses its quotes.
 * @type {(record: Found, part: "key" | "value") => Bytes | undefined}
 */
export function shown(record, part) {
  const json = record.decoded?.[part]?.json;
  return json === undefined ? record[part] : new TextEncoder().encode(json[0] === '"' ? JSON.parse(json) : json);
}
