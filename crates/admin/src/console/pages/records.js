// The records of a topic: browse, search, and follow.

/** @import {MetadataTopic} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */
/** @import {Found} from "../scan.js" */

import { omissions, progress, scope } from "../coverage.js";
import { shown } from "../decode.js";
import { h } from "../dom.js";
import { exportResults } from "../export.js";
import { exactTime, ZONE } from "../format.js";
import { findTopic } from "../gather.js";
import { inspect, preview } from "../payload.js";
import { paramsOf, typedTime } from "../query.js";
import { param, pushParams, redraw, setParams } from "../route.js";
import { Search } from "../search.js";
import { badge, button, choice, code, empty, facts, field, form, link, muted, problem, table } from "../widgets.js";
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
function currentValue(topic, { current, rows, query }) {
  // A key with a schema is shown decoded, but a lookup of that text cannot find it. Do not report it as missing.
  if (!current || (!current.found && rows.some((record) => record.decoded?.key))) return undefined;
  const { found, newest, partition, version, other_partitions } = current;
  const about =
    found && newest
      ? facts({
          "Current value": button(preview(shown(newest, "value")), () => show(topic, newest), { class: "link" }),
          Version: code(version),
          ...(other_partitions.length && {
            "From partition": `${partition}`,
            "Also in partitions": other_partitions.join(", "),
          }),
        })
      : muted(`This key has no current value${query.partition && ` in partition ${query.partition}`}.`);
  return h("section.card", { "aria-label": "Current value" }, about);
}

/** Tells a decoded value from text that only looks like one. @param {Found} record */
function schemaOf({ value, decoded }) {
  if (decoded?.value?.json) return muted(`schema ${decoded.value.id}`);
  return value && badge(decoded?.value ? "not decoded" : "no schema", "warn");
}

/** Explains an empty list. It claims that there is no match only if all was read. @param {Search} search */
function noRows(search) {
  const { topic, query, readers, isRunning, isFinished, rest } = search;
  if (isRunning) return empty("Searching…");
  if (omissions(search).length) return empty("No match in what could be read. The search is incomplete.");
  if (!isFinished) return empty(`No match so far.${rest && !param("live") ? " Read more to continue." : ""}`);
  if (readers.some(({ start, followed }) => start < followed)) return empty("No record found.");
  if (readers.some(({ start }) => start > 0))
    return empty("No records to show: they were deleted, or their transactions were aborted.");
  const partition = query.partition && ` --partition ${query.partition}`;
  return empty("No records yet.", `echo hello | duramen produce ${topic.name}${partition}`);
}

/** @param {Search} search */
function results(search) {
  const { topic, rows, rest, isRunning, flaw } = search;
  if (flaw) return problem(flaw);
  const list = table(
    "Records",
    rows,
    {
      "#Offset": (record) => button(record.offset, () => show(topic.name, record), { class: "link cover" }),
      "#Partition": ({ partition }) => partition,
      Time: ({ timestamp_ms }) => muted(exactTime(timestamp_ms)),
      ...(rows.some(({ decoded }) => decoded?.value) && { Schema: schemaOf }),
      Key: (record) => preview(shown(record, "key")),
      Value: (record) => preview(shown(record, "value")),
    },
    { none: noRows(search), key: ({ partition, offset }) => `${partition}/${offset}` },
  );
  const more = rest && !param("live") && button("Read more", () => search.more(), { "aria-disabled": `${isRunning}` });
  return [
    h("div.stack", {}, scope(search), omissions(search)),
    currentValue(topic.name, search),
    h("section.card.records", {}, list, h("div.row.foot", {}, muted(progress(search)), more)),
  ];
}

/** @type {Page} */
export function records(left) {
  const name = param("topic");
  /** @type {Search | undefined} */
  let search;
  let isNew = true;
  /** What the form shows, before it is submitted. */
  let from = param("from");
  left.addEventListener("abort", () => search?.stop());

  /**
   * Moves what the form shows into the URL, so that no button ignores what was typed. Returns whether it is valid.
   * @param {Record<string, string>} changed
   */
  const apply = (changed = {}) => {
    const fields = /** @type {HTMLFormElement} */ (document.querySelector("main form"));
    if (!changed.live && !fields.reportValidity()) return false;
    const params = { ...paramsOf(new FormData(fields)), live: from ? "" : param("live"), ...changed };
    from = params.from;
    if (pushParams(params)) isNew = true;
    fields.reset();
    return true;
  };
  const searchAgain = () => {
    isNew = true;
    apply();
  };
  /** @param {{target: HTMLSelectElement}} event */
  const oninput = ({ target }) => {
    from = target.value;
    redraw();
  };
  const switchLive = () => (param("live") ? setParams({ live: "" }) : apply({ live: "1", from: "", at: "" }));
  const stored = () => {
    isNew ||= !param("live");
  };
  /** @param {MetadataTopic} topic */
  const searchForm = (topic) => {
    const partitions = new Set([...topic.partitions.map(({ partition }) => `${partition}`), param("partition")]);
    const at = from === param("from") ? param("at") : "";
    return form(
      "fields",
      searchAgain,
      field("Contains", "text", { type: "search", value: param("text"), placeholder: "any text" }),
      field("Key is", "key", { value: param("key"), placeholder: "any key" }),
      choice("Partition", "partition", [["", "All"], ...[...partitions].filter(Boolean).map((number) => [number])]),
      choice("Start at", "from", Object.entries(STARTS), { oninput }),
      from === "time" &&
        field(`Time (${ZONE})`, "at", { type: "datetime-local", step: 1, required: true, value: typedTime(at) }),
      from === "offset" && field("Offset", "at", { type: "number", min: 0, required: true, value: at }),
      h(
        "div.row",
        {},
        h("button", {}, "Search"),
        button("Live tail", switchLive, { "aria-pressed": `${!!param("live")}` }),
        (!!param("bytes") || search?.rows.some((record) => record.decoded)) &&
          button("Show bytes", () => apply({ bytes: param("bytes") ? "" : "1" }), {
            "aria-pressed": `${!!param("bytes")}`,
          }),
        button("Download results", () => apply() && exportResults(topic)),
      ),
    );
  };

  return async () => {
    const { topic } = await findTopic(name);
    if (isNew || !search?.readers.length || search.topic.id !== topic.id) {
      isNew = false;
      const next = await new Search(topic).open();
      search?.stop();
      search = next;
      if (!left.aborted) search.more();
      if (!left.aborted) search.lookUp();
    } else if (param("live")) await search.follow(topic);
    return () => [topicHeading(topic, stored), searchForm(topic), search && results(search)];
  };
}
