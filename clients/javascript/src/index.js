// Real nodes for tests. types.d.ts says what each function does. This is CommonJS, so that both
// `import` and Jest's `require` load it.
const { callFaults } = require("./faults.js");
const { ClusterProcess } = require("./process.js");
const { programPath } = require("./program.js");

/** @import * as types from "./types.js" */

/** @type {typeof types.startDuramen} */
async function startDuramen(options = {}) {
  const { nodes = 1, topics = [], flags = [], env = {}, binary, ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown) {
    throw new TypeError(`there is no option ${unknown}, only nodes, topics, flags, env and binary`);
  }
  for (const [name, value] of Object.entries({ topics, flags })) {
    if (!Array.isArray(value)) throw new TypeError(`${name} must be an array of strings`);
  }
  if (typeof env !== "object" || Array.isArray(env)) {
    throw new TypeError("env must be an object of strings");
  }
  const args = ["serve", "--temporary", `--nodes=${nodes}`];
  args.push(...topics.map((topic) => `--topic=${topic}`), ...flags);
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("DURAMEN_"));
  // A misspelt variable then keeps the nodes from starting.
  const strict = { DURAMEN_REJECT_UNKNOWN_VARIABLES: "true" };
  const variables = { ...Object.fromEntries(inherited), ...strict, ...env };
  const child = new ClusterProcess(binary ?? programPath(), args, variables);
  return new Cluster(child, await child.ask());
}

/** @implements {types.Cluster} */
class Cluster {
  #process;
  #state;

  /**
   * @param {InstanceType<typeof ClusterProcess>} child
   * @param {import("./process.js").State} state
   */
  constructor(child, state) {
    this.#process = child;
    this.#state = state;
  }

  get brokers() {
    return this.#state.kafka.split(",");
  }

  get schemaRegistryUrl() {
    return `http://${this.#state.nodes[0]?.http}`;
  }

  get bootstrapServers() {
    return this.#state.kafka;
  }

  get directory() {
    return this.#state.dir;
  }

  get nodes() {
    return this.#state.nodes.map(({ name, pid, kafka, rpc, http, data_dir, log }, index) => {
      return { id: index + 1, name, pid, kafka, rpc, http, dataDir: data_dir, log };
    });
  }

  /** @param {number} id */
  node(id) {
    const node = this.nodes.find((node) => node.id === id);
    if (node) return node;
    const hint = id === undefined ? "; close() ends all nodes" : "";
    throw new RangeError(`there is no node ${id}: the ids are 1 to ${this.nodes.length}${hint}`);
  }

  /** @param {number} id */
  async kill(id) {
    this.#state = await this.#process.ask(`kill ${this.node(id).id}`);
  }

  /** @param {number} id */
  async stop(id) {
    this.#state = await this.#process.ask(`stop ${this.node(id).id}`);
  }

  /** @param {number} id */
  async start(id) {
    this.#state = await this.#process.ask(`start ${this.node(id).id}`);
  }

  /**
   * @param {types.Request} request
   * @param {types.Effect & types.Scope} fault
   */
  async addFault(request, { node: id, ...fault }) {
    const nodes = this.#running(id);
    if (nodes.length === 0) {
      throw new Error(`cannot add a fault to a node that is down: call start(${id ?? 1}) first`);
    }
    for (const node of nodes) await callFaults(node, "POST", { request, ...fault });
  }

  /** @param {number} [id] */
  async faults(id) {
    return (await Promise.all(this.#running(id).map((node) => callFaults(node, "GET")))).flat();
  }

  /** @param {number} [id] */
  async clearFaults(id) {
    for (const node of this.#running(id)) await callFaults(node, "DELETE");
  }

  close() {
    return this.#process.close();
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  /** @param {number} [id] */
  #running(id) {
    if (this.#process.closed) throw new Error("cannot reach the faults: the cluster is closed");
    return (id === undefined ? this.nodes : [this.node(id)]).filter((node) => node.pid !== null);
  }
}

module.exports = { programPath, startDuramen };
