// The records of a topic: browse, search, and follow.

/** @import {MetadataTopic} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */
/** @import {Found} from "../scan.js" */

import { call, optional } from "../api.js";
import { shown } from "../decode.js";
import { h } from "../dom.js";
import { exportResults } from "../export.js";
import { count, exactTime, plural, sum } from "../format.js";
import { findTopic } from "../gather.js";
import { inspect, preview } from "../payload.js";
import { param, redraw, setParams } from "../route.js";
import { LINEARIZABLE } from "../scan.js";
import { Search } from "../search.js";
import { button, choice, code, empty, facts, field, form, link, muted, problem, table, warnings } from "../widgets.js";
import { topicHeading } from "./topic.js";

const STARTS = { "": "Newest", oldest: "Oldest", time: "A time", offset: "An offset" };

/** @type {(topic: string, record: Found) => void} */
function show(topic, record) {
  const { partition, offset, timestamp_ms, value, headers, decoded } = record;
  const { id, json, error } = decoded?.value ?? {};
  const about = () => ({
    Time: exactTime(timestamp_ms),
    Key: preview(shown(record, "key")),
    ...(id && { Schema: link(`id ${id}`, "schema", { id }) }),
    ...(error && { "Not decoded": error }),
    ...(decoded?.key?.error && { "Key not decoded": decoded.key.error }),
    ...(headers.length && { Headers: headers.map((one) => h("div", {}, code(`${one.key}=`), preview(one.value))) }),
  });
  inspect(`${topic}/${partition} at offset ${offset}`, about, value, json);
}

/** @type {(topic: string, search: Search) => Child} */
function currentValue(topic, { current, rows }) {
  // A key with a schema is shown decoded, but a lookup of that text cannot find it. Do not report it as missing.
  if (!current || (!current.found && rows.some((record) => record.decoded?.key))) return undefined;
  const { found, newest, version, other_partitions } = current;
  const about =
    found && newest
      ? facts({
          "Current value": button(preview(shown(newest, "value")), () => show(topic, newest), { class: "link" }),
          Version: code(version),
          ...(other_partitions.length && { "Also in partitions": other_partitions.join(", ") }),
        })
      : muted("This key has no current value.");
  return h("section.card", { "aria-label": "Current value" }, about);
}

/** @type {(topic: string, search: Search) => Child} */
function results(topic, search) {
  const { rows, read, rest, isRunning, error, missing } = search;
  const skipped = sum(search.readers, (reader) => reader.skipped);
  const passed = search.key ? sum(search.readers, (reader) => reader.passed) : read;
  const isBlank = !passed && !isRunning && !missing.length && !param("from");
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
      Key: (record) => preview(shown(record, "key")),
      Value: (record) => preview(shown(record, "value")),
    },
    { none, key: ({ partition, offset }) => `${partition}/${offset}` },
  );
  const summary = [
    `${count(rows.length)} shown of ${plural(passed, search.key ? "offset" : "record")} read`,
    skipped > 0 && `; ${count(skipped)} skipped to keep up`,
  ];
  const more = rest && !param("live") && button("Read more", () => search.more(), { "aria-disabled": `${isRunning}` });
  return [
    problem(error),
    warnings(missing),
    currentValue(topic, search),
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
  /**
   * Waits until this node can read a newly produced record, because a follower gets it shortly after the leader.
   * @param {number} partition
   */
  const stored = async (partition) => {
    await optional(call("Log/FetchOnce", { topic: name, partition, end: true, consistency: LINEARIZABLE }));
    isNew ||= !param("live");
  };
  /** @param {MetadataTopic} topic */
  const searchForm = (topic) =>
    form(
      "fields",
      (values) => again({ at: "", ...values, live: from ? "" : param("live") }),
      field("Contains", "text", { type: "search", value: param("text"), placeholder: "any text" }),
      field("Key is", "key", { value: param("key"), placeholder: "any key" }),
      choice("Partition", "partition", [["", "All"], ...topic.partitions.map(({ partition }) => [`${partition}`])]),
      choice("Start at", "from", Object.entries(STARTS), { oninput }),
      from === "time" && field("Time", "at", { type: "datetime-local", step: 1, required: true, value: param("at") }),
      from === "offset" && field("Offset", "at", { type: "number", min: 0, required: true, value: param("at") }),
      h(
        "div.row",
        {},
        h("button", {}, "Search"),
        button("Live tail", switchLive, { "aria-pressed": `${!!param("live")}` }),
        (!!param("bytes") || search.rows.some((record) => record.decoded)) &&
          button("Show bytes", () => again({ bytes: param("bytes") ? "" : "1" }), {
            "aria-pressed": `${!!param("bytes")}`,
          }),
        button("Download results", () => exportResults(topic)),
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
      // The lookup is not awaited, because in a large topic it takes as long as the search.
      if (!left.aborted) search.lookUp(topic).catch(() => {});
    } else if (param("live")) await search.follow(topic);
    return () => [topicHeading(topic, stored), searchForm(topic), results(name, search)];
  };
}
