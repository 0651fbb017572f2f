// Writes a record as a batch in Kafka's format (magic 2), because only a batch can carry a producer id.

/** @import {LogRecord} from "duramen" */

const MAGIC = 2;
const NO_LEADER_EPOCH = -1;
const CASTAGNOLI = 0x82f63b78;

/** Encodes a big-endian integer. @type {(size: number, value: number) => number[]} */
const int = (size, value) =>
  Array.from({ length: size }, (_, at) => Number(BigInt.asUintN(8, BigInt(value) >> BigInt(8 * (size - 1 - at)))));

/** Encodes a signed integer of variable length. @param {number} value */
function varint(value) {
  const bytes = [];
  let rest = (value << 1) ^ (value >> 31);
  for (; rest > 0x7f; rest >>>= 7) bytes.push((rest & 0x7f) | 0x80);
  return [...bytes, rest];
}

/** Puts the length before the bytes. Null has the length -1. @param {Uint8Array | number[]} [bytes] */
const sized = (bytes) => (bytes ? [...varint(bytes.length), ...bytes] : varint(-1));

/** @param {number[]} bytes */
function crc32c(bytes) {
  let crc = ~0;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? CASTAGNOLI : 0);
  }
  return ~crc;
}

/**
 * Returns the first batch of a new producer. A partition stores it once, however often it is sent.
 * @param {Pick<LogRecord, "key" | "value" | "headers">} record
 */
export function idempotentBatch({ key, value, headers }) {
  const producerId = crypto.getRandomValues(new Uint8Array(8));
  producerId[0] &= 0x7f;
  const now = int(8, Date.now());
  const record = [
    [0, 0, 0], // attributes, timestamp delta, offset delta
    sized(key),
    sized(value),
    varint(headers.length),
    ...headers.flatMap((header) => [sized(new TextEncoder().encode(header.key)), sized(header.value)]),
  ].flat();
  const checked = [
    int(2, 0), // attributes
    int(4, 0), // last offset delta
    now, // first timestamp
    now, // largest timestamp
    [...producerId],
    int(2, 0), // producer epoch
    int(4, 0), // first sequence number
    int(4, 1), // record count
    sized(record),
  ].flat();
  const body = [int(4, NO_LEADER_EPOCH), MAGIC, int(4, crc32c(checked)), checked].flat();
  const baseOffset = int(8, 0);
  return Uint8Array.from([baseOffset, int(4, body.length), body].flat());
}
