// The users that have a password, and the quotas of clients.

/** @import {UserQuota} from "duramen" */
/** @import {Page} from "../route.js" */

import { CODE, call, hasCode } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, perSecond } from "../format.js";
import {
  ask,
  badge,
  button,
  card,
  DANGER,
  empty,
  field,
  filterBox,
  footnote,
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

/** Parses a number of requests like {@link parseRate}. @param {string} text */
function parseRequests(text) {
  if (text === "" || text === "none") return 0;
  if (/^[1-9]\d{0,14}$/.test(text)) return Number(text);
  throw new Error(`"${text}" is not a number of requests: write a whole number above zero, or none`);
}

/** @param {Partial<UserQuota>} quota */
function titleOf({ user, is_default, client_id }) {
  const whose = is_default ? "the default quota" : user ? `the quota of ${user}` : "the shared quota";
  if (!client_id) return whose;
  return client_id === "*" ? `${whose} for each client id` : `${whose} for the client id ${client_id}`;
}

/**
 * Opens the quota dialog, which sends only the changed rates. For a new quota it also prompts for the user.
 * @param {Partial<UserQuota>} [quota]
 * @param {boolean} isKnown Whether the user may see the current rates.
 */
function setQuota(quota, isKnown = true) {
  const before = {
    write: typed(quota?.write_bytes_per_second),
    read: typed(quota?.read_bytes_per_second),
    requests: `${quota?.requests_per_second ?? ""}`,
  };
  const unset = quota?.client_id ? "none of its own" : quota?.is_default ? "no limit" : "the default";
  const placeholder = isKnown ? unset : "unchanged";
  const fields = () => [
    h(
      "div.fields",
      {},
      !quota && field("User", "user", { required: true, placeholder: "of a password, token or certificate" }),
      !quota && field("Client id", "client_id", { placeholder: "all clients of the user" }),
      field("Write per second", "write", { value: before.write, placeholder: quota && placeholder }),
      field("Read per second", "read", { value: before.read, placeholder: quota && placeholder }),
      field("Requests per second", "requests", { value: before.requests, placeholder: quota && placeholder }),
    ),
    muted(
      "Record bytes such as 1MiB, and a number of requests, per node; none removes a rate. The quota takes effect immediately.",
    ),
  ];
  ask(quota ? `Set ${titleOf(quota)}` : "New quota", "Save", fields, async (given) => {
    const whose = {
      user: quota?.user ?? given.user?.trim(),
      is_default: quota?.is_default,
      client_id: quota?.client_id ?? given.client_id?.trim(),
    };
    if (!quota && whose.user === "default")
      throw new Error("to change the default quota, press Set quota in the first row of the list");
    /** @param {keyof typeof before} flow */
    const changed = (flow, parse = parseRate) =>
      given[flow].trim() === before[flow] ? undefined : parse(given[flow].trim());
    const rates = {
      write_bytes_per_second: changed("write"),
      read_bytes_per_second: changed("read"),
      requests_per_second: changed("requests", parseRequests),
    };
    if (Object.values(rates).every((rate) => rate === undefined))
      throw new Error("nothing was changed: change at least one rate");
    await call("Admin/SetQuota", { ...whose, ...rates });
    return `Set ${titleOf(whose)}`;
  });
}

/** @param {Partial<UserQuota>} quota */
function deleteQuota(quota) {
  const { user, is_default, client_id } = quota;
  const ofUser = is_default ? "Only clients with another quota stay limited." : "The default applies from now on.";
  const effect = client_id ? "Its clients get the next quota that applies, such as that of their user." : ofUser;
  const act = async () => {
    await call("Admin/DeleteQuota", { user, is_default, client_id });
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
    !!(quota.write_bytes_per_second ?? quota.read_bytes_per_second ?? quota.requests_per_second) &&
      button("Delete quota", () => deleteQuota(quota), DANGER),
  );

/**
 * Returns the owners of the quotas that can apply to a row's clients, in the order of their precedence.
 * @type {(row: Partial<UserQuota>) => Partial<UserQuota>[]}
 */
function candidates({ user, client_id }) {
  const users = [...(user ? [{ user }] : []), { is_default: true }, {}];
  return users.flatMap((owner) => [client_id || "*", "*", ""].map((id) => ({ ...owner, client_id: id })));
}

/** Says which other quota a row's rate comes from. @param {Partial<UserQuota>} quota */
function originOf({ user, is_default, client_id }) {
  const whose = is_default ? "by default" : user ? "from the user" : "shared";
  return client_id === "*" ? `${whose}, for each client id` : client_id ? `${whose}, for this client id` : whose;
}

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
  const byName = new Map(quotas.filter(({ client_id }) => !client_id).map((quota) => [quota.user, quota]));
  /** @type {Partial<UserQuota>[]} */
  const all = [...new Set(["", ...mechanisms.keys(), ...byName.keys()])]
    .sort()
    .map((user) => byName.get(user) ?? { user, is_default: !user });
  all.push(...quotas.filter(({ client_id }) => client_id));
  // A user's client ids follow that user, and the shared quotas come last.
  const rank = (/** @type {Partial<UserQuota>} */ { user, is_default }) => (is_default ? "0" : user ? `1${user}` : "2");
  all.sort((a, b) => Number(rank(a) > rank(b)) - Number(rank(a) < rank(b)));
  const byTitle = new Map(quotas.map((quota) => [titleOf(quota), quota]));
  /** @param {"write_bytes_per_second" | "read_bytes_per_second" | "requests_per_second"} flow */
  const rate =
    (flow, show = perSecond(bytes)) =>
    (/** @type {Partial<UserQuota>} */ row) => {
      const source = candidates(row)
        .map((owner) => byTitle.get(titleOf(owner)))
        .find((quota) => quota?.[flow]);
      // In a row for all users, the rate of a user's own quota comes first.
      const mayDiffer = !row.user && !!row.client_id && quotas.some((quota) => quota.user && quota[flow]);
      if (!source) return prose(muted(mayDiffer ? "depends on the user" : "no limit"));
      const isOwn = titleOf(source) === titleOf(row);
      const notes = [!isOwn && originOf(source), mayDiffer && "unless the user has a rate"].filter(Boolean);
      return [isOwn ? show(source[flow]) : muted(show(source[flow])), " ", prose(muted(notes.join(", ")))];
    };
  const hasClientIds = quotas.some(({ client_id }) => client_id);
  return () => {
    const { rows, pager } = paged(
      all.filter(({ user, is_default, client_id }) => passes(`${is_default ? "default" : user} ${client_id ?? ""}`)),
      ROWS,
    );
    const list = table(
      "Users",
      rows,
      {
        User: ({ user, is_default, client_id }) => [
          user ? prose(user) : badge(is_default ? "default for all users" : "shared by all users", "accent"),
          !!client_id && prose(muted(client_id === "*" ? "each client id" : `client id ${client_id}`)),
          !client_id && !!user && mechanisms.has(user) && prose(muted(`password: ${mechanisms.get(user)}`)),
        ],
        ...(limited && {
          "#Write": rate("write_bytes_per_second"),
          "#Read": rate("read_bytes_per_second"),
          "#Requests": rate("requests_per_second", perSecond(count)),
        }),
        Actions: (quota) => actions(quota, !!limited),
      },
      { key: titleOf },
    );
    return [
      heading(
        "Users and quotas",
        "A quota limits the requests and the bytes of records of a client at each node",
        filterBox("Filter users"),
        button("New quota", () => setQuota(), PRIMARY),
      ),
      !listed && h("p.notice", {}, "Users without a quota are listed only with the admin permission."),
      !limited && h("p.notice", {}, "Quotas, and users without a password, are listed only with describe on *."),
      card(
        "",
        list,
        pager,
        hasClientIds &&
          footnote(
            "A row shows the rates that apply to its clients, unless their client id has a row too. Each rate comes from the first quota that has it: the user's, then the default, then a shared one.",
          ),
      ),
      listed?.users.length === 0 && card("", empty("No user has a password yet.", "duramen user add NAME")),
    ];
  };
};
