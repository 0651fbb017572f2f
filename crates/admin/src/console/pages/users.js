// The users that have a password, and the quotas of clients.

/** @import {UserQuota} from "duramen" */
/** @import {Page} from "../route.js" */

import { CODE, call, hasCode } from "../api.js";
import { h } from "../dom.js";
import { bytes, perSecond } from "../format.js";
import {
  ask,
  badge,
  button,
  card,
  DANGER,
  empty,
  field,
  filterBox,
  heading,
  muted,
  PRIMARY,
  paged,
  passes,
  prose,
  table,
} from "../widgets.js";

const ROWS = 50;
/** The size units that the command line accepts, largest first. @type {Record<string, number>} */
const UNITS = { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, TB: 1e12, GB: 1e9, MB: 1e6, kB: 1e3, B: 1 };

/** Formats a rate for an input field. Returns an empty string if there is no rate. @param {number} [rate] */
function typed(rate) {
  const [unit, size] = Object.entries(UNITS).find(([, size]) => (rate ?? 0) % size === 0) ?? ["B", 1];
  return rate ? `${rate / size}${unit}` : "";
}

/** Parses a rate. Empty text and `none` give 0, which removes the rate. @param {string} text */
function parseRate(text) {
  if (text === "" || text === "none") return 0;
  const [, number, unit = ""] = text.match(/^(\d+(?:\.\d+)?) *(\w+)$/) ?? [];
  const [, size] = Object.entries(UNITS).find(([name]) => name.toLowerCase() === unit.toLowerCase()) ?? [];
  const rate = Math.floor(Number(number) * Number(size));
  if (rate >= 1 && Number.isSafeInteger(rate)) return rate;
  throw new Error(`"${text}" is not a rate: write a size such as 512KiB or 1MiB, or none`);
}

/** @param {Partial<UserQuota>} quota */
const titleOf = ({ user, is_default }) => (is_default ? "the default quota" : `the quota of ${user}`);

/**
 * Opens the quota dialog, which sends only the changed rates. For a new quota it also prompts for the user.
 * @param {Partial<UserQuota>} [quota]
 * @param {boolean} isKnown Whether the user may see the current rates.
 */
function setQuota(quota, isKnown = true) {
  const before = { write: typed(quota?.write_bytes_per_second), read: typed(quota?.read_bytes_per_second) };
  const placeholder = !isKnown ? "unchanged" : quota?.is_default ? "no limit" : "the default";
  const fields = () => [
    h(
      "div.fields",
      {},
      !quota && field("User", "user", { required: true, placeholder: "of a password, token or certificate" }),
      field("Write per second", "write", { value: before.write, placeholder: quota && placeholder }),
      field("Read per second", "read", { value: before.read, placeholder: quota && placeholder }),
    ),
    muted("Record bytes per node, such as 1MiB, or none to remove a rate. The quota takes effect immediately."),
  ];
  ask(quota ? `Set ${titleOf(quota)}` : "New quota", "Save", fields, async (given) => {
    const whose = { user: quota?.user ?? given.user?.trim(), is_default: quota?.is_default };
    if (!quota && whose.user === "default")
      throw new Error("to change the default quota, press Set quota in the first row of the list");
    /** @param {"write" | "read"} flow */
    const changed = (flow) => (given[flow].trim() === before[flow] ? undefined : parseRate(given[flow].trim()));
    const [write, read] = [changed("write"), changed("read")];
    if (write === undefined && read === undefined) throw new Error("nothing was changed: change at least one rate");
    await call("Admin/SetQuota", { ...whose, write_bytes_per_second: write, read_bytes_per_second: read });
    return `Set ${titleOf(whose)}`;
  });
}

/** @param {Partial<UserQuota>} quota */
function deleteQuota(quota) {
  const { user, is_default } = quota;
  const effect = is_default ? "Only users with rates of their own stay limited." : "The default applies from now on.";
  const act = async () => {
    await call("Admin/DeleteQuota", { user, is_default });
    return `Deleted ${titleOf(quota)}`;
  };
  ask(`Delete ${titleOf(quota)}`, "Delete", () => effect, act, "danger");
}

/** @param {Partial<UserQuota>} quota @param {boolean} isKnown */
const actions = (quota, isKnown) =>
  h(
    "div.row",
    {},
    button("Set quota", () => setQuota(quota, isKnown)),
    !!(quota.write_bytes_per_second ?? quota.read_bytes_per_second) &&
      button("Delete quota", () => deleteQuota(quota), DANGER),
  );

/** @type {Page} */
export const users = () => async () => {
  /** @type {unknown[]} */
  const denials = [];
  /** @param {unknown} error */
  const unlessDenied = (error) => {
    if (!hasCode(error, CODE.denied)) throw error;
    denials.push(error);
    return undefined;
  };
  const limited = await call("Admin/ListQuotas").catch(unlessDenied);
  const listed = await call("Admin/ListUsers").catch(unlessDenied);
  if (!limited && !listed) throw denials[0];
  const quotas = limited?.quotas ?? [];
  const mechanisms = new Map(listed?.users.map(({ name, mechanisms }) => [name, mechanisms.join(", ")]));
  const byName = new Map(quotas.map((quota) => [quota.user, quota]));
  /** @type {Partial<UserQuota>[]} */
  const all = [...new Set(["", ...mechanisms.keys(), ...byName.keys()])]
    .sort()
    .map((user) => byName.get(user) ?? { user, is_default: !user });
  /** @param {"write_bytes_per_second" | "read_bytes_per_second"} flow */
  const rate = (flow) => (/** @type {Partial<UserQuota>} */ quota) => {
    const [own, common] = [quota[flow], all[0][flow]];
    return own ? perSecond(bytes)(own) : muted(common ? `${perSecond(bytes)(common)} by default` : "no limit");
  };
  return () => {
    const { rows, pager } = paged(
      all.filter(({ user }) => passes(user || "default")),
      ROWS,
    );
    const list = table(
      "Users",
      rows,
      {
        User: ({ user }) => (user ? prose(user) : badge("default for all users", "accent")),
        ...(listed && { Password: ({ user = "" }) => prose(muted(mechanisms.get(user) ?? "–")) }),
        ...(limited && { "#Write": rate("write_bytes_per_second"), "#Read": rate("read_bytes_per_second") }),
        Actions: (quota) => actions(quota, !!limited),
      },
      { key: ({ user }) => `user ${user}` },
    );
    return [
      heading(
        "Users and quotas",
        "A quota limits the bytes of records that a client writes and reads at each node",
        filterBox("Filter users"),
        button("New quota", () => setQuota(), PRIMARY),
      ),
      !listed && h("p.notice", {}, "Users without a quota are listed only with the admin permission."),
      !limited && h("p.notice", {}, "Quotas, and users without a password, are listed only with describe on *."),
      card("", list, pager),
      listed?.users.length === 0 && card("", empty("No user has a password yet.", "duramen user add NAME")),
    ];
  };
};
