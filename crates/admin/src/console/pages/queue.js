// The next messages of one queue. Dead letters show why they failed, and can be redriven or deleted.

/** @import {DeliveredMessage} from "duramen" */
/** @import {Child} from "../dom.js" */
/** @typedef {{namespace: string, queue: string}} Place */

import { call } from "../api.js";
import { h } from "../dom.js";
import { plural, time } from "../format.js";
import { inspect, preview } from "../payload.js";
import { ask, askToDelete, button, code, DANGER, empty, facts, heading, muted, PRIMARY, table } from "../widgets.js";

const PEEKED = 20;
const DEAD_PEEKED = 100;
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

/** @type {(place: Place, letter: DeliveredMessage) => void} */
function sendBack(place, letter) {
  const origin = `${place.namespace}/${place.queue.slice(0, -DEAD.length)}`;
  const fields = () => [failure(letter), h("p", {}, `The message goes back to ${origin}.`)];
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

/** @param {Place} place */
const redrive = (place) =>
  ask(
    `Redrive all of ${place.queue}`,
    "Redrive",
    () => "Its messages go back to the queue that they came from.",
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

/** @type {(namespace: string, queue: string) => Promise<() => Child>} */
export async function peek(namespace, queue) {
  const [place, isDead] = [{ namespace, queue }, queue.endsWith(DEAD)];
  const { messages } = await call("Queue/PeekQueue", { ...place, limit: isDead ? DEAD_PEEKED : PEEKED });
  const list = () =>
    table(
      "Messages",
      messages,
      {
        Message: (one) => button(one.id, () => show(one), { class: "link cover" }),
        ...(isDead ? deadColumns(place) : COLUMNS),
      },
      { key: ({ id }) => id, none: empty("No message is ready.") },
    );
  return () => [
    heading(
      `${namespace}/${queue}`,
      "The next messages. Viewing them does not lease them.",
      isDead && button("Redrive all", () => redrive(place), PRIMARY),
    ),
    h(`section.card.${isDead ? "dead-letters" : ""}`, {}, list()),
  ];
}
