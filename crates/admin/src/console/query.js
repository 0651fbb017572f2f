// The conditions of a search for records, as the page's URL holds them. A time in the URL is in UTC, so that the URL
// finds the same records in every time zone.

/** @import {MetadataTopic} from "duramen" */
import { count, plural, time, wallClock } from "./format.js";
import { param } from "./route.js";

/** @typedef {ReturnType<typeof currentQuery>} Query */

export const currentQuery = () => ({
  text: param("text"),
  key: param("key"),
  partition: param("partition"),
  from: param("from"),
  at: param("at"),
  isRaw: !!param("bytes"),
});

/** Converts a time in the URL to the value of a field, which is in the browser's zone. @param {string} at */
export const typedTime = (at) => (Number.isNaN(Date.parse(at)) ? "" : wallClock(Date.parse(at)).replace(" ", "T"));

/** Converts the values of the search form to the parameters of the URL. @param {FormData} form */
export function paramsOf(form) {
  const [text, key, partition, from, at] = ["text", "key", "partition", "from", "at"].map(
    (name) => `${form.get(name) ?? ""}`,
  );
  const params = { text, key, partition, from, at };
  if (from !== "time" || !at) return params;
  // An unchanged field keeps the URL's time, because a local time is ambiguous in the hour when clocks are set back.
  const isUnchanged = param("from") === "time" && Date.parse(at) === Date.parse(typedTime(param("at")));
  return { ...params, at: new Date(isUnchanged ? param("at") : at).toISOString() };
}

/** Returns the time or the offset at which a search forwards begins. @param {Query} query */
export const startOf = ({ from, at }) => (from === "time" ? Date.parse(at) : from === "offset" ? Number(at) : 0);

/** @type {(query: Query, topic: MetadataTopic) => number[]} */
export const partitionsFor = (query, { partitions }) =>
  partitions.map(({ partition }) => partition).filter((partition) => ["", `${partition}`].includes(query.partition));

/** Returns why a query cannot be run, if it cannot. @type {(query: Query, topic: MetadataTopic) => string | undefined} */
export function flawOf(query, topic) {
  if (!partitionsFor(query, topic).length) {
    const existing = plural(topic.partitions.length, "partition");
    return `Partition ${query.partition} does not exist: ${topic.name} has ${existing}, numbered from 0.`;
  }
  if (!Number.isSafeInteger(startOf(query))) return `“${query.at}” is not a valid ${query.from}.`;
}

/** Says which records a query selects. @type {(query: Query, topic: MetadataTopic) => string} */
export function describe(query, { name, partitions }) {
  const { text, key, partition, from } = query;
  const all = partitions.length > 1 ? `all ${count(partitions.length)} partitions of ` : "";
  const conditions = [
    `Records in ${partition ? `partition ${partition} of ` : all}${name}`,
    key && `with the key “${key}”`,
    text && `that contain “${text}”`,
    from === "time" && `from ${time(startOf(query))} on`,
    from === "offset" && `from offset ${count(startOf(query))} on`,
  ];
  return conditions.filter(Boolean).join(" ");
}
