// Captures one request with `Observe/Tap`, and draws its actor messages as a sequence diagram.

/** @import {Envelope, MetadataResponse} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { call, stream } from "../api.js";
import { bar } from "../charts.js";
import { h } from "../dom.js";
import { bytes, nanos, shortPath } from "../format.js";
import { redraw } from "../route.js";
import { button, card, empty, field, footnote, form, heading, link, problem, scrolling, table } from "../widgets.js";

/** The maximum number of messages to buffer while waiting for a complete request. */
const KEPT_MAX = 4096;
const LED_LISTED_MAX = 10;
/** Sizes in the diagram (unit: pixels). */
const [LANE, STEP, TOP] = [250, 58, 88];

/** @param {Envelope} message */
const takenAt = (message) => message.sent_ns + message.waited_ns;

/**
 * Returns the messages from a request to its response, if all were seen. Requests share flushes, so the chain is
 * followed backwards from the message whose handler sent the response, as `duramen tap --sequence` does.
 * @type {(answer: Envelope, handled: Map<number, Envelope>) => Envelope[] | undefined}
 */
function chainOf(answer, handled) {
  const request = handled.get(answer.id);
  if (!request) return undefined;
  const at = answer.sent_ns + (answer.answered_after_ns ?? 0);
  let step = [...handled.values()].findLast(
    (one) => one.path === answer.path && takenAt(one) <= at && at <= takenAt(one) + one.handled_ns,
  );
  /** @type {Envelope[]} */
  const chain = [];
  while (step && step !== request && takenAt(step) >= takenAt(request)) {
    chain.unshift(step);
    step = step.cause && step.cause < step.id ? handled.get(step.cause) : request;
  }
  if (!step) return undefined;
  // In a cluster, a message from another node may trigger the response, which breaks the chain. Add the local messages
  // that the request caused until then.
  const caused = new Set([request.id]);
  const all = [...handled.values()].sort((a, b) => a.id - b.id);
  for (const one of all) if (caused.has(one.cause) && takenAt(one) <= at) caused.add(one.id);
  const between = all.filter((one) => one !== request && (caused.has(one.id) || chain.includes(one)));
  return [request, ...between, answer];
}

/**
 * @type {(pattern: string, slowerThanNs: number, signal: AbortSignal, opened: () => void) => Promise<Envelope[] |
 *   undefined>}
 */
async function catchOne(pattern, slowerThanNs, signal, opened) {
  /** @type {Envelope[]} */
  let seen = [];
  for await (const { envelopes } of stream("Observe/Tap", { pattern }, { signal })) {
    if (seen.length === 0) opened();
    seen = [...seen, ...envelopes].slice(-KEPT_MAX);
    const answers = seen.filter((one) => one.request && (one.answered_after_ns ?? -1) >= slowerThanNs);
    if (answers.length === 0) continue;
    const handled = new Map(seen.filter((one) => one.answered_after_ns === undefined).map((one) => [one.id, one]));
    for (const answer of answers) {
      const chain = chainOf(answer, handled);
      if (chain) return chain;
    }
  }
}

/** @param {Envelope[]} chain */
function diagram(chain) {
  const [request] = chain;
  const lanes = [...new Set(chain.slice(0, -1).flatMap(({ sender, path }) => [sender, path]))];
  const x = (/** @type {string} */ path) => (lanes.indexOf(path) + 0.5) * LANE;
  const [width, height] = [lanes.length * LANE, TOP + (chain.length - 0.3) * STEP];
  const heads = lanes.map((path) => [
    h("path.lifeline", { d: `M${x(path)},48V${height}` }),
    h("rect", { x: x(path) - LANE * 0.42, y: 16, width: LANE * 0.84, height: 32, rx: 6 }),
    h("text", { x: x(path), y: 37 }, shortPath(path).replace(/.+(.{26})$/, "…$1") || "outside"),
  ]);
  const arrows = chain.map((step, index) => {
    const isAnswer = index === chain.length - 1;
    const [from, to] = (isAnswer ? [request.path, request.sender] : [step.sender, step.path]).map(x);
    const [y, middle, back] = [TOP + index * STEP, from === to ? from + LANE / 3 : (from + to) / 2, from < to ? -8 : 8];
    const shaft = from === to ? `M${from},${y - 14}h28v14H${to}` : `M${from},${y}H${to}`;
    return h(
      isAnswer ? "g.answer" : "g",
      {},
      h("path.arrow", { d: `${shaft}m${back},-4L${to},${y}l${back},4` }),
      h("text", { x: middle, y: y - 9 }, isAnswer ? step.answer : step.message),
      h(
        "text.muted",
        { x: middle, y: y + 17 },
        `+${nanos(step.answered_after_ns ?? Math.max(0, step.sent_ns - request.sent_ns))}`,
      ),
    );
  });
  return scrolling(
    "Diagram",
    h("svg.sequence", { width, height, role: "img", "aria-label": "The messages of the table below" }, heads, arrows),
  );
}

