// Formats a record as one line, exactly as `duramen consume` does with `--format json` and `--format csv`.

/** @import {Decoded} from "./decode.js" */
/** @import {Found} from "./scan.js" */

export const CSV_HEADER = "partition,offset,timestamp,key,value,headers\n";

/** A spreadsheet that splits on semicolons or tabs ignores our quotes, and starts a new cell after these characters. */
const AFTER_SEPARATOR = /(?<=[;\t\r\n])/;
/** Matches a cell that could be run as a formula. Some spreadsheets trim a cell first, or accept full-width signs. */
const FORMULA = /^[\s"\u200b]*[=+\-@＝＋－＠]/;
const NEGATIVE_NUMBER = /^-\d+(\.\d+)?$/;
/** In the output of `latin1`, matches one valid multi-byte UTF-8 sequence, or else a single non-ASCII byte. */
const NOT_ASCII =
  /[\xc2-\xdf][\x80-\xbf]|(?:\xe0[\xa0-\xbf]|\xed[\x80-\x9f]|[\xe1-\xec\xee\xef][\x80-\xbf]|(?:\xf0[\x90-\xbf]|\xf4[\x80-\x8f]|[\xf1-\xf3][\x80-\xbf])[\x80-\xbf])[\x80-\xbf]|[\x80-\xff]/g;
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @param {Uint8Array} bytes */
function utf8(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return undefined;
  }
}

/** Converts bytes to a string with one character per byte. @param {Uint8Array} bytes */
export const latin1 = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
/** @param {string} character */
const escaped = (character) => `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
/** @param {string} sequence */
const decoded = (sequence) => utf8(Uint8Array.from(sequence, (byte) => byte.charCodeAt(0))) ?? escaped(sequence);
/** Text, with `\xNN` for each byte that is not UTF-8. @param {Uint8Array} [bytes] */
const textOf = (bytes) => bytes && (utf8(bytes) ?? latin1(bytes).replace(NOT_ASCII, decoded));

/**
 * Returns a JSON member with text or null. Bytes that are not UTF-8 become base64 under a different name.
 * @type {(name: string, bytes?: Uint8Array) => object}
 */
function member(name, bytes) {
  if (!bytes) return { [name]: null };
  const text = utf8(bytes);
  return text === undefined ? { [`${name}_base64`]: btoa(latin1(bytes)) } : { [name]: text };
}

/**
 * Returns the JSON members that `--decode` adds. Decoded JSON is inserted as text: parsing it would round large numbers.
 * @type {(part: string, decoded?: Decoded) => string}
 */
function schemaMembers(part, { id, json, error } = {}) {
  const content = json ? `,"${part}":${json}` : error ? `,"${part}_error":${JSON.stringify(error)}` : "";
  return (id ? `,"${part}_schema_id":${id}` : "") + content;
}

/** @param {Found} record */
export function jsonLine({ partition, offset, timestamp_ms: timestamp, key, value, headers, decoded }) {
  const all = headers.map((header) => ({ key: header.key, ...member("value", header.value) }));
  const plain = JSON.stringify({
    partition,
    offset,
    timestamp,
    ...(!decoded?.key?.json && member("key", key)),
    ...(!decoded?.value?.json && member("value", value)),
    ...(all.length && { headers: all }),
  });
  return `${plain.slice(0, -1)}${schemaMembers("key", decoded?.key)}${schemaMembers("value", decoded?.value)}}\n`;
}

/** Formats a CSV cell. A null value becomes an empty cell, and an empty string becomes `""`. @param {string} [given] */
function cell(given) {
  if (given === undefined) return "";
  // Some spreadsheets drop control characters, and would find a formula behind them.
  const parts = given.replace(/[^\P{Cc}\t\r\n]/gu, escaped).split(AFTER_SEPARATOR);
  const text = parts.map((part) => (FORMULA.test(part) && !NEGATIVE_NUMBER.test(part) ? `'${part}` : part)).join("");
  return /^$|[,";\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/** @param {Found} record */
export function csvLine({ partition, offset, timestamp_ms, key, value, headers }) {
  const time = new Date(timestamp_ms).toJSON() ?? `${timestamp_ms}`;
  const pairs = headers.map((header) => `${header.key}=${textOf(header.value) ?? ""}`);
  const cells = [time, textOf(key), textOf(value), pairs.length ? pairs.join(",") : undefined].map(cell);
  return `${[partition, offset, ...cells].join(",")}\n`;
}
