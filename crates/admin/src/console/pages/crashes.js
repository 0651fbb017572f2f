// The crash reports of this node.

/** @import {Page} from "../route.js" */

import { observe } from "../api.js";
import { shortPath, time } from "../format.js";
import { badge, card, empty, heading, link, prose, table } from "../widgets.js";

/** @type {Page} */
export const crashes = () => async () => {
  /** @type {{crashes: {name: string, at: string, path: string, kind: string, reason: string}[]}} */
  const { crashes } = await observe("crashes");
  return () => [
    heading("Crash reports", "Written when a component of this node crashes or is quarantined"),
    card(
      "",
      table(
        "Crash reports",
        crashes.toReversed(),
        {
          Time: ({ name, at }) => link(at ? time(Date.parse(at)) : name, "crash", { name }),
          Component: ({ path }) => shortPath(path),
          Kind: ({ kind }) => badge(kind || "unreadable"),
          Reason: ({ reason }) => prose(reason),
        },
        { key: ({ name }) => name, none: empty("Nothing has crashed.") },
      ),
    ),
  ];
};
