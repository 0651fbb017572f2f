// What happens when the test runner is killed or forgets a cluster, and the command.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { expect, onTestFinished, test } from "vitest";
import { directory, isRunning, output } from "./support.js";

const NEVER_ENDS = `
import { renameSync, writeFileSync } from "node:fs";
import { startDuramen } from "duramen";
import { test } from "vitest";

test("waits", { timeout: 120_000 }, async () => {
  const cluster = await startDuramen({ nodes: 3 });
  writeFileSync("new", JSON.stringify(cluster.nodes.map((node) => node.pid)));
  renameSync("new", "pids");
  await new Promise(() => {});
});`;

const clusters = (parent: string) => readdirSync(parent).filter((name) => /^duramen-/.test(name));

test.for(["process", "group"])("nothing remains after kill -9 of vitest's %s", async (target) => {
  const [cwd, TMPDIR] = [directory(resolve(".")), directory()];
  writeFileSync(`${cwd}/waits.test.js`, NEVER_ENDS);
  writeFileSync(`${cwd}/vitest.config.js`, "export default {};");
  const args = [resolve("node_modules/vitest/vitest.mjs"), "run"];
  const env = { ...process.env, TMPDIR };
  const runner = spawn(process.execPath, args, { cwd, env, detached: true, stdio: "ignore" });
  onTestFinished(() => void runner.kill("SIGKILL"));
  await expect.poll(() => existsSync(`${cwd}/pids`)).toBe(true);
  const pids: number[] = JSON.parse(readFileSync(`${cwd}/pids`, "utf8"));
  expect([pids.filter(isRunning).length, clusters(TMPDIR).length]).toEqual([3, 1]);

  process.kill(Number(runner.pid) * (target === "group" ? -1 : 1), "SIGKILL");
  await expect.poll(() => [...pids.filter(isRunning), ...clusters(TMPDIR)]).toEqual([]);
});

test("a CommonJS program that never closes its cluster ends, and so does the cluster", async () => {
  const program = 'require("duramen").startDuramen().then((it) => console.log(it.directory))';
  const left = output([process.execPath, "--input-type=commonjs", "-e", program]).trim();
  expect(left).toContain("duramen-");
  await expect.poll(() => existsSync(left)).toBe(false);
});

test("npx runs the command, with its exit code", () => {
  const npx = ["npx", "--offline", "--no", "--", "duramen"];
  expect(output([...npx, "version"])).toMatch(/^duramen \d/);
  expect(output([...npx, "version", "--nonsense"], { code: 2 })).toContain("--nonsense");
});

test.for(["SIGTERM", "SIGINT"] as const)("the command passes %s on", async (signal) => {
  const command = spawn("node_modules/.bin/duramen", ["serve", "--temporary"]);
  onTestFinished(() => void command.stdin.end());
  const [line] = await once(createInterface({ input: command.stdout }), "line");
  command.kill(signal);
  expect(await once(command, "exit")).toEqual([0, null]);
  expect(isRunning(JSON.parse(line).pid)).toBe(false);
});
