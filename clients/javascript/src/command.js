#!/usr/bin/env node
// The command `duramen`: runs the platform's program, and ends as that does.
const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const { isatty } = require("node:tty");
const { programPath } = require("./program.js");

/** @param {unknown} error */
function fail(error) {
  console.error(`error: ${error instanceof Error ? error.message : error}`);
  process.exit(1);
}

try {
  const program = spawn(programPath(), process.argv.slice(2), { stdio: "inherit" });
  process.on("SIGTERM", () => program.kill("SIGTERM"));
  process.on("SIGHUP", () => program.kill("SIGHUP"));
  // A terminal sends Ctrl-C to the program too, which takes a second one as "stop at once".
  process.on("SIGINT", () => [0, 1, 2].some(isatty) || program.kill("SIGINT"));
  program.on("error", fail);
  program.on("exit", (code, signal) => {
    process.exit(signal ? 128 + constants.signals[signal] : code);
  });
} catch (error) {
  fail(error);
}
