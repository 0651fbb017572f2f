// The frame around the pages: navigation, polling and signing in.

/** @import {Child} from "./dom.js" */
/** @import {Page} from "./route.js" */
/** @import {Permission} from "./permissions.js" */
import { authorization, CODE, call, denied, hasCode, isUndecided, noResponse } from "./api.js";
import { h, update } from "./dom.js";
import { distinct, troubles } from "./explain.js";
import { plural } from "./format.js";
import { nodeName } from "./gather.js";
import { watchingNode } from "./liveness.js";
import { allAlerts } from "./members.js";
import { learnNames } from "./names.js";
import { access } from "./pages/access.js";
import { actors } from "./pages/actors.js";
import { alerts } from "./pages/alerts.js";
import { clients } from "./pages/clients.js";
import { cluster } from "./pages/cluster.js";
import { crash } from "./pages/crash.js";
import { crashes } from "./pages/crashes.js";
import { group } from "./pages/group.js";
import { groups } from "./pages/groups.js";
import { overview } from "./pages/overview.js";
import { queues } from "./pages/queues.js";
import { records } from "./pages/records.js";
import { requests } from "./pages/requests.js";
import { runbook } from "./pages/runbook.js";
import { schema, schemas } from "./pages/schemas.js";
import { services } from "./pages/services.js";
import { settings } from "./pages/settings.js";
import { signIn, signInAs } from "./pages/sign-in.js";
import { topic } from "./pages/topic.js";
import { topics } from "./pages/topics.js";
import { transactions } from "./pages/transactions.js";
import { users } from "./pages/users.js";
import { forgetDenials, lacks, learnPermissions } from "./permissions.js";
import { href, pageName, param } from "./route.js";
import { switchTheme } from "./theme.js";
import { toasts } from "./toasts.js";
import { badge, button, empty, heading, muted, problem } from "./widgets.js";

const POLL_MS = 2000;
const POLL_MENU_MS = 6000;
/** The shorter poll interval for the live tail. */
const POLL_SOON_MS = 500;
/** Each try of a denied page adds a line to the audit log, so the interval doubles up to this limit. */
const POLL_DENIED_MS_MAX = 60_000;

/** Each entry has a title, its pages, and an icon. @type {[string, Record<string, Page>, string][]} */
const MENU = [
  ["Overview", { overview }, "M1 8h3l2.5-6 3 12L12 8h3"],
  ["Topics", { topics, topic, records }, "M2 3.5h12M2 8h8M2 12.5h10"],
  ["Schemas", { schemas, schema }, "M6 2C2 2 6 8 2 8c4 0 0 6 4 6M10 2c4 0 0 6 4 6c-4 0 0 6-4 6"],
  ["Groups", { groups, group }, "M6 2a2.5 2.5 0 1 0 .01 0M1 14c0-6 10-6 10 0M11 2.5c2 1 2 3 0 4M13 10q2 1 2 4"],
  ["Transactions", { transactions }, "M8 1.5a6.5 6.5 0 1 0 .01 0M5 8l2 2 4-4"],
  ["Queues", { queues }, "M2 4v8M5.5 4v8M9 8h6M12 5l3 3-3 3"],
  ["Services", { services }, "M8 1.5a6.5 6.5 0 1 0 .01 0c-4 3-4 10 0 13c4-3 4-10 0-13M2 8h12"],
  ["Cluster", { cluster }, "M2 2h12v5H2zM2 9.5h12v5H2zM5 4.5h0M5 12h0"],
  ["Clients", { clients }, "M2 3h12v8H2zM8 11v3M5 14h6"],
  ["Users", { users }, "M8 2a2.75 2.75 0 1 0 .01 0M2.5 14.5c0-6 11-6 11 0"],
  ["Access", { access }, "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2"],
  ["Actors", { actors }, "M2 2h5v3H2zM4 5v8h5M4 8h5M9 6.5h5v3H9zM9 11.5h5v3H9z"],
  ["Requests", { requests }, "M2 5h12l-3-3M14 11H2l3 3"],
  ["Alerts", { alerts, runbook }, "M2 12h12l-2-3V6a4 4 0 0 0-8 0v3zM7 14.5h2"],
  ["Crashes", { crashes, crash }, "M9 1 3 9h5l-1 6 6-8H8z"],
  ["Settings", { settings }, "M2 4.5h12M2 11.5h12M6 2v5M10 9v5"],
];

/**
 * The entries that open only with a certain permission. Any one of those listed is enough.
 * @type {Record<string, Permission[]>}
 */
const NEEDS = {
  Services: ["services"],
  Cluster: ["describe"],
  Clients: ["observe"],
  Users: ["describe", "admin"],
  Access: ["admin"],
  Actors: ["observe"],
  Requests: ["observe"],
  Alerts: ["observe"],
  Crashes: ["observe"],
  Settings: ["observe"],
};

const frame = h("div.frame");
/**
 * The page that is open. `denials` counts the loads in a row that the node has not permitted.
 * @type {{id: number, left: AbortController, load: ReturnType<Page>, view?: () => Child, error?: unknown,
 *   isLoading?: boolean, isStale?: boolean, denials: number}}
 */
let visit;
/** The number of problems to show beside each menu entry. @type {Record<string, number | undefined>} */
let findings = {};
let node = "";
let timer = 0;
let isPaused = false;

