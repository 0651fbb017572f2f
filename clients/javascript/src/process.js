// The process of `duramen serve --temporary --nodes N`, which takes a command and answers in a line each.
const { spawn } = require("node:child_process");
const { createInterface } = require("node:readline");
// A test's fake timers replace the global ones.
const { clearTimeout, setTimeout } = require("node:timers");

// Longer than the program waits for its nodes, so that its reason is the one that is shown.
const ANSWER_MS_MAX = 180_000;

/**
 * @typedef {Omit<import("./types.js").ClusterNode, "id" | "dataDir"> & { data_dir: string }} Node
 * @typedef {{ dir: string, kafka: string, nodes: Node[] }} State
 */

class ClusterProcess {
  closed = false;
  #child;
  #lines;
  #ended;
  #errors = "";
  /** @type {Promise<unknown>} */
  #previous = Promise.resolve();

  /**
   * @param {string} program
   * @param {string[]} args
   * @param {NodeJS.ProcessEnv} env
   */
  constructor(program, args, env) {
    // Detached, it survives a kill of the test runner's process group, and cleans up.
    const child = spawn(program, args, { env, detached: true });
    this.#child = child;
    this.#lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    child.stderr.setEncoding("utf8").on("data", (text) => {
      this.#errors += text;
    });
    // A write fails only if the process has ended, which the missing answer shows.
    child.stdin.on("error", () => {});
    /** @type {Promise<string>} */
    this.#ended = new Promise((resolve) => {
      child.on("error", (error) => resolve(error.message));
      child.on("close", (code, signal) => resolve(`it has ended with ${signal ?? `code ${code}`}`));
    });
    // A cluster that is never closed must not keep this process alive. While we wait, a timer does.
    for (const handle of [child, child.stdin, child.stdout, child.stderr]) {
      if ("unref" in handle && typeof handle.unref === "function") handle.unref();
    }
  }

  /**
   * Sends a command once all earlier ones are answered. Without one, it reads the first line.
   * @param {string} [command]
   * @returns {Promise<State>}
   */
  ask(command) {
    const answer = this.#previous.then(() => this.#exchange(command));
    this.#previous = answer.catch(() => {});
    return answer;
  }

  async close() {
    this.closed = true;
    this.#child.stdin.end();
    await inTime(this.#ended).catch((error) => {
      this.#child.kill("SIGKILL");
      throw error;
    });
  }

  /** @param {string} [command] */
  async #exchange(command) {
    const failure = command ? `cannot ${command}` : `${this.#child.spawnfile} did not start`;
    if (this.closed) throw new Error(`${failure}: the cluster is closed`);
    if (command) this.#child.stdin.write(`${command}\n`);
    const answer = await inTime(this.#read()).catch(async (error) => {
      // A late answer would pass for that of the next command.
      await this.close();
      return { error: error.message };
    });
    if (answer.error) throw new Error(`${failure}: ${answer.error}`);
    return answer;
  }

  async #read() {
    const line = await this.#lines.next();
    if (!line.done) return JSON.parse(line.value);
    const end = await this.#ended;
    throw new Error(this.#errors.trim() || end);
  }
}

/**
 * @template T
 * @param {Promise<T>} promise
 * @returns {Promise<T>}
 */
function inTime(promise) {
  return new Promise((resolve, reject) => {
    const late = () => reject(new Error(`duramen gave no answer in ${ANSWER_MS_MAX / 1000} s`));
    const timer = setTimeout(late, ANSWER_MS_MAX);
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

module.exports = { ClusterProcess };
