// The alerts of all nodes.

/** @import {Page} from "../route.js" */

import { alertOf, pagesFirst } from "../explain.js";
import { allAlerts } from "../members.js";
import { card, empty, heading, warnings } from "../widgets.js";

/** @type {Page} */
export const alerts = () => async () => {
  const { alerts, missing } = await allAlerts();
  const { open, ended } = Object.groupBy(pagesFirst(alerts), (alert) => (alert.ended_ms ? "ended" : "open"));
  const none = missing.length ? "No alert is open at the nodes that responded." : "No alert is open.";
  return () => [
    heading(
      "Alerts",
      "Problems that the nodes detect. The severity page means that clients are, or soon will be, affected.",
    ),
    warnings(missing),
    card("Open", open?.map(alertOf) ?? empty(none)),
    ended && card("Ended", ended.map(alertOf)),
  ];
};
