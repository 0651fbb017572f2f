// The node's public APIs: JSON below /observe/, and duramen.v1 as gRPC-Web.

/** @import {Methods} from "duramen" */
import { decode, encode, learn } from "./protobuf.js";

/** Status codes of gRPC. */
export const CODE = {
  unknown: 2,
  denied: 7,
  failedPrecondition: 9,
  outOfRange: 11,
  unimplemented: 12,
  unavailable: 14,
  unauthenticated: 16,
};
/** A little more than the node's own deadline. */
const WAIT_MS_MAX = 35_000;
const SILENT_AFTER_MS = 3000;
const SILENT_FOR_MS = 20_000;
const FRAME_HEAD = 5;
const TRAILERS = 0x80;

export class Refusal extends Error {
  /**
   * @param {number} code
   * @param {string} message
   * @param {string} details The encoded details of a gRPC status.
   * @param {string} httpCode The code in the body of an HTTP error.
   */
  constructor(code, message, details = "", httpCode = "") {
    super(message);
    this.code = code;
    this.details = details;
    this.httpCode = httpCode;
  }
}

/** @type {(error: unknown, code: number) => boolean} */
export const hasCode = (error, code) => error instanceof Refusal && error.code === code;

/**
 * Whether an error has a reason, such as `DELETES_RECORDS`. In the encoded details of a gRPC status, a reason is a
 * string that follows its length.
 * @type {(error: unknown, reason: string) => boolean}
 */
export const hasReason = (error, reason) =>
  error instanceof Refusal &&
  (error.httpCode === reason.toLowerCase() || error.details.includes(String.fromCharCode(reason.length) + reason));

/** Whether the node cannot check permissions, as when its cluster has lost the majority. @param {unknown} error */
export const isUndecided = (error) => hasReason(error, "POLICY_NOT_KNOWN_YET");

/**
 * Denied requests. Polling does not repeat them, because each would add a line to the audit log.
 * @type {Map<string, Refusal>}
 */
export const denied = new Map();

/** Nodes whose last call timed out. They get no requests for a while. @type {Map<number, Refusal>} */
const silent = new Map();

/** Returns the Authorization header for this tab, which is empty before the user signs in. */
export const authorization = () => sessionStorage.getItem("authorization") ?? "";

/** Returns the name that the user last signed in with. */
export const userName = () => sessionStorage.getItem("user") ?? "";

