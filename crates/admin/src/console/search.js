// Searches the records of a topic. Nodes filter by key, and the browser applies the other conditions.

/** @import {KeyState, MetadataTopic} from "duramen" */
/** @import {Found} from "./scan.js" */

import { call } from "./api.js";
import { decodeAll, shown } from "./decode.js";
import { sum } from "./format.js";
import { partitionsOf } from "./gather.js";
import { text } from "./payload.js";
import { currentQuery, flawOf, partitionsFor, startOf } from "./query.js";
import { param, redraw } from "./route.js";
import { merged, Reader, sizeOf } from "./scan.js";

/** A search pauses at the first of these limits, until the user asks for more. */
const STEP = { matches: 50, records: 200_000, bytes: 128 << 20 };
/** The page drops rows beyond these limits. */
const KEPT = { records: 500, bytes: 256 << 20 };

/** @typedef {{reader: Reader, reason: string}} Failure */

/**
 * Runs a job for each reader, and returns the failures.
 * @type {(readers: Reader[], job: (reader: Reader) => Promise<unknown>) => Promise<Failure[]>}
 */
async function failuresOf(readers, job) {
  const results = await Promise.allSettled(readers.map(job));
  return results.flatMap((result, at) =>
    result.status === "rejected" ? [{ reader: readers[at], reason: result.reason.message }] : [],
  );
}

export class Search {
  /** @type {Found[]} */ rows = [];
  /** The number of matches that were dropped from the top and from the bottom of `rows`. */
  dropped = { above: 0, below: 0 };
  /** @type {Reader[]} */ readers = [];
  /** The partitions that could not be opened. @type {Failure[]} */ missing = [];
  /** The partitions that the last `follow` could not read. @type {Failure[]} */ stalled = [];
  /** The number of records that name a schema and could not be decoded, and the first reason. */
  undecoded = { count: 0, reason: "" };
  /** The records yet to be read, or undefined once no more will be. @type {AsyncGenerator<Found> | undefined} */ rest;
  /** The error that broke off the search. @type {Error | undefined} */ error;
  /** The result of the newest key lookup. @type {(KeyState & {newest?: Found}) | undefined} */ current;
  lookups = 0;
  read = 0;
  isRunning = false;
  /** Whether `rest` was read to its end. */
  isFinished = false;
  /** Records that arrived after this time are not covered. */
  coveredUntil = Date.now();
  query = currentQuery();

  /** @param {MetadataTopic} topic The topic with the partitions that the search knows. */
  constructor(topic) {
    this.topic = topic;
    /** Why the query cannot be run, if it cannot. */
    this.flaw = flawOf(this.query, topic);
  }

  /** @param {MetadataTopic} topic */
  readersFor(topic) {
    const { isRaw, key } = this.query;
    return partitionsFor(this.query, topic).map((partition) => new Reader(topic, partition, !isRaw, key));
  }

  /** @param {boolean} isLinearizable Wait until the replicas have all acknowledged records. */
  async open(isLinearizable = false) {
    if (this.flaw) return this;
    const wanted = this.readersFor(this.topic);
    this.missing = await failuresOf(wanted, (reader) => reader.open(isLinearizable));
    this.readers = wanted.filter((reader) => !this.missing.some((failure) => failure.reader === reader));
    const [{ from }, start] = [this.query, startOf(this.query)];
    const sources = this.readers.map((reader) => {
      if (from === "time") return reader.since(start);
      return from ? reader.forwards(start) : reader.backwards();
    });
    this.rest = merged(sources, from ? 1 : -1);
    return this;
  }

  /** Reads the key as `duramen get` does. Callers do not wait, because it can take as long as the search. */
  lookUp() {
    const { key, partition, isRaw } = this.query;
    if (!key || this.flaw) return;
    const lookup = ++this.lookups;
    const request = { topic: this.topic.name, keys: [new TextEncoder().encode(key)] };
    const find = async () => {
      const { keys } = await call("Keys/GetKeys", { ...request, partition: partition ? Number(partition) : undefined });
      const newest = keys[0].record && { ...keys[0].record, partition: keys[0].partition };
      if (newest && !isRaw) await decodeAll([newest]);
      return { ...keys[0], newest };
    };
    /** @param {typeof this.current} [state] */
    const show = (state) => {
      if (lookup === this.lookups) this.current = state;
      redraw();
    };
    find().then(show, () => show());
  }

  /** Counts a record as read, and returns whether it matches the query. @param {Found} record */
  examine(record) {
    const [key, value, { headers, decoded }] = [shown(record, "key"), shown(record, "value"), record];
    this.read++;
    const reason = decoded?.value?.error ?? decoded?.key?.error;
    if (reason) this.undecoded = { count: this.undecoded.count + 1, reason: this.undecoded.reason || reason };
    if (this.query.key && text(key) !== this.query.key) return false;
    const wanted = this.query.text.toLowerCase();
    const texts = () => [text(key), text(value), ...headers.map((header) => `${header.key}=${text(header.value)}`)];
    return !wanted || texts().some((one) => one.toLowerCase().includes(wanted));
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
        if (!this.rest) return;
        this.isFinished = !record;
        if (!record) return this.stop();
        left.bytes -= sizeOf(record);
        if (!this.examine(record)) continue;
        left.matches--;
        this.rows.push(record);
        this.trim(param("live") ? "below" : "above");
      }
    } catch (error) {
      this.error = /** @type {Error} */ (error);
      this.stop();
    } finally {
      clearInterval(progress);
      this.isRunning = false;
      redraw();
    }
  }

  /** Adds the matches that have arrived since the last call. @param {MetadataTopic} topic */
  async follow(topic) {
    const began = Date.now();
    // A reader that is not opened follows its partition from the start, which is right for a new partition.
    const added = { ...topic, partitions: topic.partitions.slice(this.topic.partitions.length) };
    this.readers.push(...this.readersFor(added));
    if (added.partitions.length) this.topic = topic;
    for (const reader of this.readers) reader.locate(topic);
    const states = (await partitionsOf(topic)).found;
    const behind = this.readers.filter(
      ({ place, followed, isFromFollower }) =>
        isFromFollower || states.get(place.partition)?.high_watermark !== followed,
    );
    // Without a filter, only the newest records fit on the page anyway. With one, any record may be the wanted one.
    const maySkip = !this.query.key && !this.query.text;
    /** @type {Found[]} */
    const found = [];
    this.stalled = await failuresOf(behind, async (reader) => {
      for await (const record of reader.news(maySkip)) if (this.examine(record)) found.push(record);
    });
    this.coveredUntil = began;
    if (found.length) this.lookUp();
    this.rows = [...found.sort((a, b) => a.timestamp_ms - b.timestamp_ms).reverse(), ...this.rows];
    this.trim("below");
  }

  /** Drops the rows that exceed the page's limits. @param {"above" | "below"} side */
  trim(side) {
    while (this.rows.length > KEPT.records || sum(this.rows, sizeOf) > KEPT.bytes) {
      this.dropped[side]++;
      if (side === "above") this.rows.shift();
      else this.rows.pop();
    }
    // Stop reading older records, because there would be a gap between them and the rows that are kept.
    if (this.dropped.below) this.stop();
  }

  stop() {
    this.rest = undefined;
    for (const reader of this.readers) reader.isStopped = true;
  }
}
