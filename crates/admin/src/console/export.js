// Downloads all results of a search, in the formats of `duramen consume --format json` and `--format csv`.

/** @import {MetadataTopic} from "duramen" */
/** @import {Found} from "./scan.js" */
/** @import {Asking} from "./widgets.js" */
import { count, plural, bytes as size } from "./format.js";
import { CSV_HEADER, csvLine, jsonLine } from "./lines.js";
import { download } from "./payload.js";
import { param } from "./route.js";
import { sizeOf } from "./scan.js";
import { Search } from "./search.js";
import { ask, choice, muted } from "./widgets.js";

/** The file is built in the browser's memory. */
const FILE_MAX = { records: 100_000, bytes: 64 << 20 };
const PROGRESS_MS = 250;

/** @type {(search: Search, line: (record: Found) => string, asking: Asking) => Promise<string[]>} */
async function matchingLines(search, line, { draw, isOpen }) {
  const lines = [];
  let [bytes, drawnAt] = [0, performance.now()];
  for await (const record of search.rest ?? []) {
    if (!isOpen()) break;
    search.read++;
    if (performance.now() - drawnAt > PROGRESS_MS) {
      drawnAt = performance.now();
      draw();
    }
    if (!search.matches(record)) continue;
    bytes += sizeOf(record);
    if (lines.length === FILE_MAX.records || bytes > FILE_MAX.bytes) {
      const limit = `${plural(FILE_MAX.records, "record")} or ${size(FILE_MAX.bytes)}`;
      throw new Error(`nothing was saved: the results exceed ${limit}; narrow the search, or use duramen consume`);
    }
    lines.push(line(record));
  }
  return lines;
}

/**
 * Opens a dialog that reruns the page's search to its end and saves the results. It never saves a partial file.
 * @param {MetadataTopic} topic
 */
export function exportResults(topic) {
  let search = new Search();
  const fields = () => [
    choice("Format", "format", [
      ["jsonl", "JSON Lines: lossless, and readable by duramen produce --input records"],
      ["csv", "CSV: for spreadsheets; a cell that looks like a formula gets an apostrophe"],
    ]),
    muted(
      search.read
        ? `${count(search.read)} records read…`
        : "The file contains all matching records, oldest first, including those that the page does not show yet.",
    ),
  ];
  ask("Download results", "Download", fields, async ({ format }, asking) => {
    const isNewestFirst = !param("from");
    search = new Search();
    await search.open(topic);
    if (search.missing.length) throw new Error(`nothing was saved: ${search.missing.join("; ")}`);
    const lines = await matchingLines(search, format === "csv" ? csvLine : jsonLine, asking).finally(() => {
      search.read = 0;
    });
    if (!asking.isOpen()) return;
    if (isNewestFirst) lines.reverse();
    download(`${topic.name}.${format}`, (format === "csv" ? CSV_HEADER : "") + lines.join(""));
    return `Saved ${plural(lines.length, "record")}`;
  });
}
