// The alerts of this node.

/** @import {AlertsResponse} from "duramen" */
/** @import {Page} from "../route.js" */

import { observe } from "../api.js";
import { alertOf, pagesFirst } from "../explain.js";
import { card, empty, heading } from "../widgets.js";

/** @type {Page} */
export const alerts = () => async () => {
  /** @type {AlertsResponse} */
  const { alerts } = await observe("alerts");
  const { open, ended } = Object.groupBy(pagesFirst(alerts), (alert) => (alert.ended_ms ? "ended" : "open"));
  return () => [
    heading("Alerts", "What this node finds wrong. A page means that clients are affected, or soon will be."),
    card("Open", open?.map(alertOf) ?? empty("No alert is open.")),
    ended && card("Ended", ended.map(alertOf)),
  ];
};
