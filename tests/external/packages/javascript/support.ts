// Processes, commands and directories.
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { expect, onTestFinished } from "vitest";

export function isRunning(pid: number | null): boolean {
  if (pid === null) throw new Error("the node has no process");
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

/** Standard output and standard error of a command that must end with `code`. */
export function output([program = "", ...args]: string[], { cwd = ".", code = 0 } = {}): string {
  const done = spawnSync(program, args, { cwd, encoding: "utf8", timeout: 100_000 });
  expect(done.status, `${done.error ?? ""}${done.stdout}${done.stderr}`).toBe(code);
  return done.stdout + done.stderr;
}

/** A new directory for this test. */
export function directory(parent = tmpdir()): string {
  const path = mkdtempSync(`${parent}/test-`);
  onTestFinished(() => rmSync(path, { recursive: true, force: true }));
  return path;
}
