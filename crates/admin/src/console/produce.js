// The dialog that appends a record.

/** @import {MetadataTopic} from "duramen" */
/** @import {Child} from "./dom.js" */
/** @import {Subjects} from "./encode.js" */
/** @import {Asking} from "./widgets.js" */
import { call, hasCode } from "./api.js";
import { idempotentBatch } from "./batch.js";
import { h } from "./dom.js";
import { encoded, subjectsOf } from "./encode.js";
import { ask, choice, code, field, link } from "./widgets.js";

/** The gRPC status codes with which a node rejects an append. After any other error, the record may be stored. */
const REJECTIONS = [3, 5, 7, 8, 9, 16];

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

/** @param {MetadataTopic} topic @param {Record<string, string>} given */
async function requestFor({ name, partitions }, given) {
  const headers = given.headers.split(/\r?\n/).filter(Boolean).map(header);
  const subjects = given.encoding ? {} : await subjectsOf(name);
  /** @param {"key" | "value"} part */
  const bytesOf = (part) => (subjects[part] ? encoded(subjects[part], given[part]) : utf8(given[part]));
  const key = given.key ? await bytesOf("key") : undefined;
  const value = given.encoding === "Hex" ? fromHex(given.value) : await bytesOf("value");
  const partition = key && !given.to ? murmur2(key) % partitions.length : Number(given.to);
  return { partition, batch: idempotentBatch({ key, value, headers }) };
}

/** Says what the automatic encoding does, if the topic has a schema. @type {(topic: string, subjects: Subjects) => Child} */
function encodingNote(topic, subjects) {
  const schemas = Object.entries(subjects).map(([part, subject]) => [
    `Type the ${part} as JSON: it is encoded with the latest schema of `,
    link(subject, "schema", { subject }),
    ". ",
  ]);
  if (!schemas.length) return false;
  const other = ["For another subject or Protobuf message, use ", code(`duramen produce ${topic} --encode`), "."];
  return h("p.notice", {}, schemas, "The encodings Text and Hex bypass the schema. ", other);
}

/** @type {(topic: MetadataTopic, stored?: () => void) => void} */
export function produce(topic, stored) {
  /** @type {Subjects} */
  let subjects = {};
  let redraw = () => {};
  // A failure is ignored here, because Append repeats the lookup and reports it.
  subjectsOf(topic.name).then(
    (found) => {
      subjects = found;
      redraw();
    },
    () => {},
  );
  /**
   * The requests whose outcome is unknown, by what was typed. A retry sends the same batch, which a node stores once.
   * @type {Map<string, Awaited<ReturnType<typeof requestFor>>>}
   */
  const unconfirmed = new Map();

  /** @param {Asking} asking */
  const fields = ({ draw }) => {
    redraw = draw;
    return [
      field("Value", "value", { rows: 6 }, "textarea"),
      h(
        "div.fields",
        {},
        field("Key", "key", { placeholder: "none" }),
        choice("Partition", "to", [["", "By key"], ...topic.partitions.map(({ partition }) => [`${partition}`])]),
        choice("Encoding", "encoding", [["", "Automatic"], ["Text"], ["Hex"]]),
      ),
      encodingNote(topic.name, subjects),
      field("Headers", "headers", { rows: 2, placeholder: "NAME=VALUE, one on each line" }, "textarea"),
    ];
  };
  ask(`Produce to ${topic.name}`, "Append", fields, async (given) => {
    const typed = JSON.stringify(given);
    const request = unconfirmed.get(typed) ?? (await requestFor(topic, given));
    const { base_offset } = await call("Log/ProduceOnce", { topic: topic.name, ...request }).catch((error) => {
      if (!unconfirmed.has(typed) && REJECTIONS.some((code) => hasCode(error, code))) throw error;
      unconfirmed.set(typed, request);
      const advice = "Press Append again without changing anything: that cannot store it twice.";
      throw new Error(
        `The record may be stored, by this attempt or an earlier one. This attempt ended with: ${error.message}. ${advice}`,
      );
    });
    stored?.();
    return `Stored in ${topic.name}/${request.partition} at offset ${base_offset}`;
  });
}
