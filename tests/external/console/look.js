// Checks a page in both themes and on a phone: axe finds no violation, nothing is wider than the screen, and no
// button is cut off on a laptop.

import { AxeBuilder } from "@axe-core/playwright";
import { expect } from "@playwright/test";
import { test } from "./nodes.js";

/** @type {(page: import("@playwright/test").Page, name: string) => Promise<void>} */
export async function look(page, name) {
  /** @type {["light" | "dark", number, string[]?][]} */
  const looks = [
    ["light", 360, ["target-size", "scrollable-region-focusable"]],
    ["dark", 1280, ["color-contrast"]],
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
    if (width >= 1280) expect.soft(await page.evaluate(cutOff), `${name}, ${width}: cut off`).toEqual([]);
  }
}

/** Returns the buttons that are clipped by an ancestor that hides its overflow. Runs in the page. */
function cutOff() {
  const isCut = (/** @type {Element} */ button) => {
    const { left, right, width } = button.getBoundingClientRect();
    if (width === 0 || button.matches(".skip")) return false;
    for (let around = button.parentElement; around; around = around.parentElement) {
      const box = around.getBoundingClientRect();
      if (getComputedStyle(around).overflowX !== "visible" && (left < box.left || right > box.right + 0.5)) return true;
    }
    return button.scrollWidth > button.clientWidth + 1 && !button.matches(".cover");
  };
  return [...document.querySelectorAll("button")].filter(isCut).map((button) => button.textContent);
}
