// The dialogs that create, change and delete a topic.

/** @import {MetadataTopic} from "duramen" */
import { call, hasReason } from "./api.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { partitionsOf } from "./gather.js";
import { href } from "./route.js";
import { nodeDefaults, parseSettings, retentionOf, settingsField, settingsOf } from "./topic-settings.js";
import { ask, askToDelete, checkName, facts, field, muted, nameField, problem } from "./widgets.js";

/** Earlier releases stored Kafka's `compact` as these settings. */
const UNLIMITED = { retention_age: "36500d", retention_bytes: "1048576TiB" };
const LOOKS_COMPACT =
  "Kafka's clients see this topic as compact. With another retention its records are removed; " +
  "add cleanup=compact to keep them.";

const SYNTAX = "One KEY=VALUE on each line, such as retention_age=7d or cleanup=compact.";

export function createTopic() {
  const fields = () => [
    field("Name", "name", { required: true }),
    h(
      "div.fields",
      {},
      field("Partitions", "partitions", { type: "number", min: 1, max: 1e6, value: 1 }),
      field("Replicas", "replicas", { type: "number", min: 1, max: 99, placeholder: "the node's default" }),
    ),
    settingsField(),
    muted(`${SYNTAX} Omitted settings have the node's default.`),
  ];
  ask("New topic", "Create", fields, async ({ name, partitions, replicas, settings }) => {
    await call("Admin/CreateTopic", {
      name,
      partitions: Number(partitions),
      replication_factor: Number(replicas),
      settings: { values: [...parseSettings(settings)].map(([key, value]) => ({ key, value })) },
    });
    return `Created the topic ${name}`;
  });
}

/**
 * Opens the dialog that changes a topic. It sends only the edited values, so that concurrent changes are not undone.
 * A change that cannot be undone needs the topic's name.
 * @param {MetadataTopic} topic
 */
export async function changeTopic(topic) {
  const { name, partitions } = topic;
  // A client may be permitted to alter a topic that it may not describe.
  const [described, defaults] = await Promise.all([
    call("Admin/DescribeTopic", { name }).catch(() => undefined),
    nodeDefaults(),
  ]);
  // The button may have been pressed again meanwhile.
  if (document.querySelector("dialog")) return;
  const before = settingsOf(described);
  const looksCompact = !before.has("cleanup") && Object.entries(UNLIMITED).every(([key, is]) => before.get(key) === is);
  const replicas = described?.replication_factor;
  let wanted = partitions.length;
  let losesReplicas = false;
  /** What the node says that the entered settings delete. @type {{settings: string, text: string} | undefined} */
  let preview;
  const needsName = () => wanted > partitions.length || losesReplicas || !!preview;
  /** @param {import("./widgets.js").Asking} asking */
  const fields = ({ draw }) => {
    /** @param {{target: HTMLInputElement}} event */
    const oninput = ({ target }) => {
      if (target.name === "partitions") wanted = Number(target.value);
      if (target.name === "replicas") losesReplicas = !!target.value && Number(target.value) < (replicas ?? Infinity);
      if (target.name === "settings") preview = undefined;
      draw();
    };
    const growth =
      `This goes from ${partitions.length} to ${wanted} partitions, which cannot be undone. ` +
      "A key may then go to another partition than its earlier records.";
    return [
      h(
        "div.fields",
        { oninput },
        field("Partitions", "partitions", {
          type: "number",
          min: partitions.length,
          max: 1e6,
          value: partitions.length,
        }),
        field("Replicas", "replicas", { type: "number", min: 1, max: 99, value: replicas, placeholder: "unchanged" }),
      ),
      wanted > partitions.length && h("p.notice.warn", { role: "status" }, growth),
      losesReplicas && h("p.notice.warn", { role: "status" }, "The nodes delete the surplus copies within seconds."),
      described && facts(retentionOf(before, defaults)),
      h("div", { oninput }, settingsField(before)),
      muted(
        described
          ? `${SYNTAX} Remove a line to return to the node's default.`
          : "The current settings could not be read. Omitted settings are kept; KEY= removes one.",
      ),
      looksCompact && h("p.notice.warn", {}, LOOKS_COMPACT),
      problem(preview && `Nothing is changed yet, because ${preview.text}`),
      // The key empties the field, so that a name typed for the partitions does not also confirm the deletion.
      needsName() && h("div", { "data-key": `${!!preview}` }, nameField(name)),
    ];
  };
  ask(`Change ${name}`, "Save", fields, async (given) => {
    const after = parseSettings(given.settings);
    if (needsName()) checkName(given, name, "nothing was changed");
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
        force: preview?.settings === given.settings,
      });
    } catch (error) {
      if (!hasReason(error, "DELETES_RECORDS")) throw error;
      const { records } = await partitionsOf(topic);
      const extent = records === undefined ? "" : ` Up to ${plural(records, "record")} may be deleted.`;
      preview = { settings: given.settings, text: `${/** @type {Error} */ (error).message}.${extent}` };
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
    const { kept } = await call("Admin/DeleteTopic", { name });
    location.hash = href("topics");
    return `Deleted the topic ${name}${kept ? `. To undo that, run: duramen topic undelete ${name}` : ""}`;
  });
}