/** Keeps a token, or a name and a password, until the tab is closed. @param {Record<string, string>} typed */
export function authorize({ token = "", user = "", password = "" }) {
  const basic = `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user.trim()}:${password}`)))}`;
  sessionStorage.setItem("authorization", token ? `Bearer ${token.trim()}` : user ? basic : "");
  sessionStorage.setItem("user", token ? "" : user.trim());
}

/** Wraps a request whose response a page can do without. @type {<T>(answer: Promise<T>) => Promise<T | undefined>} */
export const optional = (answer) =>
  answer.catch((error) => {
    if (!(error instanceof Refusal) || error.code === CODE.unauthenticated) throw error;
    return undefined;
  });

/** @type {(path: string, init?: RequestInit, key?: string) => Promise<Response>} */
export async function send(path, init = {}, key = path) {
  if (denied.has(key)) throw denied.get(key);
  const headers = new Headers(init.headers);
  if (authorization()) headers.set("authorization", authorization());
  const signal = init.signal ?? AbortSignal.timeout(WAIT_MS_MAX);
  const response = await fetch(path, { ...init, headers, signal }).catch(unreachable);
  const refusal = response.ok ? grpcRefusal(response.headers) : await httpRefusal(response);
  if (refusal?.code === CODE.denied) denied.set(key, refusal);
  if (refusal) throw refusal;
  return response;
}

export const noResponse = () => new Refusal(CODE.unavailable, `the node at ${location.host} does not respond`);

/** @returns {never} */
function unreachable() {
  throw noResponse();
}

/** @param {Headers} headers */
function grpcRefusal(headers) {
  const code = Number(headers.get("grpc-status"));
  const message = (headers.get("grpc-message") ?? "").replace(/%(?![0-9A-F]{2})/g, "%25");
  const details = atob(headers.get("grpc-status-details-bin") ?? "");
  return code ? new Refusal(code, decodeURIComponent(message), details) : undefined;
}

/** @param {Response} response */
async function httpRefusal(response) {
  const body = await response.json().catch(() => ({}));
  const code = { 401: CODE.unauthenticated, 403: CODE.denied }[response.status] ?? CODE.unknown;
  return new Refusal(
    code,
    body.error?.message ?? body.message ?? `HTTP status ${response.status}`,
    "",
    body.error?.code,
  );
}

/** @param {string} what */
export const observe = async (what) => (await send(`observe/${what}`)).json();

const methods = learn(new Uint8Array(await (await fetch("console/descriptors.bin")).arrayBuffer()));

/**
 * Calls a method, and yields its responses.
 * @template {keyof Methods} M
 * @param {M} method
 * @param {Partial<Methods[M][0]>} request
 * @param {{node?: number, signal?: AbortSignal}} options `node`: the id of another node to forward the call to.
 * @returns {AsyncGenerator<Methods[M][1]>}
 */
export async function* stream(method, request = {}, { node, signal } = {}) {
  const path = `duramen.v1.${method}`;
  const message = encode(methods[path].input_type, request);
  const head = new DataView(new ArrayBuffer(FRAME_HEAD));
  head.setUint32(1, message.size);
  const body = await new Blob([head, message]).arrayBuffer();
  const headers = { "content-type": "application/grpc-web+proto", ...(node && { "duramen-node": `${node}` }) };
  if (node && silent.has(node)) throw silent.get(node);
  const [key, askedAt] = [JSON.stringify([path, node, request]), performance.now()];
  const response = await send(path, { method: "POST", headers, body, signal }, key).catch((error) => {
    if (node && hasCode(error, CODE.unavailable) && performance.now() - askedAt > SILENT_AFTER_MS) {
      silent.set(node, error);
      setTimeout(() => silent.delete(node), SILENT_FOR_MS);
    }
    throw error;
  });
  let hasEnded = response.headers.has("grpc-status");
  for await (const [flags, bytes] of frames(response)) {
    hasEnded = flags === TRAILERS;
    if (hasEnded) {
      const lines = [...new TextDecoder().decode(bytes).matchAll(/^(.+?):(.*)$/gm)];
      const refusal = grpcRefusal(new Headers(Object.fromEntries(lines.map((line) => line.slice(1)))));
      if (refusal) throw refusal;
    } else yield/** @type {Methods[M][1]} */ (decode(methods[path].output_type, bytes));
  }
  if (!hasEnded) unreachable();
}

/** @param {Response} response @returns {AsyncGenerator<[number, Uint8Array]>} */
async function* frames(response) {
  const reader = response.body?.getReader() ?? unreachable();
  let rest = new Uint8Array();
  try {
    for (;;) {
      const { value } = await reader.read().catch(unreachable);
      if (!value) return;
      const joined = new Uint8Array(rest.length + value.length);
      joined.set(rest);
      joined.set(value, rest.length);
      rest = joined;
      while (rest.length >= FRAME_HEAD) {
        const end = FRAME_HEAD + new DataView(rest.buffer, rest.byteOffset).getUint32(1);
        if (rest.length < end) break;
        yield [rest[0], rest.subarray(FRAME_HEAD, end)];
        rest = rest.subarray(end);
      }
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/**
 * Calls a method that has one response.
 * @template {keyof Methods} M
 * @param {M} method
 * @param {Partial<Methods[M][0]>} [request]
 * @param {{node?: number}} [options]
 */
export const call = async (method, request, options) => (await Array.fromAsync(stream(method, request, options)))[0];
