// The names of nodes, for paths and subjects that have only their numbers. The node named n3 may be node 2.

import { call } from "./api.js";

/** @type {Map<number, string>} */
const names = new Map();
let isNameMissing = true;

/** Asks for the names, at first and whenever one was missing. */
export async function learnNames() {
  if (!isNameMissing) return;
  const { nodes } = await call("Log/Metadata");
  for (const { id, name } of nodes) names.set(id, name);
  isNameMissing = false;
}

/** Adds the name to `node 2`, and to the path of a replicator. `label` is what is shown of it. @param {string} subject */
export function withNodeName(subject, label = subject) {
  const [, ofAlert, ofPath] = subject.match(/^node (\d+)$|(?:^|\/)replicators\/n(\d+)$/) ?? [];
  const id = Number(ofAlert ?? ofPath);
  const name = names.get(id);
  if (id && !name) isNameMissing = true;
  if (!name) return label;
  return ofAlert ? `${name} (${label})` : `${label} (to ${name})`;
}
