// The next messages of one queue. Dead letters show why they failed, and can be redriven or deleted.

/** @import {DeliveredMessage, QueueStatus} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @typedef {{namespace: string, queue: string}} Place */

import { call } from "../api.js";
import { h } from "../dom.js";
import { count, millis, plural, time } from "../format.js";
import { inspect, preview } from "../payload.js";
import { param } from "../route.js";
import {
  ask,
  askToDelete,
  button,
  card,
  code,
  DANGER,
  empty,
  facts,
  footnote,
  heading,
  muted,
  PRIMARY,
  paged,
  table,
  warnings,
} from "../widgets.js";

const ROWS = 100;
/** The node returns a queue only from its beginning, and at most this many messages. */
const PEEKED_MAX = 10_000;
const DEAD = ".dead";

/** @param {DeliveredMessage} message */
const noError = ({ dead }) => muted(dead ? "The worker gave no error." : "Not recorded.");

/**
 * Renders the details that a user needs before redriving or deleting a dead letter.
 * @param {DeliveredMessage} letter
 */
function failure(letter) {
  const { dead, message } = letter;
  return [
    facts({ Attempts: dead?.attempts ?? "–", Failed: time(dead?.time_ms), Payload: preview(message?.payload) }),
    dead?.error ? h("pre", { tabindex: 0 }, code(dead.error)) : noError(letter),
  ];
}

/** @param {Place} place */
const originOf = ({ namespace, queue }) => `${namespace}/${queue.slice(0, -DEAD.length)}`;

/** @type {(place: Place, letter: DeliveredMessage) => void} */
function sendBack(place, letter) {
  const fields = () => [failure(letter), h("p", {}, `The message goes back to ${originOf(place)}.`)];
  ask(`Redrive ${letter.id}`, "Redrive", fields, async () => {
    await call("Queue/RedriveMessage", { ...place, id: letter.id });
    return `Moved ${letter.id} back`;
  });
}

/** @type {(place: Place, letter: DeliveredMessage) => void} */
function remove(place, letter) {
  const { id } = letter;
  const consequence = () => [failure(letter), h("p.notice.bad", {}, "This deletes the message permanently.")];
  askToDelete(`Delete ${id}`, consequence, place.queue, async () => {
    await call("Queue/DeleteMessage", { ...place, id });
    return `Deleted ${id}`;
  });
}

/** @param {Place} place @param {number} total */
const redrive = (place, total) =>
  ask(
    `Redrive all of ${place.queue}`,
    "Redrive",
    () => `This moves ${plural(total, "message")} back to ${originOf(place)}, and any that arrive meanwhile.`,
    async () => `Moved ${plural((await call("Queue/RedriveQueue", place)).messages, "message")} back`,
  );

/** @param {DeliveredMessage} delivered */
function show({ id, message, dead, last_failure }) {
  const error = (dead ?? last_failure)?.error;
  inspect(id, () => ({ Metadata: preview(message?.metadata), ...(error && { Error: code(error) }) }), message?.payload);
}

/** @type {(place: Place) => Record<string, (message: DeliveredMessage) => Child>} */
const deadColumns = (place) => ({
  Failed: ({ dead }) => muted(time(dead?.time_ms)),
  "#Attempts": ({ dead }) => dead?.attempts ?? "–",
  Error: (letter) => h("div.prose.error", {}, letter.dead?.error || noError(letter)),
  Payload: ({ message }) => preview(message?.payload),
  Actions: (letter) =>
    h(
      "div.row",
      {},
      button("Redrive", () => sendBack(place, letter)),
      button("Delete", () => remove(place, letter), DANGER),
    ),
});

/** @type {Record<string, (message: DeliveredMessage) => Child>} */
const COLUMNS = {
  Enqueued: ({ enqueued_ms }) => muted(time(enqueued_ms)),
  "#Priority": ({ message }) => message?.priority,
  "#Deliveries": ({ attempt }) => attempt,
  Payload: ({ message }) => preview(message?.payload),
};

/** Explains an empty list. @param {QueueStatus} [status] */
function noneReady(status) {
  if (!status) return "No message is ready, delayed or leased. A queue exists only while it has messages.";
  const next = status.next_in_ms === undefined ? "" : ` The next one is due in ${millis(status.next_in_ms)}.`;
  return `No message is ready.${next}`;
}

/** @type {(namespace: string, queue: string) => Promise<() => Child>} */
export async function peek(namespace, queue) {
  const [place, isDead] = [{ namespace, queue }, queue.endsWith(DEAD)];
  const page = Math.max(0, Math.floor(Number(param("page")) || 0));
  const limit = Math.min((page + 1) * ROWS, PEEKED_MAX);
  const { queues, shards } = await call("Queue/DescribeQueues", { namespace });
  const { messages } = await call("Queue/PeekQueue", { ...place, limit });
  const status = queues.find((one) => one.queue === queue);
  const { ready = 0, delayed = 0, leased = 0 } = status ?? {};
  const away = shards.filter(({ error }) => error).map(({ shard, error }) => `Shard ${shard} is missing: ${error}`);
  const hasMore = messages.length === limit && limit < PEEKED_MAX;
  const reachable = hasMore ? Math.max(ready, limit) : messages.length;
  const notes = [
    reachable < ready &&
      `The node lists only the first ${count(reachable)} of ${count(ready)} ready messages. ` +
        "The others appear as these leave the queue.",
    delayed > 0 && `To list the delayed messages, run \`duramen queue peek ${namespace}/${queue} --delayed\`.`,
    leased > 0 && `To list the leased messages, run \`duramen queue peek ${namespace}/${queue} --leased\`.`,
  ];
  return () => {
    const { rows, pager } = paged(messages, ROWS, "page", reachable);
    const list = table(
      "Messages",
      rows,
      {
        Message: (one) => button(one.id, () => show(one), { class: "link cover" }),
        ...(isDead ? deadColumns(place) : COLUMNS),
      },
      { key: ({ id }) => id, none: empty(messages.length ? "Loading…" : noneReady(status)) },
    );
    return [
      heading(
        `${namespace}/${queue}`,
        "The next ready messages, by priority. Fairness keys take turns, in an order that can change with several " +
          "shards. Viewing messages does not lease them.",
        isDead && ready > 0 && button("Redrive all", () => redrive(place, ready), PRIMARY),
      ),
      warnings(away),
      card("", facts({ Ready: count(ready), Delayed: count(delayed), Leased: count(leased) })),
      h(
        `section.card.${isDead ? "dead-letters" : ""}`,
        {},
        list,
        pager,
        notes.map((note) => note && footnote(note)),
      ),
    ];
  };
}
