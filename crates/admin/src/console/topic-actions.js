// The dialogs that change and delete a topic.

/** @import {MetadataTopic} from "duramen" */
import { call, Refusal } from "./api.js";
import { h } from "./dom.js";
import { href } from "./route.js";
import { ask, askToDelete, field, muted } from "./widgets.js";

/** Earlier releases stored Kafka's `compact` as these settings. */
const UNLIMITED = { retention_age: "36500d", retention_bytes: "1048576TiB" };
const LOOKS_COMPACT =
  "Kafka's clients see this topic as compact. With another retention its records are removed; " +
  "add cleanup=compact to keep them.";

/** @param {string} text */
function parseSettings(text) {
  /** @type {Map<string, string>} */
  const settings = new Map();
  for (const line of text.split(/\r?\n/).filter((line) => line.trim())) {
    const [, key, value] = line.match(/^\s*([^=\s]+)\s*=(.*)$/) ?? [];
    if (!key) throw new Error(`"${line}" is not a setting: write KEY=VALUE, for example retention_age=7d`);
    if (settings.has(key)) throw new Error(`${key} is set twice: remove one of its lines`);
    settings.set(key, value.trim());
  }
  return settings;
}

/**
 * Opens the dialog that changes a topic. It sends only the edited values, so that concurrent changes are not undone.
 * @param {MetadataTopic} topic
 */
export async function changeTopic({ name, partitions }) {
  // A client may be permitted to alter a topic that it may not describe.
  const described = await call("Admin/DescribeTopic", { name }).catch(() => undefined);
  // The button may have been pressed again meanwhile.
  if (document.querySelector("dialog")) return;
  const before = new Map(described?.settings?.values.map(({ key, value }) => [key, value]));
  const lines = [...before].map(([key, value]) => `${key}=${value}`).sort();
  const looksCompact = !before.has("cleanup") && Object.entries(UNLIMITED).every(([key, is]) => before.get(key) === is);
  const replicas = described?.replication_factor;
  /** What the node says that the entered settings delete. The user confirms that by typing the name. */
  let preview = { settings: "", text: "" };
  const fields = () => [
    h(
      "div.fields",
      {},
      field("Partitions", "partitions", { type: "number", min: partitions.length, max: 1e6, value: partitions.length }),
      field("Replicas", "replicas", { type: "number", min: 1, max: 99, value: replicas, placeholder: "unchanged" }),
    ),
    muted("Partitions can only be added. Afterwards a key may go to another partition than before."),
    h(
      "label",
      {},
      "Settings",
      h(
        "textarea",
        { name: "settings", "aria-label": "Settings", rows: 5, spellcheck: "false", placeholder: "retention_age=7d" },
        lines.join("\n"),
      ),
    ),
    muted(
      described
        ? "One KEY=VALUE on each line. Remove a line to return to the nodes' default."
        : "The current settings could not be read. Omitted settings are kept; KEY= removes one.",
    ),
    looksCompact && h("p.notice.warn", {}, LOOKS_COMPACT),
    preview.text && h("p.notice.bad", { role: "alert" }, `Nothing is changed yet, because ${preview.text}.`),
    preview.text && field(`Type "${name}" to continue`, "name", {}),
  ];
  ask(`Change ${name}`, "Save", fields, async (given) => {
    const after = parseSettings(given.settings);
    const values = [...new Set([...before.keys(), ...after.keys()])]
      .map((key) => ({ key, value: after.get(key) ?? "" }))
      .filter(({ key, value }) => value !== before.get(key));
    /**
     * Returns 0, which means "unchanged" in the request, if the number was not edited.
     * @type {(text: string, present: number | undefined) => number}
     */
    const changed = (text, present) => (Number(text) === present ? 0 : Number(text));
    try {
      await call("Admin/AlterTopic", {
        name,
        partitions: changed(given.partitions, partitions.length),
        replication_factor: changed(given.replicas, replicas),
        settings: { values },
        force: preview.settings === given.settings && given.name?.trim() === name,
      });
    } catch (error) {
      // The detailed reason is an entry's value in the encoded ErrorInfo.
      if (!(error instanceof Refusal) || !error.details.includes("\x12\x0fDELETES_RECORDS")) throw error;
      preview = { settings: given.settings, text: error.message };
      return undefined;
    }
    return `Changed the topic ${name}`;
  });
}

/** @param {string} name */
export function deleteTopic(name) {
  const consequence = () =>
    h("p.notice.bad", {}, `This deletes the topic ${name} with all its records, on every node.`);
  askToDelete(`Delete ${name}`, consequence, name, async () => {
    await call("Admin/DeleteTopic", { name });
    location.hash = href("topics");
    return `Deleted the topic ${name}`;
  });
}
