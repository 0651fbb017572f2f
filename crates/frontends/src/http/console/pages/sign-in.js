// Asks for a token, if the node does not know the user or denies a page.

import { CODE, hasCode } from "../api.js";
import { h } from "../dom.js";
import { code, field, form, muted, problem } from "../widgets.js";

/** Keeps a token until the tab is closed, and forgets all that was seen with another. @param {string} token */
export function setToken(token) {
  sessionStorage.setItem("token", token);
  location.reload();
}

/** @type {(title: string, refusal: unknown) => Node} */
export function signIn(title, refusal) {
  const isFirst = hasCode(refusal, CODE.unauthenticated) && !sessionStorage.getItem("token");
  return form(
    "card.stack.sign-in",
    ({ token }) => setToken(token.trim()),
    h("h1", {}, title),
    isFirst ? h("p", {}, "Access control is on. The console can do what your token permits.") : problem(refusal),
    field("Token", "token", { type: "password", required: true, pattern: " *[!-~]+ *" }),
    muted(["To create one: ", code("duramen token new --key issuer.json --subject NAME")]),
    h("button.primary", {}, "Sign in"),
  );
}
