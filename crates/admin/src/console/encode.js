// Converts JSON to Confluent's wire format, by sending it to the node, as `duramen produce --encode` would convert it.

import { send } from "./api.js";

/** The subjects of a topic that have a schema. @typedef {{key?: string, value?: string}} Subjects */

/** @type {(topic: string) => Promise<Subjects>} */
export async function subjectsOf(topic) {
  const response = await send(`subjects?${new URLSearchParams({ subjectPrefix: `${topic}-` })}`).catch((error) => {
    const advice = "To store the record without a schema, choose the encoding Text.";
    throw new Error(
      `Nothing was stored, because the topic's schema could not be looked up (${error.message}). ${advice}`,
    );
  });
  /** @type {string[]} */
  const all = await response.json();
  const subjects = ["value", "key"].map((part) => [part, `${topic}-${part}`]);
  return Object.fromEntries(subjects.filter(([, subject]) => all.includes(subject)));
}

/** Encodes JSON with the latest schema of a subject. @param {string} subject @param {string} text */
export async function encoded(subject, text) {
  const body = JSON.stringify({ subject, text });
  const response = await send("v1/schemas/encode", { method: "POST", body }).catch((error) => {
    throw new Error(`Nothing was stored, because encoding with the schema of ${subject} failed: ${error.message}`);
  });
  return Uint8Array.from(atob((await response.json()).base64), (byte) => byte.charCodeAt(0));
}