/** @param {Envelope[]} chain */
function result(chain) {
  const total = chain.at(-1)?.answered_after_ns ?? 0;
  return [
    card(`Request ${chain[0].request} completed in ${nanos(total)}`, diagram(chain)),
    card(
      "",
      table("Messages", chain.slice(0, -1), {
        Message: ({ message }) => message,
        "Handled by": ({ path }) => link(shortPath(path), "actors", { actor: path }),
        "#Size": (step) => bytes(step.bytes || undefined),
        "#In the mailbox": ({ waited_ns }) => bar(waited_ns, total, nanos),
        "#In the handler": ({ handled_ns }) => bar(handled_ns, total, nanos),
      }),
    ),
  ];
}

/** Says which requests this node can capture. @param {MetadataResponse} cluster */
function waiting({ node, topics }) {
  const ownFirst = topics.toSorted((a, b) => Number(a.name.startsWith("_")) - Number(b.name.startsWith("_")));
  const led = ownFirst.flatMap(({ name, partitions }) =>
    partitions.filter(({ leader }) => leader === node).map(({ partition }) => `${name}/${partition}`),
  );
  const listed =
    led.slice(0, LED_LISTED_MAX).join(", ") +
    (led.length > LED_LISTED_MAX ? ` and ${led.length - LED_LISTED_MAX} more` : "");
  const hint =
    `Only a partition's leader sees its appends. Of your partitions, this node leads ${listed || "none"}. ` +
    "For another one, open the console of its leader, which the topic's page names.";
  return card("", empty("Waiting for a request…"), footnote(hint));
}

/** @type {Page} */
export function requests(left) {
  let tap = new AbortController();
  const idle = () =>
    card("", empty("Capture the next append to a partition that this node leads, and see where its time goes."));
  /** @type {(cluster: MetadataResponse) => Child} */
  let outcome = idle;
  /** @param {typeof outcome} view */
  const show = (view) => {
    outcome = view;
    redraw();
  };
  const cancel = () => {
    tap.abort();
    show(idle);
  };
  /** @param {Record<string, string>} given */
  const start = async ({ pattern, slower }) => {
    tap.abort();
    tap = new AbortController();
    const signal = AbortSignal.any([left, tap.signal]);
    const opened = () => show(waiting);
    try {
      const chain = await catchOne(pattern, Number(slower) * 1e6, signal, opened);
      show(() => (chain ? result(chain) : problem("the tap has ended")));
    } catch (error) {
      if (!signal.aborted) show(() => problem(error));
    }
  };
  return async () => {
    // This call is denied whenever the tap would be, so the page prompts for credentials up front.
    await call("Observe/GetLogLevels");
    const cluster = await call("Log/Metadata");
    return () => [
      heading("Requests", "The messages of one request, from its arrival to its response"),
      form(
        "fields",
        start,
        field("Actors", "pattern", { value: "partitions/**", required: true }),
        field("Slower than (ms)", "slower", { type: "number", min: 0, step: "any", value: 0 }),
        h("button.primary", {}, "Capture a request"),
        outcome === waiting && button("Cancel", cancel),
      ),
      h("div.stack", { "aria-live": "polite" }, outcome(cluster)),
    ];
  };
}
