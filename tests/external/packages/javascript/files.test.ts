// The packages as files, with mere headers as programs. `.ci/check npm` names the script that builds them.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { expect, test } from "vitest";
import { directory, output } from "./support.js";

const { PYTHON = "", NPM_SCRIPT = "" } = process.env;
const HEADERS = {
  "linux-x86_64": `7f454c460201${"00".repeat(12)}3e`,
  "linux-arm64": `7f454c460201${"00".repeat(12)}b7`,
  "macos-x86_64": "cffaedfe07000001",
  "macos-arm64": "cffaedfe0c000001",
};

/** Builds packages for these platforms, and installs `duramen` in a new project. */
function project(platforms: string[], ...flags: string[]): string {
  const [files, cwd] = [directory(), directory()];
  for (const [platform, header] of Object.entries(HEADERS)) {
    if (!platforms.includes(platform)) continue;
    writeFileSync(`${files}/program`, Buffer.from(header.padEnd(128, "0"), "hex"));
    output([PYTHON, NPM_SCRIPT, `${files}/program`, platform, files]);
  }
  writeFileSync(`${cwd}/package.json`, "{}");
  const file = readdirSync(files).find((name) => /^duramen-\d/.test(name));
  output(["npm", "install", "--offline", ...flags, `${files}/${file}`], { cwd });
  return cwd;
}

const installed = (cwd: string) => readdirSync(`${cwd}/node_modules`).filter((it) => it[0] !== ".");

test("npm takes the platform's file from four, and the lock file serves the others", () => {
  const cwd = project(Object.keys(HEADERS), "--os=darwin", "--cpu=arm64");
  expect(installed(cwd)).toEqual(["duramen", "duramen-darwin-arm64"]);
  output(["npm", "ci", "--offline", "--os=linux", "--cpu=x64"], { cwd });
  expect(installed(cwd)).toEqual(["duramen", "duramen-linux-x64"]);

  const lock = JSON.parse(readFileSync(`${cwd}/package-lock.json`, "utf8"));
  const packages = Object.values<Record<string, unknown>>(lock.packages).slice(1);
  expect(packages).toHaveLength(5);
  for (const { resolved, hasInstallScript } of packages) {
    expect([resolved, hasInstallScript]).toEqual([expect.stringMatching(/^file:/), undefined]);
  }
});

test("a platform without its package, and an unknown one, are explained", () => {
  const cwd = project(["macos-x86_64"], "--omit=optional");
  const missing = output(["node_modules/.bin/duramen"], { cwd, code: 1 });
  expect(missing).toContain(`Put the file duramen-${process.platform}-${process.arch}-VERSION.tgz`);

  const onWindows = `const { startDuramen } = require("duramen");
    Object.defineProperty(process, "platform", { value: "win32" });
    startDuramen();`;
  const unknown = output([process.execPath, "-e", onWindows], { cwd, code: 1 });
  expect(unknown).toContain("only for linux-x64, linux-arm64, darwin-x64, darwin-arm64");
});
