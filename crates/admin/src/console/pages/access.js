// The cluster's access policy: its ACLs and roles, and whether it is enforced.

/** @import {Page} from "../route.js" */

import { authorization, authorize, CODE, call, hasCode, hasReason } from "../api.js";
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

/**
 * Builds a policy line. Rejects commas and quotes in a field, because they would change the line's meaning.
 * @param {string[]} fields
 */
function lineOf(...fields) {
  const odd = fields.find((text) => /[,"#]/.test(text));
  if (odd) throw new Error(`"${odd}" cannot be part of an ACL: leave out commas, quotes and #`);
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
      [...ACTIONS, "*"].map((name) => field(name === "*" ? "all except peer" : name, name, { type: "checkbox" })),
    ),
    muted("A deny ACL takes precedence over all allow ACLs."),
  ];
  ask("New ACL", "Add", fields, async (given) => {
    const actions = (given["*"] ? ["*", "peer"] : ACTIONS).filter((name) => given[name]);
    if (!actions.length) throw new Error("choose at least one action");
    const lines = actions.map((action) => lineOf("p", given.subject, given.object, action, given.effect));
    await call("Admin/ChangeAccess", { add: lines.join("\n") });
    return `Added ${plural(lines.length, "ACL")}`;
  });
}

function giveRole() {
  const fields = () =>
    h("div.fields", {}, field("Client", "client", { required: true }), field("Role", "role", { required: true }));
  ask("Assign a role", "Assign", fields, async ({ client, role }) => {
    const name = role.trim().startsWith(ROLE) ? role : ROLE + role.trim();
    await call("Admin/ChangeAccess", { add: lineOf("g", client, name) });
    return `Assigned ${name} to ${client}`;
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

/** While access control is off, the node takes wrong credentials for none, so its error cannot name them. */
const CHECK_PASSWORD = "Check the name and the password: if they are wrong, you count as not authenticated.";

function turnOn() {
  // The node rejects a change that would lock out the caller, so the caller must be authenticated.
  let needsSignIn = !authorization();
  let isUnconfirmed = false;
  const fields = () => [
    h("p", {}, "Every request that no ACL permits will be denied, including those of running clients."),
    needsSignIn && [h("p", {}, "Sign in as an admin, unless your certificate is an admin's."), credentialFields()],
    isUnconfirmed &&
      h("div.row.checks", {}, field("Do not wait for all nodes (--force)", "force", { type: "checkbox" })),
  ];
  ask("Turn access control on", "Turn on", fields, async (typed) => {
    if (needsSignIn) authorize(typed);
    await call("Admin/ChangeAccess", { switch: true, force: !!typed.force }).catch((error) => {
      // An unconfirmed change stays, so the page needs the credentials from now on.
      if (hasReason(error, "UNCONFIRMED")) [isUnconfirmed, needsSignIn] = [true, false];
      if (needsSignIn) authorize({});
      const mayBePassword = typed.user && !typed.token && hasCode(error, CODE.failedPrecondition);
      throw mayBePassword ? new Error(`${CHECK_PASSWORD} The node says: ${error.message}`) : error;
    });
    return typed.force ? "The policy is enforced, but not all nodes have confirmed that" : "The policy is enforced";
  });
}

function turnOff() {
  const warning =
    "Every client that reaches a node may then do everything. Access settings of individual nodes still apply.";
  const act = async () => {
    await call("Admin/ChangeAccess", { switch: false });
    return "Access control is off, except at nodes with the setting access.enabled";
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
      "ACLs",
      rulePage.rows,
      {
        Subject: (rule) => code(rule[1]),
        Object: (rule) => code(rule[2]),
        Action: (rule) => code(rule[3]),
        Effect: (rule) => badge(rule[4], rule[4] === "deny" ? "bad" : "good"),
        Change: removal,
      },
      { key: String, none: empty("No ACLs yet. Start with one for yourself.", "duramen acl add NAME '*' '*'") },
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
          badge(on ? "enforced" : "switched off", on ? "good" : "warn"),
          ` Change ${generation}`,
          here && `; at this node ${here}`,
        ],
        filterBox("Filter the policy"),
        on ? button("Turn off", turnOff, DANGER) : button("Turn on", turnOn),
        button("Assign a role", giveRole),
        button("New ACL", addRule, PRIMARY),
      ),
      card("ACLs", ruleList, rulePage.pager),
      card("Roles", roleList, rolePage.pager),
    ];
  };
};
