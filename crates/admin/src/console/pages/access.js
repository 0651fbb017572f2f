// The cluster's access policy: its rules and roles, and whether it is in force.

/** @import {Page} from "../route.js" */

import { authorization, authorize, call } from "../api.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import {
  ask,
  badge,
  button,
  card,
  choice,
  code,
  DANGER,
  empty,
  field,
  filterBox,
  heading,
  muted,
  PRIMARY,
  paged,
  passes,
  table,
} from "../widgets.js";
import { credentialFields } from "./sign-in.js";

const ROWS = 50;
const ACTIONS = ["produce", "consume", "create", "alter", "delete", "describe", "observe", "admin", "peer"];
const ROLE = "role:";

/** A line of the policy. A comma or a quote in a field would change its meaning. @param {string[]} fields */
function lineOf(...fields) {
  const odd = fields.find((text) => /[,"#]/.test(text));
  if (odd) throw new Error(`"${odd}" cannot be part of a rule: leave out commas, quotes and #`);
  return fields.map((text) => text.trim()).join(", ");
}

function addRule() {
  const fields = () => [
    h(
      "div.fields",
      {},
      field("Subject", "subject", { required: true, placeholder: "a name, role:NAME or *" }),
      field("Object", "object", { required: true, placeholder: "orders, orders-*, group:shop or *" }),
      choice("Effect", "effect", [["allow"], ["deny"]]),
    ),
    h(
      "div.row.checks",
      { role: "group", "aria-label": "Actions" },
      [...ACTIONS, "*"].map((name) => field(name === "*" ? "all actions" : name, name, { type: "checkbox" })),
    ),
    muted("A rule that denies takes precedence over all that allow."),
  ];
  ask("New rule", "Add", fields, async (given) => {
    const actions = given["*"] ? ["*"] : ACTIONS.filter((name) => given[name]);
    if (!actions.length) throw new Error("choose at least one action");
    const lines = actions.map((action) => lineOf("p", given.subject, given.object, action, given.effect));
    await call("Admin/ChangeAccess", { add: lines.join("\n") });
    return `Added ${plural(lines.length, "rule")}`;
  });
}

function giveRole() {
  const fields = () =>
    h("div.fields", {}, field("Client", "client", { required: true }), field("Role", "role", { required: true }));
  ask("Give a role", "Give", fields, async ({ client, role }) => {
    const name = role.trim().startsWith(ROLE) ? role : ROLE + role.trim();
    await call("Admin/ChangeAccess", { add: lineOf("g", client, name) });
    return `Gave ${name} to ${client}`;
  });
}

/** @param {string} line */
function remove(line) {
  const act = async () => {
    await call("Admin/ChangeAccess", { remove: line });
    return `Removed ${line}`;
  };
  ask("Remove from the policy", "Remove", () => h("pre", {}, code(line)), act, "danger");
}

function turnOn() {
  const fields = () => [
    h("p", {}, "Every request that no rule permits will be denied, also those of running clients."),
    // The node refuses to lock out the client that asks, so that client must have a name.
    !authorization() && h("p", {}, "Sign in as an admin, unless your certificate is an admin's."),
    ...(authorization() ? [] : credentialFields()),
  ];
  ask("Turn access control on", "Turn on", fields, async (typed) => {
    const isNew = !authorization();
    if (isNew) authorize(typed);
    await call("Admin/ChangeAccess", { switch: true }).catch((error) => {
      if (isNew) authorize({});
      throw error;
    });
    return "The policy is in force";
  });
}

function turnOff() {
  const warning =
    "Every client that reaches a node may then do everything. Access settings of single nodes still apply.";
  const act = async () => {
    await call("Admin/ChangeAccess", { switch: false });
    return "The policy is not in force";
  };
  ask("Turn access control off", "Turn off", () => h("p.notice.bad", {}, warning), act, "danger");
}

/** @param {string[]} fields */
const removal = (fields) =>
  h(
    "div.row",
    {},
    button("Remove", () => remove(fields.join(", ")), DANGER),
  );

/** @type {Page} */
export const access = () => async () => {
  const { on, generation, policy, here } = await call("Admin/GetAccess");
  return () => {
    const lines = policy.split("\n").filter(passes);
    const [rules, roles] = ["p", "g"].map((kind) =>
      lines.map((line) => line.split(", ")).filter(([is]) => is === kind),
    );
    const [rulePage, rolePage] = [paged(rules, ROWS), paged(roles, ROWS, "roles")];
    const ruleList = table(
      "Rules",
      rulePage.rows,
      {
        Subject: (rule) => code(rule[1]),
        Object: (rule) => code(rule[2]),
        Action: (rule) => code(rule[3]),
        Effect: (rule) => badge(rule[4], rule[4] === "deny" ? "bad" : "good"),
        Change: removal,
      },
      { key: String, none: empty("No rule yet. Begin with one for yourself.", "duramen acl add NAME '*' '*'") },
    );
    const roleList = table(
      "Roles",
      rolePage.rows,
      { Client: (role) => code(role[1]), Role: (role) => code(role[2]), Change: removal },
      { key: String, none: empty("No client has a role.") },
    );
    return [
      heading(
        "Access",
        [
          badge(on ? "in force" : "not in force", on ? "good" : "warn"),
          ` Change ${generation}`,
          here && `; at this node ${here}`,
        ],
        filterBox("Filter the policy"),
        on ? button("Turn off", turnOff, DANGER) : button("Turn on", turnOn),
        button("Give a role", giveRole),
        button("New rule", addRule, PRIMARY),
      ),
      card("Rules", ruleList, rulePage.pager),
      card("Roles", roleList, rolePage.pager),
    ];
  };
};
