// Reads the records of several partitions as one sequence, forwards or backwards.

/** @import {FetchRequest, LogRecord, MetadataTopic} from "duramen" */
/** @import {Decoded} from "./decode.js" */
import { CODE, call, hasCode } from "./api.js";
import { decodeAll } from "./decode.js";
import { sum } from "./format.js";

/** @typedef {LogRecord & {partition: number, decoded?: {key?: Decoded, value?: Decoded}}} Found */

/** The limits of one fetch. A scan starts with few records, and fetches more at a time if they turn out to be small. */
const STEP_MIN = 8;
const STEP_MAX = 2048;
const STEP_BYTES = 256 << 10;
/** Errors that are not retried, because another replica would return the same. */
const FINAL = [CODE.denied, CODE.outOfRange];

/** The consistency of a read that sees all that was acknowledged before it. */
export const LINEARIZABLE = 1;

/** @param {Found} record */
export const sizeOf = ({ key, value, headers, decoded }) =>
  sum([key, value, decoded?.key?.json, decoded?.value?.json, ...headers.map(({ value }) => value)], (it) => it?.length);

export class Reader {
  /**
   * If `key` is given, the node filters out records that cannot have this key.
   * @param {MetadataTopic} topic
   * @param {number} partition
   */
  constructor(topic, partition, decodes = false, key = "") {
    this.decodes = decodes;
    const keys = [new TextEncoder().encode(key)];
    /** @type {Partial<FetchRequest>} */
    this.filter = key ? { keys, encoded_keys: decodes, holes: true, max_bytes: 8 * STEP_BYTES } : {};
    /** The number of offsets scanned so far. */
    this.passed = 0;
    this.isStopped = false;
    this.place = { topic: topic.name, topic_id: topic.id, partition };
    const { leader = 0, replicas = [] } = topic.partitions.find((one) => one.partition === partition) ?? {};
    /** The nodes to try, beginning with the one that responded last. 0 is the node that serves the console. */
    this.nodes = [...new Set([0, leader, ...replicas])];
    /** The partition's offset range when the reader was opened. */
    this.start = 0;
    this.end = 0;
    /** How far `news` has read, and how many records it has left out. */
    this.followed = 0;
    this.skipped = 0;
  }

  /** @param {Partial<FetchRequest>} from */
  async fetch(from) {
    let failure;
    for (const node of this.nodes) {
      try {
        const answer = await call("Log/FetchOnce", { ...this.place, ...from }, { node });
        this.nodes = [...new Set([node, ...this.nodes])];
        return { ...answer, records: answer.records.map((record) => ({ ...record, partition: this.place.partition })) };
      } catch (error) {
        if (FINAL.some((code) => hasCode(error, code))) throw error;
        failure = error;
      }
    }
    throw failure;
  }

  async open() {
    const first = await this.fetch({ start: true, max_records: 1 });
    [this.start, this.end, this.followed] = [first.base_offset, first.high_watermark, first.high_watermark];
    return this;
  }

  /** @param {number} from @param {number} end @returns {AsyncGenerator<Found>} */
  async *forwards(from, end = this.end) {
    for (let offset = Math.max(from, this.start); offset < end && !this.isStopped; ) {
      const max_records = Math.min(end - offset, STEP_MAX);
      const { records, next_offset } = await this.fetch({ offset, max_records, ...this.filter });
      this.passed += Math.min(next_offset, end) - offset;
      if (this.decodes) await decodeAll(records);
      yield* records.filter((record) => record.offset < end);
      if (next_offset <= offset) return;
      offset = next_offset;
    }
  }

  /** @param {number} timestamp_ms */
  async *since(timestamp_ms) {
    yield* this.forwards((await this.fetch({ timestamp_ms, max_records: 1 })).base_offset);
  }

  /**
   * Returns the records in an offset range, unless they are far larger than one step of the scan should be.
   * @param {number} from
   * @param {number} end
   */
  async between(from, end) {
    const records = [];
    let bytes = 0;
    for await (const record of this.forwards(from, end)) {
      records.push(record);
      bytes += sizeOf(record);
      if (records.length > 2 * STEP_MAX || (records.length > STEP_MIN && bytes > 16 * STEP_BYTES)) return undefined;
    }
    return records;
  }

  async *backwards() {
    try {
      for (let end = this.end, step = STEP_MIN; end > this.start && !this.isStopped; ) {
        const records = await this.between(end - step, end);
        if (!records) {
          step = Math.ceil(step / 4);
          continue;
        }
        end -= step;
        // Where offsets have holes, a step covers more offsets than it yields records.
        const growth = Math.min(4, STEP_MAX / records.length, STEP_BYTES / sum(records, sizeOf));
        step = Math.ceil(step * growth);
        yield* records.reverse();
      }
    } catch (error) {
      // Retention has removed the rest meanwhile.
      if (!hasCode(error, CODE.outOfRange)) throw error;
    }
  }

  /** The records since the last call. If one response cannot hold them, the rest is skipped. */
  async news() {
    const { records, next_offset, high_watermark } = await this.fetch({
      offset: this.followed,
      max_records: STEP_MAX,
      max_bytes: 8 * STEP_BYTES,
      ...this.filter,
    });
    this.passed += next_offset - this.followed;
    if (this.decodes) await decodeAll(records);
    this.followed = Math.max(next_offset, high_watermark);
    this.skipped += this.followed - next_offset;
    return records;
  }
}

/**
 * Merges by time; each partition keeps its order.
 * @param {AsyncGenerator<Found>[]} sources
 * @param {1 | -1} direction
 * @returns {AsyncGenerator<Found>}
 */
export async function* merged(sources, direction) {
  let heads = await Promise.all(sources.map(async (source) => ({ source, record: (await source.next()).value })));
  for (;;) {
    heads = heads.filter(({ record }) => record);
    if (heads.length === 0) return;
    const first = heads.reduce((a, b) => ((b.record.timestamp_ms - a.record.timestamp_ms) * direction < 0 ? b : a));
    yield first.record;
    first.record = (await first.source.next()).value;
  }
}
