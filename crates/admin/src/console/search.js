// Searches the records of a topic. Nodes filter by key, and the browser applies the other conditions.

/** @import {KeyState, MetadataTopic} from "duramen" */
/** @import {Found} from "./scan.js" */

import { call, optional } from "./api.js";
import { decodeAll, shown } from "./decode.js";
import { sum } from "./format.js";
import { partitionsOf } from "./gather.js";
import { text } from "./payload.js";
import { param, redraw } from "./route.js";
import { merged, Reader, sizeOf } from "./scan.js";

/** A search pauses at the first of these limits, until the user asks for more. */
const STEP = { matches: 50, records: 200_000, bytes: 128 << 20 };
/** The page drops rows beyond these limits. */
const KEPT = { records: 500, bytes: 256 << 20 };

export class Search {
  /** @type {Found[]} */ rows = [];
  /** @type {Reader[]} */ readers = [];
  /** The errors of the partitions that cannot be read. @type {string[]} */ missing = [];
  /** The records yet to be read, or undefined once all are read. @type {AsyncGenerator<Found> | undefined} */ rest;
  /** @type {unknown} */ error;
  /** The result of the key lookup. @type {(KeyState & {newest?: Found}) | undefined} */ current;
  read = 0;
  isRunning = false;
  key = param("key");
  text = param("text").toLowerCase();

  /** @param {MetadataTopic} topic */
  async open(topic) {
    const [from, at] = [param("from"), param("at")];
    const wanted = topic.partitions.filter(({ partition }) => ["", `${partition}`].includes(param("partition")));
    const open = (/** @type {number} */ partition) => new Reader(topic, partition, !param("bytes"), this.key).open();
    for (const opened of await Promise.allSettled(wanted.map(({ partition }) => open(partition)))) {
      if (opened.status === "fulfilled") this.readers.push(opened.value);
      else if (!this.missing.includes(opened.reason.message)) this.missing.push(opened.reason.message);
    }
    const sources = this.readers.map((reader) => {
      if (from === "time") return reader.since(Date.parse(at) || 0);
      return from ? reader.forwards(Number.parseInt(at, 10) || 0) : reader.backwards();
    });
    this.rest = merged(sources, from ? 1 : -1);
  }

  /** Reads the key as `duramen get` does. @param {MetadataTopic} topic */
  async lookUp(topic) {
    if (!this.key) return;
    const request = { topic: topic.name, keys: [new TextEncoder().encode(this.key)] };
    const partition = param("partition") ? Number(param("partition")) : undefined;
    const [state] = (await optional(call("Keys/GetKeys", { ...request, partition })))?.keys ?? [];
    const newest = state?.record && { ...state.record, partition: state.partition };
    if (newest && !param("bytes")) await decodeAll([newest]);
    this.current = state && { ...state, newest };
    redraw();
  }

  /** @param {Found} record */
  matches(record) {
    const [key, value, { headers }] = [shown(record, "key"), shown(record, "value"), record];
    if (this.key && text(key) !== this.key) return false;
    const texts = () => [text(key), text(value), ...headers.map((header) => `${header.key}=${text(header.value)}`)];
    return !this.text || texts().some((one) => one.toLowerCase().includes(this.text));
  }

  async more() {
    if (this.isRunning) return;
    this.isRunning = true;
    const progress = setInterval(redraw, 250);
    try {
      for (
        const left = { ...STEP };
        this.rest && Math.min(left.matches, left.records, left.bytes) > 0;
        left.records--
      ) {
        const { value: record } = await this.rest.next();
        if (!record) return this.stop();
        this.read++;
        left.bytes -= sizeOf(record);
        if (!this.matches(record)) continue;
        left.matches--;
        this.rows.push(record);
        while (this.isFull()) this.rows.shift();
      }
    } catch (error) {
      this.error = error;
      this.stop();
    } finally {
      clearInterval(progress);
      this.isRunning = false;
      redraw();
    }
  }

  /** @param {MetadataTopic} topic */
  async follow(topic) {
    const states = (await partitionsOf(topic)).found;
    const behind = this.readers.filter(({ place, followed }) => {
      const state = states.get(place.partition);
      return (state?.stable_offset ?? state?.high_watermark) !== followed;
    });
    const answers = await Promise.allSettled(behind.map((reader) => reader.news()));
    const news = answers.flatMap((answer) => (answer.status === "fulfilled" ? answer.value : []));
    this.error = answers.find((answer) => answer.status === "rejected")?.reason;
    this.read += news.length;
    if (news.length) await this.lookUp(topic);
    const found = news.filter((record) => this.matches(record)).sort((a, b) => a.timestamp_ms - b.timestamp_ms);
    this.rows.unshift(...found.slice(-KEPT.records).reverse());
    // Stop reading older records, because there would be a gap between them and the rows that are kept.
    if (this.isFull()) this.stop();
    while (this.isFull()) this.rows.pop();
  }

  isFull() {
    return this.rows.length > KEPT.records || sum(this.rows, sizeOf) > KEPT.bytes;
  }

  stop() {
    this.rest = undefined;
    for (const reader of this.readers) reader.isStopped = true;
  }
}
