// Registered services, and the faults that the DNS port injects.

/** @import {Page} from "../route.js" */

import { call, observe, optional } from "../api.js";
import { bar } from "../charts.js";
import { troubles } from "../explain.js";
import { millis, percent } from "../format.js";
import { badge, card, code, empty, filterBox, footnote, heading, paged, passes, table, warnings } from "../widgets.js";

const ROWS = 100;

/** @type {Page} */
export const services = () => async () => {
  /** @type {{services: {name: string, address: string, ends_in_ms: number}[]}} */
  const { services } = await observe("services");
  const explained = await optional(call("Observe/Explain"));
  const faults = troubles(explained).filter(({ subject }) => subject.startsWith("node/partitions/_services/"));
  const dns = await optional(call("Observe/ListDnsFaults"));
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
      warnings(faults.map(({ sentence }) => `This list may be out of date, because of its replica here: ${sentence}`)),
      card(
        "",
        list,
        pager,
        footnote("This is the copy at this node. Run duramen service list for the cluster's list."),
      ),
      !!dns?.faults.length &&
        card(
          "DNS faults",
          table("DNS faults", dns.faults, {
            Name: ({ name }) => code(name),
            Fault: ({ fault, delay_ms }) => badge(delay_ms ? `${fault} ${millis(delay_ms)}` : fault),
            "#Share of responses": ({ share }) => bar(share, 1, percent),
          }),
        ),
    ];
  };
};
