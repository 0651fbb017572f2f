// Asks for a password or a token, if the node does not know the user or denies a page.

import { authorization, authorize, CODE, hasCode, isUndecided, userName } from "../api.js";
import { h } from "../dom.js";
import { code, field, form, muted, problem } from "../widgets.js";

/**
 * Signs in, or signs out if `typed` is empty, and discards all data loaded before.
 * @param {Record<string, string>} typed
 */
export function signInAs(typed) {
  authorize(typed);
  location.reload();
}

export const credentialFields = () => [
  field("Name", "user", { value: userName(), autocomplete: "username", autocapitalize: "none", pattern: "[^:]+" }),
  field("Password", "password", { type: "password", autocomplete: "current-password" }),
  field("Token", "token", { type: "password", pattern: " *[!-~]+ *", placeholder: "instead of name and password" }),
];

const UNDECIDED =
  "Until this node reaches the majority of its cluster, only the users in access.admins can inspect it. " +
  "They need a token or a certificate, because it cannot check passwords.";

/** @type {(title: string, refusal: unknown) => Node} */
export function signIn(title, refusal) {
  const isFirst = hasCode(refusal, CODE.unauthenticated) && !authorization();
  return form(
    "card.stack.sign-in",
    signInAs,
    h("h1", {}, title),
    isFirst ? h("p", {}, "Access control is on. Your ACLs also apply in the console.") : problem(refusal),
    isUndecided(refusal) && h("p", {}, UNDECIDED),
    hasCode(refusal, CODE.denied) &&
      h("p", {}, "The page opens within a minute after you get the permission. You can also sign in as another user."),
    ...credentialFields(),
    !isUndecided(refusal) && muted(["To get a password: ", code("duramen user add NAME")]),
    h("button.primary", {}, "Sign in"),
  );
}
