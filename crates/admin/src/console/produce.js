// The dialog that appends a record.

/** @import {MetadataTopic} from "duramen" */
import { call } from "./api.js";
import { h } from "./dom.js";
import { ask, choice, field } from "./widgets.js";

/** @param {string} text */
const utf8 = (text) => new TextEncoder().encode(text);

/** @param {string} text */
function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits))
    throw new Error("the value is not hex: write two digits for each byte, as in 00 ff");
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** @param {string} line */
function header(line) {
  const at = line.indexOf("=");
  if (at < 1) throw new Error(`"${line}" is not a header: write NAME=VALUE`);
  return { key: line.slice(0, at), value: utf8(line.slice(at + 1)) };
}

/**
 * The hash by which Kafka's clients and `duramen produce --partition key` choose a partition.
 * @param {Uint8Array} key
 */
function murmur2(key) {
  const mix = (/** @type {number} */ word) => Math.imul(word, 0x5bd1e995);
  let hash = 0x9747b28c ^ key.length;
  for (let at = 0; at < key.length; at += 4) {
    const word = key.subarray(at, at + 4).reduceRight((high, byte) => (high << 8) | byte, 0);
    hash = at + 4 > key.length ? mix(hash ^ word) : mix(hash) ^ mix(mix(word) ^ (mix(word) >>> 24));
  }
  hash = mix(hash ^ (hash >>> 13));
  return (hash ^ (hash >>> 15)) & 0x7fffffff;
}

/** @type {(topic: MetadataTopic, stored?: (partition: number) => unknown) => void} */
export function produce({ name, partitions }, stored) {
  const fields = () => [
    field("Value", "value", { rows: 6 }, "textarea"),
    h(
      "div.fields",
      {},
      field("Key", "key", { placeholder: "none" }),
      choice("Partition", "to", [["", "By key"], ...partitions.map(({ partition }) => [`${partition}`])]),
      choice("Encoding", "encoding", [["Text"], ["Hex"]]),
    ),
    field("Headers", "headers", { rows: 2, placeholder: "NAME=VALUE, one on each line" }, "textarea"),
  ];
  ask(`Produce to ${name}`, "Append", fields, async (given) => {
    const key = given.key ? utf8(given.key) : undefined;
    const value = given.encoding === "Hex" ? fromHex(given.value) : utf8(given.value);
    const headers = given.headers.split(/\r?\n/).filter(Boolean).map(header);
    const partition = key && !given.to ? murmur2(key) % partitions.length : Number(given.to);
    const records = [{ key, value, headers, timestamp_ms: 0, offset: 0 }];
    const { base_offset } = await call("Log/ProduceOnce", { topic: name, partition, records });
    await stored?.(partition);
    return `Stored in ${name}/${partition} at offset ${base_offset}`;
  });
}