const entry = () => MENU.find(([, pages]) => Object.hasOwn(pages, pageName()));
const focusMain = () => document.querySelector("main")?.focus({ preventScroll: true });
/** @type {Page} */
const noSuchPage = () => async () => () => heading("No such page", "Choose one from the menu.");

function open() {
  visit?.left.abort();
  denied.clear();
  document.querySelector("dialog")?.close();
  const left = new AbortController();
  visit = { id: (visit?.id ?? 0) + 1, left, denials: 0, load: (entry()?.[1][pageName()] ?? noSuchPage)(left.signal) };
  draw();
  scrollTo(0, 0);
  load();
}

/** Loads the page's data, and schedules the next load. Only one load runs at a time. */
async function load() {
  const mine = visit;
  mine.isStale = mine.isLoading;
  if (mine.isLoading) return;
  clearTimeout(timer);
  const isSoon = param("live");
  mine.isLoading = true;
  if (mine.denials) denied.clear();
  /** @param {boolean} isLive */
  const report = (isLive) => {
    if (isLive) return;
    mine.error = noResponse();
    draw();
  };
  try {
    mine.view = await watchingNode(mine.load(), report);
    mine.error = undefined;
    if (mine.denials) reloadFrame();
    else loadFrame();
  } catch (error) {
    mine.error = error;
    if (hasCode(error, CODE.denied)) learnPermissions().then(draw);
  }
  mine.denials = hasCode(mine.error, CODE.denied) || isUndecided(mine.error) ? mine.denials + 1 : 0;
  mine.isLoading = false;
  if (mine !== visit) return;
  draw();
  if (hasCode(mine.error, CODE.unauthenticated)) return;
  const pollMs = mine.denials ? Math.min(POLL_MS * 2 ** (mine.denials - 1), POLL_DENIED_MS_MAX) : POLL_MS;
  timer = mine.isStale ? setTimeout(load) : setTimeout(poll, isSoon && !mine.error ? POLL_SOON_MS : pollMs);
}

function poll() {
  if (!isPaused && !document.hidden) load();
}

let frameLoadedAt = -Infinity;

/** Loads the frame at once, because the user's permissions have changed. */
function reloadFrame() {
  forgetDenials();
  frameLoadedAt = -Infinity;
  loadFrame();
}

async function loadFrame() {
  if (performance.now() - frameLoadedAt < POLL_MENU_MS) return;
  frameLoadedAt = performance.now();
  await learnPermissions();
  draw();
  const unknown = () => undefined;
  const [found, raised, metadata] = await Promise.all([
    lacks("observe") ? undefined : call("Observe/Explain").catch(unknown),
    lacks("observe") ? undefined : allAlerts().catch(unknown),
    node ? undefined : call("Log/Metadata").catch(unknown),
    learnNames().catch(unknown),
  ]);
  // A node whose alerts cannot be read counts as one alert.
  const open = raised && raised.alerts.filter((alert) => !alert.ended_ms).length + raised.missing.length;
  findings = { Actors: distinct(troubles(found)).length, Alerts: open };
  if (metadata?.node) node = nodeName(metadata, metadata.node);
  draw();
}

function content() {
  const { view, error } = visit;
  if (hasCode(error, CODE.unauthenticated)) return signIn("Sign in", error);
  if (hasCode(error, CODE.denied)) return signIn("Not permitted", error);
  if (!view && isUndecided(error)) return signIn("Only super users can sign in", error);
  if (!view) return [heading(entry()?.[0] ?? "", ""), problem(error) || empty("Loading…")];
  return [problem(error instanceof Error && `This page is out of date: ${error.message}`), view()];
}

function pause() {
  isPaused = !isPaused;
  draw();
  poll();
}

function menu() {
  const permitted = MENU.filter(([title]) => title === entry()?.[0] || !NEEDS[title]?.every(lacks));
  const links = permitted.map(([title, pages, d]) => {
    const attributes = { href: href(Object.keys(pages)[0]), "aria-current": title === entry()?.[0] && "page" };
    const icon = h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d }));
    return h("a", { ...attributes, "data-key": title }, icon, title, !!findings[title] && badge(`${findings[title]}`));
  });
  const hidden = MENU.length - permitted.length;
  const note = hidden > 0 && h("p.muted", {}, `Your permissions hide ${plural(hidden, "page")}.`);
  return h("nav", { "aria-label": "Pages" }, links, note);
}

function draw() {
  const state = { "aria-busy": `${!visit.view && !visit.error}`, "data-outdated": !!visit.error };
  update(frame, [
    h(
      "header",
      {},
      button("Skip to content", focusMain, { class: "skip" }),
      h("div.brand", {}, h("span.logo"), h("strong", {}, "duramen"), muted(node ? `node ${node}` : location.host)),
      menu(),
      h(
        "div.row.tools",
        {},
        button("Pause", pause, { "aria-pressed": `${isPaused}`, title: "Stop updating the page" }),
        button("Theme", switchTheme, { title: "Switch between dark and light" }),
        !!authorization() && button("Sign out", () => signInAs({})),
      ),
    ),
    h("main.stack", { tabindex: -1, "data-key": visit.id, ...state }, content()),
  ]);
  document.title = `${frame.querySelector("h1")?.textContent} · duramen`;
}

addEventListener("hashchange", () => {
  open();
  focusMain();
});
addEventListener("redraw", draw);
addEventListener("refresh", load);
document.addEventListener("visibilitychange", poll);
// A user who returns from another window may have just been granted the permission.
addEventListener("focus", () => visit.denials && poll());
document.body.append(frame, toasts);
open();
