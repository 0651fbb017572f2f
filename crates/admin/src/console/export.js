// Downloads all results of a search, in the formats of `duramen consume --format json` and `--format csv`.

/** @import {MetadataTopic} from "duramen" */
/** @import {Child} from "./dom.js" */
/** @import {Found} from "./scan.js" */
/** @import {Asking} from "./widgets.js" */
import { optional } from "./api.js";
import { omissions, unreadable } from "./coverage.js";
import { shown } from "./decode.js";
import { h } from "./dom.js";
import { count, plural, bytes as size } from "./format.js";
import { findTopic } from "./gather.js";
import { CSV_HEADER, csvLine, jsonLine } from "./lines.js";
import { download } from "./payload.js";
import { currentQuery, describe } from "./query.js";
import { sizeOf } from "./scan.js";
import { Search } from "./search.js";
import { ask, choice, code, muted } from "./widgets.js";

/** The file is built in the browser's memory. */
const FILE_MAX = { records: 100_000, bytes: 64 << 20 };
const PROGRESS_MS = 250;

/** @type {Record<string, {label: string, extension: string, header?: string, line: (record: Found) => string}>} */
const FORMATS = {
  jsonl: { label: "JSON Lines", extension: "jsonl", line: jsonLine },
  csv: {
    label: "CSV, for spreadsheets",
    extension: "csv",
    header: CSV_HEADER,
    line: (record) => csvLine({ ...record, key: shown(record, "key"), value: shown(record, "value") }),
  },
  exact: { label: "Exact copy", extension: "jsonl", line: (record) => jsonLine({ ...record, decoded: undefined }) },
};

/** @type {(search: Search, line: (record: Found) => string, asking: Asking) => Promise<string[]>} */
async function matchingLines(search, line, { draw, isOpen }) {
  await search.open(true);
  if (search.flaw || search.missing.length) throw new Error(search.flaw ?? unreadable(search.missing).join("; "));
  const lines = [];
  let [bytes, drawnAt] = [0, performance.now()];
  for await (const record of search.rest ?? []) {
    if (!isOpen()) break;
    if (performance.now() - drawnAt > PROGRESS_MS) {
      drawnAt = performance.now();
      draw();
    }
    if (!search.examine(record)) continue;
    bytes += sizeOf(record);
    if (lines.length === FILE_MAX.records || bytes > FILE_MAX.bytes) {
      const limit = `${plural(FILE_MAX.records, "record")} or ${size(FILE_MAX.bytes)}`;
      throw new Error(`the results exceed ${limit}; narrow the search, or use duramen consume`);
    }
    lines.push(line(record));
  }
  return search.query.from ? lines : lines.reverse();
}

/**
 * Opens a dialog that reruns the page's search to its end and saves the results. It saves nothing if a read fails, and
 * stays open to say so if the file lacks records for another reason.
 * @param {MetadataTopic} topic
 */
export function exportResults(topic) {
  /** The search that is running. @type {Search | undefined} */
  let search;
  /** @type {Child} */
  let outcome;
  const options = Object.entries(FORMATS).map(([name, { label }]) => [name, label]);
  const fields = () => [
    h("p.scope", {}, `${describe(currentQuery(), topic)}, oldest first, including those that the page does not show.`),
    choice("Format", "format", options),
    muted([
      currentQuery().isRaw
        ? "Records are not decoded. "
        : "JSON Lines and CSV have decoded records, as the page does. ",
      "In CSV, a cell that looks like a formula gets an apostrophe. An exact copy keeps the stored bytes, for ",
      code("duramen produce --input records"),
      ".",
    ]),
    h("div.stack", { role: "status" }, search ? muted(`${count(search.read)} records read…`) : outcome),
  ];
  ask("Download results", "Download", fields, async ({ format }, asking) => {
    const { extension, header = "", line } = FORMATS[format];
    try {
      outcome = undefined;
      // If the topic cannot be looked up again, the first read fails with a more precise reason.
      search = new Search((await optional(findTopic(topic.name)))?.topic ?? topic);
      const lines = await matchingLines(search, line, asking);
      if (!asking.isOpen()) return;
      download(`${topic.name}.${extension}`, header + lines.join(""));
      const [saved, notices] = [`Saved ${plural(lines.length, "record")}`, omissions(search)];
      if (!notices.length) return saved;
      outcome = [h("p", {}, `${saved}, but note:`), notices];
    } catch (error) {
      throw new Error(`nothing was saved: ${/** @type {Error} */ (error).message}`);
    } finally {
      search = undefined;
    }
  });
}
