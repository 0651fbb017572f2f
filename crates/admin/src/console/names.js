// Looks up node names for actor paths and alert subjects, which only contain node ids. The node named n3 may have id 2.

import { call } from "./api.js";

/** @type {Map<number, string>} */
const names = new Map();
let isNameMissing = true;

/** Fetches the node names on first use, and again whenever a lookup has missed. */
export async function learnNames() {
  if (!isNameMissing) return;
  const { nodes } = await call("Log/Metadata");
  for (const { id, name } of nodes) names.set(id, name);
  isNameMissing = false;
}

/**
 * Adds the node's name to `label` if `subject` is a node, such as `node 2`, or the path of a replicator.
 * @param {string} subject
 */
export function withNodeName(subject, label = subject) {
  const [, ofAlert, ofPath] = subject.match(/^node (\d+)$|(?:^|\/)replicators\/n(\d+)$/) ?? [];
  const id = Number(ofAlert ?? ofPath);
  const name = names.get(id);
  if (id && !name) isNameMissing = true;
  if (!name) return label;
  return ofAlert ? `${name} (${label})` : `${label} (to ${name})`;
}
