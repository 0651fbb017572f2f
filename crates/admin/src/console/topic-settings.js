// The settings of a topic: the field that edits them, and the retention that results from them.

/** @import {TopicDescription} from "duramen" */
import { call, optional } from "./api.js";
import { h } from "./dom.js";
import { lacks } from "./permissions.js";

/** @param {TopicDescription} [topic] */
export const settingsOf = (topic) => new Map(topic?.settings?.values.map(({ key, value }) => [key, value]));

/** @param {Map<string, string>} settings */
export function settingsField(settings = new Map()) {
  const lines = [...settings].map(([key, value]) => `${key}=${value}`).sort();
  const attributes = { name: "settings", "aria-label": "Settings", rows: 4, spellcheck: "false" };
  return h("label", {}, "Settings", h("textarea", attributes, lines.join("\n")));
}

/** @param {string} text */
export function parseSettings(text) {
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

/** Returns the node's settings that topics default to. They are unknown without `describe` on the cluster. */
export async function nodeDefaults() {
  const status = lacks("describe") ? undefined : await optional(call("Admin/ClusterStatus"));
  return new Map(status?.shared_settings.map(({ key, value }) => [key, value]));
}

/**
 * Describes the limits that apply to a topic, and where each comes from.
 * @type {(settings: Map<string, string>, defaults: Map<string, string>) => Record<string, string>}
 */
export function retentionOf(settings, defaults) {
  const cleanup = settings.get("cleanup") ?? "delete";
  if (!cleanup.includes("delete")) return { Retention: `does not apply, because cleanup is ${cleanup}` };
  const shown = (/** @type {string | undefined} */ value) => (value === "none" ? "unlimited" : value);
  const unknown = lacks("describe") ? "the node's default, which needs describe on * to see" : "the node's default";
  /** @param {string} key */
  const limit = (key) => {
    const common = shown(defaults.get(`log.${key}`));
    return shown(settings.get(key)) ?? (common ? `${common} (the node's default)` : unknown);
  };
  return { "Retention by age": limit("retention_age"), "Retention by size": limit("retention_bytes") };
}
