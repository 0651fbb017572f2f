// Looks at a page in both themes and on a phone: axe finds no violation, and nothing is wider than the screen.

import { AxeBuilder } from "@axe-core/playwright";
import { expect } from "@playwright/test";
import { test } from "./nodes.js";

/** @type {(page: import("@playwright/test").Page, name: string) => Promise<void>} */
export async function look(page, name) {
  /** @type {["light" | "dark", number, string[]?][]} */
  const looks = [
    ["light", 360, ["target-size", "scrollable-region-focusable"]],
    ["dark", 1360, ["color-contrast"]],
    ["light", 1360],
  ];
  for (const [colorScheme, width, rules] of looks) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    await page.screenshot({ path: test.info().outputPath(`${name}-${colorScheme}-${width}.png`), caret: "initial" });
    const axe = new AxeBuilder({ page }).setLegacyMode().options({ preload: false, resultTypes: ["violations"] });
    const { violations } = await (rules ? axe.withRules(rules) : axe).analyze();
    expect
      .soft(
        violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
        `${name}, ${colorScheme}, ${width}`,
      )
      .toEqual([]);
    expect.soft(await page.evaluate(() => document.documentElement.scrollWidth), name).toBe(width);
  }
}
