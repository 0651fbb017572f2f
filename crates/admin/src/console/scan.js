// Reads the records of several partitions as one sequence, forwards or backwards.

/** @import {FetchRequest, LogRecord, MetadataTopic} from "duramen" */
/** @import {Decoded} from "./decode.js" */
import { CODE, call, hasCode } from "./api.js";
import { decodeAll } from "./decode.js";
import { sum } from "./format.js";
import { findTopic } from "./gather.js";

/** @typedef {LogRecord & {partition: number, decoded?: {key?: Decoded, value?: Decoded}}} Found */

/** The limits of one fetch. A scan starts with few records, and fetches more at a time if they turn out to be small. */
const STEP_MIN = 8;
const STEP_MAX = 2048;
const STEP_BYTES = 256 << 10;
/** The limit of one call of `news`, which leaves the rest for the next call. */
const NEWS_FETCHES_MAX = 8;
/** Errors that are not retried, because another replica would return the same. */
const FINAL = [CODE.denied, CODE.outOfRange];

/** The consistency of a read that sees all that was acknowledged before it. */
export const LINEARIZABLE = 1;
/** A fetch of the partition's end that open transactions do not hold back. It must ask for the format of batches. */
const LOG_END = { end: true, uncommitted: true, holes: true, format: 1 };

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
    /** The nodes to try, in order. 0 is the node that serves the console. */
    this.nodes = [0];
    /** The node that leads the partition, or 0. */
    this.leader = 0;
    /** Whether the partition's end comes from another replica, which may be behind. */
    this.isFromFollower = false;
    this.locate(topic);
    /** The partition's range of readable offsets when the reader was opened. */
    this.start = 0;
    this.end = 0;
    /** The last known ends of the partition: where an open transaction stops readers, and where the log ends. */
    this.stableEnd = 0;
    this.logEnd = 0;
    /** How far `news` has read, and how many offsets it has skipped. */
    this.followed = 0;
    this.skipped = 0;
    /** The number of offsets that retention deleted before the reader reached them. */
    this.expired = 0;
  }

  /** Learns where the partition's replicas are, and puts its leader first. @param {MetadataTopic} topic */
  locate({ partitions }) {
    const { leader = 0, replicas = [] } = partitions.find((one) => one.partition === this.place.partition) ?? {};
    this.nodes = [...new Set([leader, ...this.nodes, ...replicas])];
    this.leader = leader;
  }

  /** Tries each node once, and begins the next fetch at the one that responded. @param {Partial<FetchRequest>} from */
  async fetch(from) {
    let failure;
    const tried = new Set();
    const untried = () => this.nodes.find((node) => !tried.has(node));
    for (let node = untried(); node !== undefined; node = untried()) {
      tried.add(node);
      try {
        const answer = await call("Log/FetchOnce", { ...this.place, ...from }, { node });
        this.nodes = [...new Set([node, ...this.nodes])];
        const records = answer.records.map((record) => ({ ...record, partition: this.place.partition }));
        return { ...answer, records, node };
      } catch (error) {
        if (FINAL.some((code) => hasCode(error, code))) throw error;
        failure = error;
      }
      // The partition may have moved to nodes that the reader does not know yet.
      if (untried() === undefined) this.locate((await findTopic(this.place.topic)).topic);
    }
    throw failure;
  }

  /** Returns the end of the log. @param {boolean} isLinearizable Wait until the replica has all acknowledged records. */
  async findLogEnd(isLinearizable = false) {
    const end = await this.fetch({ ...LOG_END, ...(isLinearizable && { consistency: LINEARIZABLE }) });
    this.isFromFollower = !isLinearizable && end.node !== this.leader;
    return end.high_watermark;
  }

  async open(isLinearizable = false) {
    // The log's end is read first, so that a record that arrives in between does not look as if it were held back.
    this.logEnd = await this.findLogEnd(isLinearizable && this.leader !== 0);
    const first = await this.fetch({ start: true, max_records: 1 });
    this.start = first.base_offset;
    this.end = this.stableEnd = this.followed = first.high_watermark;
    return this;
  }

  /** Like `fetch`, but continues at the partition's start if retention has deleted `offset`. */
  async fetchAt(/** @type {number} */ offset, /** @type {Partial<FetchRequest>} */ limits) {
    try {
      return await this.fetch({ offset, ...limits, ...this.filter });
    } catch (error) {
      if (!hasCode(error, CODE.outOfRange)) throw error;
      const first = await this.fetch({ start: true, max_records: 1 });
      if (first.base_offset <= offset) throw error;
      return { ...first, records: [], next_offset: first.base_offset, isExpired: true };
    }
  }

  /** Reads the next records of an offset range. @param {number} offset @param {number} end */
  async step(offset, end, max_bytes = 0) {
    const answer = await this.fetchAt(offset, { max_records: Math.min(end - offset, STEP_MAX), max_bytes });
    const records = answer.records.filter((record) => record.offset < end);
    if (this.decodes) await decodeAll(records);
    const next = Math.min(answer.next_offset, end);
    this["isExpired" in answer ? "expired" : "passed"] += next - offset;
    return { records, next, stableEnd: answer.high_watermark };
  }

  /** @param {number} from @param {number} end @returns {AsyncGenerator<Found>} */
  async *forwards(from, end = this.end) {
    for (let offset = Math.max(from, this.start); offset < end && !this.isStopped; ) {
      const { records, next } = await this.step(offset, end);
      if (next <= offset) throw new Error(`the replica of ${nameOf(this)} that responded ends at offset ${offset}`);
      yield* records;
      offset = next;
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
  }

  /**
   * Yields the records since the last call.
   * @param {boolean} maySkip Skip to the newest records if one fetch cannot hold all of them.
   */
  async *news(maySkip) {
    const logEnd = await this.findLogEnd();
    for (let fetches = 0; fetches < NEWS_FETCHES_MAX && this.followed < logEnd; fetches++) {
      const from = maySkip ? Math.max(this.followed, this.stableEnd - STEP_MAX) : this.followed;
      const { records, next, stableEnd } = await this.step(from, logEnd, 8 * STEP_BYTES);
      this.skipped += from - this.followed;
      [this.followed, this.stableEnd, this.logEnd] = [next, Math.min(stableEnd, logEnd), logEnd];
      yield* records;
      if (next >= stableEnd) return;
    }
  }
}

/** @param {Reader} reader */
export const nameOf = ({ place }) => `${place.topic}/${place.partition}`;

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
