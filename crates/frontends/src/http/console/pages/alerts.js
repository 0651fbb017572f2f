// The alerts of this node.

/** @import {AlertsResponse} from "duramen" */
/** @import {Page} from "../route.js" */

import { observe } from "../api.js";
import { alertOf } from "../explain.js";
import { card, empty, heading } from "../widgets.js";

/** @type {Page} */
export const alerts = () => async () => {
  /** @type {AlertsResponse} */
  const { alerts } = await observe("alerts");
  const { open, ended } = Object.groupBy(alerts, (alert) => (alert.ended_ms ? "ended" : "open"));
  return () => [
    heading("Alerts", "This node learns what is usual for each partition, and reports what is not"),
    card("Open", open?.map(alertOf) ?? empty("Nothing is unusual.")),
    ended && card("Ended", ended.map(alertOf)),
  ];
};
