// A node's `/v1/faults`. It uses `node:http`, because tests often replace `fetch`.
const http = require("node:http");
const { text } = require("node:stream/consumers");

const HTTP_MS_MAX = 60_000;

/**
 * @param {import("./types.js").ClusterNode} node
 * @param {"GET" | "POST" | "DELETE"} method
 * @param {object} [fault]
 * @returns {Promise<import("./types.js").Fault[]>}
 */
async function callFaults(node, method, fault) {
  const headers = { "content-type": "application/json" };
  // No agent: a connection that it kept would be dead after the node's restart.
  const options = { method, headers, agent: false, signal: AbortSignal.timeout(HTTP_MS_MAX) };
  /** @type {http.IncomingMessage} */
  const answer = await new Promise((resolve, reject) => {
    const request = http.request(`http://${node.http}/v1/faults`, options, resolve);
    request.on("error", reject).end(fault && JSON.stringify(renamed(fault, snakeCase)));
  });
  const body = await text(answer);
  if (answer.statusCode !== 200) {
    throw new Error(
      `node ${node.id} rejected the request for faults with status ${answer.statusCode}: ${reason(body)}`,
    );
  }
  return JSON.parse(body).faults.map((/** @type {object} */ listed) => ({
    ...renamed(listed, camelCase),
    node: node.id,
  }));
}

/** @param {string} body */
function reason(body) {
  try {
    return JSON.parse(body).error.message;
  } catch {
    return body;
  }
}

/**
 * @param {object} fields
 * @param {(name: string) => string} rename
 */
function renamed(fields, rename) {
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [rename(name), value]));
}

/** @param {string} name */
function snakeCase(name) {
  return name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}

/** @param {string} name */
function camelCase(name) {
  return name.replace(/_([a-z])/g, (_, letter) => letter.toUpperCase());
}

module.exports = { callFaults };
