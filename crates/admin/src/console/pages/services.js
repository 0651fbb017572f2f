// Registered services, and the faults that the DNS port injects.

/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { bar } from "../charts.js";
import { millis, percent } from "../format.js";
import { lacks } from "../permissions.js";
import { badge, card, code, empty, filterBox, heading, paged, passes, table } from "../widgets.js";

const ROWS = 100;

/** @type {Page} */
export const services = () => async () => {
  const { services } = await call("Admin/ListServices");
  const dns = lacks("observe") ? undefined : await optional(call("Observe/ListDnsFaults"));
  return () => {
    const { rows, pager } = paged(
      services.filter(({ name, address }) => passes(`${name} ${address}`)),
      ROWS,
    );
    const list = table(
      "Services",
      rows,
      {
        Service: ({ name }) => name,
        "DNS name": ({ name }) => code(`${name}.service.duramen.`),
        Address: ({ address }) => code(address),
        "#Expires in": ({ ends_in_ms }) => millis(ends_in_ms),
      },
      { none: empty("No service is registered.", "duramen service register web 10.0.0.7:8080 --ttl 30s") },
    );
    return [
      heading(
        "Services",
        dns
          ? "This node answers DNS queries for them"
          : "This node answers DNS queries only if started with --dns-addr",
        filterBox("Filter services"),
      ),
      card("", list, pager),
      !!dns?.faults.length &&
        card(
          "DNS faults here",
          table("DNS faults", dns.faults, {
            Name: ({ name }) => code(name),
            Fault: ({ fault, delay_ms }) => badge(delay_ms ? `${fault} ${millis(delay_ms)}` : fault),
            "#Share of responses": ({ share }) => bar(share, 1, percent),
          }),
        ),
    ];
  };
};
