// The clients of all nodes, with their traffic.

/** @import {ClientTraffic} from "duramen" */
/** @import {Page} from "../route.js" */

import { call } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, perSecond, plural, sum } from "../format.js";
import { allClients } from "../members.js";
import { param, setParams } from "../route.js";
import {
  card,
  choice,
  empty,
  filterBox,
  footnote,
  heading,
  muted,
  paged,
  passes,
  prose,
  table,
  warnings,
} from "../widgets.js";

const ROWS = 50;
const SOFTWARE_CHARS = 24;

/** @param {{write_bytes: number, read_bytes: number}} traffic */
const bytesOf = (traffic) => traffic.write_bytes + traffic.read_bytes;

/** @type {Record<string, (client: ClientTraffic) => number>} */
const ORDERS = {
  bytes: bytesOf,
  write: (client) => client.write_bytes,
  read: (client) => client.read_bytes,
  requests: (client) => client.requests,
  errors: (client) => client.errors,
  throttled: (client) => client.throttled,
  connections: (client) => client.connections,
};

/** @param {ClientTraffic} client */
const identity = ({ user, client_id, address, protocol, software }) => [user, client_id, address, protocol, software];

/** @param {ClientTraffic} client */
const keyOf = (client) => JSON.stringify(identity(client));

/** Adds up what several nodes report about one client. @type {(parts: ClientTraffic[]) => ClientTraffic} */
function added(parts) {
  const byTopic = Map.groupBy(
    parts.flatMap(({ topics }) => topics),
    ({ name }) => name,
  );
  const topics = [...byTopic].map(([name, same]) => ({
    name,
    write_bytes: sum(same, (topic) => topic.write_bytes),
    read_bytes: sum(same, (topic) => topic.read_bytes),
  }));
  return {
    ...parts[0],
    connections: sum(parts, ORDERS.connections),
    write_bytes: sum(parts, ORDERS.write),
    read_bytes: sum(parts, ORDERS.read),
    requests: sum(parts, ORDERS.requests),
    errors: sum(parts, ORDERS.errors),
    throttled: sum(parts, ORDERS.throttled),
    topics: topics.sort((a, b) => bytesOf(b) - bytesOf(a)),
  };
}

/** @param {ClientTraffic} client */
const topicNames = ({ topics }) => topics.map(({ name }) => name);

/** A browser's name alone is wider than the table. @param {string} software */
const shortened = (software) => (software.length > SOFTWARE_CHARS ? `${software.slice(0, SOFTWARE_CHARS)}…` : software);

/** @type {Page} */
export const clients = () => async () => {
  const { responses, missing } = await allClients(await call("Log/Metadata", { nodes_only: true }));
  const reported = [...responses.values()].flatMap((response) => response.clients);
  const all = [...Map.groupBy(reported, keyOf).values()].map(added);
  return () => {
    const order = Object.hasOwn(ORDERS, param("sort")) ? ORDERS[param("sort")] : bytesOf;
    const matching = all.filter((client) => passes([...identity(client), ...topicNames(client)].join(" ")));
    const { rows, pager } = paged(
      matching.sort((a, b) => order(b) - order(a) || b.requests - a.requests),
      ROWS,
    );
    const list = table(
      "Clients",
      rows,
      {
        Client: ({ user, client_id }) => [
          prose(client_id || "no client id"),
          prose(muted(user ? `user ${user}` : "anonymous")),
        ],
        From: ({ address, protocol, software, connections }) => [
          prose(`${address}, ${plural(connections, `${protocol} connection`)}`),
          h("div.muted.prose", { title: software }, shortened(software)),
        ],
        "#Write": ({ write_bytes }) => perSecond(bytes)(write_bytes),
        "#Read": ({ read_bytes }) => perSecond(bytes)(read_bytes),
        "#Requests": ({ requests }) => perSecond(count)(requests),
        "#Errors": ({ errors }) => perSecond(count)(errors),
        "#Throttled": ({ throttled }) => perSecond(count)(throttled),
        "Busiest topics": (client) => prose(topicNames(client).join(", ") || "–"),
      },
      { key: keyOf, none: empty("No client is connected to the nodes that responded.") },
    );
    /** @param {Event & {target: HTMLSelectElement}} event */
    const onchange = (event) => setParams({ sort: event.target.value, page: "" });
    const orders = Object.keys(ORDERS).map((name) => [name]);
    return [
      heading(
        "Clients",
        "Who is connected to the cluster, and the traffic of the last few seconds",
        filterBox("Filter clients"),
        choice("Sort by", "sort", orders, { onchange }),
      ),
      warnings(missing),
      card(
        "",
        list,
        pager,
        footnote(
          "Clients choose their ids themselves. Each node reports up to five topics for a client, and the filter sees only those.",
        ),
      ),
    ];
  };
};
