// Finds out which of the permissions that whole pages need the user lacks. Only an admin may ask the node directly, so
// this tries one cheap request for each permission.

import { CODE, call, denied, hasCode } from "./api.js";

/** Each denied request adds a line to the audit log, so denials are kept for a long time. */
const KEPT_MS = 300_000;
/** The permissions are on `*`, except `services`, which is `describe` on `_services`. */
const PROBES = /** @type {const} */ ({
  describe: "Admin/ListQuotas",
  observe: "Observe/GetLogLevels",
  admin: "Admin/ListUsers",
  services: "Admin/ListServices",
});
/** @typedef {keyof typeof PROBES} Permission */

/** @type {Set<string>} */
const lacking = new Set();
let learntAt = -Infinity;

/** Whether the node has denied this permission. @param {Permission} permission */
export const lacks = (permission) => lacking.has(permission);

/** Forgets all denials, so that the requests are tried again. */
export function forgetDenials() {
  denied.clear();
  learntAt = -Infinity;
}

/** Tries the permissions, unless that was done recently. */
export async function learnPermissions() {
  if (performance.now() - learntAt < KEPT_MS) return;
  if (learntAt > -Infinity) denied.clear();
  learntAt = performance.now();
  const probes = Object.entries(PROBES).map(async ([permission, method]) => {
    const error = await call(method).catch((error) => error);
    if (hasCode(error, CODE.denied)) lacking.add(permission);
    else lacking.delete(permission);
  });
  await Promise.all(probes);
}
