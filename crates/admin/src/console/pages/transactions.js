// The transactions of Kafka's producers. An open one holds readers back, and can be aborted.

/** @import {Transaction} from "duramen" */
/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { h } from "../dom.js";
import { count, millis } from "../format.js";
import { lacks } from "../permissions.js";
import { param } from "../route.js";
import {
  ask,
  badge,
  button,
  card,
  DANGER,
  empty,
  facts,
  filterBox,
  footnote,
  heading,
  paged,
  passes,
  prose,
  table,
  toggle,
  warnings,
} from "../widgets.js";

const ROWS = 50;
const UNFINISHED = ["open", "committing", "aborting"];

/** @param {Transaction} one */
const clientOf = ({ client, host }) => (host ? `${client} at ${host}` : "–");

/**
 * Aborts a transaction by its number, so that the producer's next transaction cannot be aborted by mistake.
 * @param {Transaction} one
 */
function abort(one) {
  const { id, number, age_ms, owner, partitions, groups } = one;
  const names = partitions.map(({ topic, partition }) => `${topic || "(deleted)"}/${partition}`);
  const fields = () => [
    facts({
      Age: millis(age_ms),
      Client: clientOf(one),
      Owner: owner || "–",
      Partitions: names.join(", ") || "–",
      Groups: groups.join(", ") || "–",
    }),
    h("p.notice.bad", {}, "Read-committed consumers will skip its records, and its producer cannot commit it."),
  ];
  const act = async () => {
    await call("Transactions/AbortTransaction", { id, number });
    return `Aborted the transaction of ${id}`;
  };
  ask(`Abort the transaction of ${id}`, "Abort", fields, act, "danger");
}

/** @param {Transaction} one */
const actions = (one) =>
  one.state === "open" &&
  !lacks("admin") &&
  h(
    "div.row",
    {},
    button("Abort", () => abort(one), DANGER),
  );

/** @type {Page} */
export const transactions = () => async () => {
  const listed = await call("Transactions/ListTransactions", { states: param("all") ? [] : UNFINISHED });
  const oldestFirst = listed.transactions.toSorted((a, b) => (b.age_ms ?? -1) - (a.age_ms ?? -1));
  return () => {
    const { rows, pager } = paged(
      oldestFirst.filter((one) => passes(`${one.id} ${clientOf(one)} ${one.owner}`)),
      ROWS,
    );
    const scope = lacks("admin") ? " among those that you may see" : "";
    const none = empty(`${param("all") ? "No transactional id yet" : "No transaction is unfinished"}${scope}.`);
    const list = table(
      "Transactions",
      rows,
      {
        "Transactional id": ({ id }) => prose(id),
        State: ({ state }) => badge(state, UNFINISHED.includes(state) ? "accent" : ""),
        "#Age": ({ age_ms }) => millis(age_ms),
        "#Timeout": ({ timeout_ms }) => millis(timeout_ms),
        "#Partitions": ({ partitions }) => count(partitions.length),
        Client: (one) => prose(clientOf(one)),
        Actions: actions,
      },
      { key: ({ id }) => id, none },
    );
    return [
      heading(
        "Transactions",
        "An unfinished transaction blocks read-committed consumers",
        filterBox("Filter transactions"),
        toggle("Show finished", "all"),
      ),
      warnings(listed.more ? ["The cluster has more ids than one list can hold, so some may be missing."] : []),
      card("", list, pager, lacks("admin") && footnote("Only the transactional ids that you may describe are listed.")),
    ];
  };
};
