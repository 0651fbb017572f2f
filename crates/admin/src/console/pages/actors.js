// The supervision tree, and what the selected component is waiting for.

/** @import {Explanation, Place} from "duramen" */
/** @import {Page} from "../route.js" */

import { call, optional } from "../api.js";
import { h } from "../dom.js";
import { explanation, troubles } from "../explain.js";
import { count, millis, plural, shortPath, sum } from "../format.js";
import { withNodeName } from "../names.js";
import { param, redraw, setParams } from "../route.js";
import {
  ask,
  badge,
  button,
  facts,
  filterBox,
  firstOf,
  footnote,
  heading,
  muted,
  paged,
  passes,
  prose,
  table,
  withCode,
} from "../widgets.js";

const ROWS = 200;
/** The values of duramen.v1.Action, and what each does. */
const ACTIONS = {
  Restart: {
    action: 1,
    effect:
      "The component restarts, along with everything that depends on it. " +
      "Restarting a part of a partition raises the warning `restarts` for a while, although nothing has crashed.",
  },
  Release: { action: 3, effect: "The component returns to service. If it crashed, find the cause first." },
};

/** @type {(verb: keyof typeof ACTIONS, path: string) => void} */
function act(verb, path) {
  const { action, effect } = ACTIONS[verb];
  ask(
    `${verb} ${shortPath(path)}`,
    verb,
    () => h("p", {}, withCode(effect)),
    async () => {
      const { next } = await call("Observe/Command", { action, path, reason: "requested in the console" });
      return `${shortPath(path)}: ${next}`;
    },
  );
}

/** @type {(place: Place, found: Explanation | undefined) => Node} */
function details({ path, kind, state, uptime_ms, handled, in_flight, refused, slowest, content, last_exit }, found) {
  const verb = state === "quarantined" ? "Release" : "Restart";
  return h(
    "section.card",
    { "aria-label": "Explanation" },
    h("h2", {}, withNodeName(path)),
    h("div", {}, found && firstOf([found, ...found.also].map(explanation))),
    facts({
      Kind: kind,
      Uptime: millis(uptime_ms),
      ...(kind !== "supervisor" && { Handled: count(handled), "In flight": count(in_flight), Refused: count(refused) }),
      ...(slowest && { Slowest: `${slowest.message}, ${millis(slowest.took_us / 1000)}` }),
      ...(content && { Manages: content }),
      ...(last_exit && { "Last exit": last_exit }),
    }),
    path !== "node" &&
      kind !== "worker" &&
      h(
        "div.row.foot",
        {},
        button(verb, () => act(verb, path)),
      ),
  );
}

/** @param {string} actor */
function choose(actor) {
  setParams({ actor });
  document.querySelector(".split > :first-child")?.scrollIntoView({ block: "nearest" });
}

/** @type {Page} */
export function actors() {
  /** The components that the user has expanded or collapsed. @type {Map<string, boolean>} */
  const unfolded = new Map();
  return async () => {
    const chosen = param("actor") || "node";
    const [{ places }, ofNode] = await Promise.all([call("Observe/Tree"), call("Observe/Explain")]);
    const place = places.find(({ path }) => path === chosen) ?? places[0];
    const found = place === places[0] ? ofNode : await optional(call("Observe/Explain", { actor: chosen }));
    const waits = new Map(
      troubles(ofNode)
        .reverse()
        .map((one) => [one.subject, one]),
    );
    const all = nested(places);
    /** @param {Branch} branch */
    const isOpen = ({ path, above }) =>
      unfolded.get(path) ?? (above.length < 2 || `${chosen}/`.startsWith(`${path}/`) || all.length < 50);

    /** @param {Branch} branch */
    const name = (branch) => {
      const { path, above, below } = branch;
      const attributes = { class: "link", "aria-label": path, "aria-current": path === place.path && "true" };
      const label = param("filter") || !above.length ? path : path.slice(above[0].path.length + 1);
      const fold = () => {
        unfolded.set(path, !isOpen(branch));
        redraw();
      };
      const folder = { class: "link fold", "aria-label": `Children of ${path}`, "aria-expanded": `${isOpen(branch)}` };
      const before = [above.map(() => h("span.indent")), below.length ? button("›", fold, folder) : h("span.fold")];
      return h(
        "div.branch",
        {},
        !param("filter") && before,
        button(withNodeName(path, label), () => choose(path), attributes),
      );
    };
    /**
     * Returns the components that a row summarises. A collapsed row includes its descendants.
     * @param {Branch} branch
     */
    const covered = (branch) => (isOpen(branch) || param("filter") ? [branch] : [branch, ...branch.below]);
    /** @param {"mailbox" | "per_second"} what */
    const total = (what) => (/** @type {Branch} */ branch) => {
      const value = sum(covered(branch), (one) => one[what]);
      return value ? h("strong", {}, count(value)) : muted(0);
    };
    /** Components restart together, so a sum would count one restart several times. @param {Branch} branch */
    const restarts = (branch) => {
      const most = branch.below.reduce((most, one) => Math.max(most, one.restarts), branch.restarts);
      return most ? h("strong", {}, count(most)) : muted(0);
    };
    /** @param {Branch} branch */
    const State = (branch) => {
      const wait = covered(branch)
        .map(({ path }) => waits.get(path))
        .find(Boolean);
      return wait ? [badge(wait.reason), prose(withCode(wait.sentence))] : badge(branch.state);
    };
    return () => {
      const { rows, pager } = paged(
        all.filter(({ path, above }) => (param("filter") ? passes(path) : above.every(isOpen))),
        ROWS,
      );
      const columns = {
        Component: name,
        State,
        "#Restarts": restarts,
        "#Mailbox": total("mailbox"),
        "#Messages/s": total("per_second"),
      };
      return [
        heading(
          "Actors",
          `${plural(all.length, "component")} on this node. Select one to see what it is waiting for.`,
          filterBox("Filter actors"),
        ),
        h(
          "div.split",
          {},
          details(place, found),
          h(
            "section.card.tree",
            {},
            table("Actors", rows, columns, { key: ({ path }) => path }),
            pager,
            footnote("Restarts is the highest count of the component and of those below it."),
          ),
        ),
      ];
    };
  };
}

/**
 * A component with its ancestors (nearest first) and its descendants.
 * @typedef {Place & {above: Branch[], below: Branch[]}} Branch
 */

/** @param {Place[]} places Parents before their children. */
function nested(places) {
  /** @type {Branch[]} */
  let line = [];
  return places.map((place) => {
    const above = line.filter(({ path }) => place.path.startsWith(`${path}/`));
    line = [{ ...place, above, below: [] }, ...above];
    for (const ancestor of above) ancestor.below.push(line[0]);
    return line[0];
  });
}
