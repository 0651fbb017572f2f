// The records of a topic: browse, search, and follow. A search reads the records and compares them here.

/** @import {MetadataTopic} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */
/** @import {Found} from "../scan.js" */

import { call, optional } from "../api.js";
import { h } from "../dom.js";
import { count, exactTime, plural, sum } from "../format.js";
import { findTopic } from "../gather.js";
import { inspect, preview, text } from "../payload.js";
import { param, redraw, setParams } from "../route.js";
import { merged, Reader, sizeOf } from "../scan.js";
import { button, choice, code, empty, field, form, muted, problem, table, warnings } from "../widgets.js";
import { topicHeading } from "./topic.js";

/** A search pauses at the first of these limits, until the user asks for more. */
const STEP = { matches: 50, records: 200_000, bytes: 128 << 20 };
/** The page drops rows beyond these limits. */
const KEPT = { records: 500, bytes: 256 << 20 };

const STARTS = { "": "Newest", oldest: "Oldest", time: "A time", offset: "An offset" };
const LINEARIZABLE = 1;

class Search {
  /** @type {Found[]} */ rows = [];
  /** @type {Reader[]} */ readers = [];
  /** Why partitions cannot be read. @type {string[]} */ missing = [];
  /** The records yet to be read; not set at their end. @type {AsyncGenerator<Found> | undefined} */ rest;
  /** @type {unknown} */ error;
  read = 0;
  isRunning = false;
  key = param("key");
  text = param("text").toLowerCase();

  /** @param {MetadataTopic} topic */
  async open(topic) {
    const [from, at] = [param("from"), param("at")];
    const wanted = topic.partitions.filter(({ partition }) => ["", `${partition}`].includes(param("partition")));
    for (const opened of await Promise.allSettled(wanted.map(({ partition }) => new Reader(topic, partition).open()))) {
      if (opened.status === "fulfilled") this.readers.push(opened.value);
      else if (!this.missing.includes(opened.reason.message)) this.missing.push(opened.reason.message);
    }
    const sources = this.readers.map((reader) => {
      if (from === "time") return reader.since(Date.parse(at) || 0);
      return from ? reader.forwards(Number.parseInt(at, 10) || 0) : reader.backwards();
    });
    this.rest = merged(sources, from ? 1 : -1);
  }

  /** @param {Found} record */
  matches({ key, value, headers }) {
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

  /** @param {string} topic */
  async follow(topic) {
    const described = await optional(call("Log/Describe", { topic }));
    const ends = new Map(described?.partitions.map(({ id, high_watermark }) => [id, high_watermark]));
    const behind = this.readers.filter(({ place, followed }) => ends.get(place.partition) !== followed);
    const answers = await Promise.allSettled(behind.map((reader) => reader.news()));
    const news = answers.flatMap((answer) => (answer.status === "fulfilled" ? answer.value : []));
    this.error = answers.find((answer) => answer.status === "rejected")?.reason;
    this.read += news.length;
    const found = news.filter((record) => this.matches(record)).sort((a, b) => a.timestamp_ms - b.timestamp_ms);
    this.rows.unshift(...found.slice(-KEPT.records).reverse());
    // Older records would no longer join those that are kept.
    if (this.isFull()) this.stop();
    while (this.isFull()) this.rows.pop();
  }

  isFull() {
    return this.rows.length > KEPT.records || sum(this.rows, sizeOf) > KEPT.bytes;
  }

  stop() {
    this.rest = undefined;
  }
}

/** @type {(topic: string, record: Found) => void} */
function show(topic, { partition, offset, timestamp_ms, key, value, headers }) {
  const about = () => ({
    Time: exactTime(timestamp_ms),
    Key: preview(key),
    ...(headers.length && { Headers: headers.map((one) => h("div", {}, code(`${one.key}=`), preview(one.value))) }),
  });
  inspect(`${topic}/${partition} at offset ${offset}`, about, value);
}

/** @type {(topic: string, search: Search) => Child} */
function results(topic, search) {
  const { rows, read, rest, isRunning, error, missing } = search;
  const skipped = sum(search.readers, (reader) => reader.skipped);
  const isBlank = !read && !isRunning && !missing.length && !param("from");
  const none = isBlank
    ? empty("No records yet.", `echo hello | duramen produce ${topic}`)
    : empty(isRunning ? "Searching…" : `No record found${rest ? " so far" : ""}.`);
  const list = table(
    "Records",
    rows,
    {
      "#Offset": (record) => button(record.offset, () => show(topic, record), { class: "link cover" }),
      "#Partition": ({ partition }) => partition,
      Time: ({ timestamp_ms }) => muted(exactTime(timestamp_ms)),
      Key: ({ key }) => preview(key),
      Value: ({ value }) => preview(value),
    },
    { none, key: ({ partition, offset }) => `${partition}/${offset}` },
  );
  const summary = [
    `${count(rows.length)} shown of ${plural(read, "record")} read`,
    skipped > 0 && `; ${count(skipped)} skipped to keep up`,
  ];
  const more = rest && !param("live") && button("Read more", () => search.more(), { "aria-disabled": `${isRunning}` });
  return [
    problem(error),
    warnings(missing),
    h("section.card.records", {}, list, h("div.row.foot", {}, muted(summary), more)),
  ];
}

/** @type {Page} */
export function records(left) {
  const name = param("topic");
  let search = new Search();
  let isNew = true;
  /** What the form shows, before it is submitted. */
  let from = param("from");
  left.addEventListener("abort", () => search.stop());

  /** @param {Record<string, string>} params */
  const again = (params) => {
    isNew = true;
    setParams(params);
  };
  /** @param {{target: HTMLSelectElement}} event */
  const oninput = ({ target }) => {
    from = target.value;
    redraw();
  };
  const switchLive = () => {
    if (param("live")) return setParams({ live: "" });
    from = "";
    document.querySelector("form")?.reset();
    again({ live: "1", from, at: "" });
  };
  /** A follower has the record a moment after its leader. @param {number} partition */
  const stored = async (partition) => {
    await optional(call("Log/FetchOnce", { topic: name, partition, end: true, consistency: LINEARIZABLE }));
    isNew ||= !param("live");
  };
  /** @param {MetadataTopic} topic */
  const searchForm = ({ partitions }) =>
    form(
      "fields",
      (values) => again({ at: "", ...values, live: from ? "" : param("live") }),
      field("Contains", "text", { type: "search", value: param("text"), placeholder: "any text" }),
      field("Key is", "key", { value: param("key"), placeholder: "any key" }),
      choice("Partition", "partition", [["", "All"], ...partitions.map(({ partition }) => [`${partition}`])]),
      choice("Start at", "from", Object.entries(STARTS), { oninput }),
      from === "time" && field("Time", "at", { type: "datetime-local", step: 1, required: true, value: param("at") }),
      from === "offset" && field("Offset", "at", { type: "number", min: 0, required: true, value: param("at") }),
      h(
        "div.row",
        {},
        h("button", {}, "Search"),
        button("Live tail", switchLive, { "aria-pressed": `${!!param("live")}` }),
      ),
    );

  return async () => {
    const { topic } = await findTopic(name);
    if (isNew || search.readers.length === 0) {
      isNew = false;
      search.stop();
      const next = new Search();
      await next.open(topic);
      search = next;
      if (!left.aborted) search.more();
    } else if (param("live")) await search.follow(name);
    return () => [topicHeading(topic, stored), searchForm(topic), results(name, search)];
  };
}
