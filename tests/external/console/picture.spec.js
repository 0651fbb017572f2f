// Makes the picture of the README and the manual. It runs only if PICTURE is set, and looks best with the font Inter.

import { test, user } from "./nodes.js";

test("the picture in docs/", async ({ page, nodes }) => {
  test.skip(!process.env.PICTURE);
  await nodes.start();
  await nodes.fill();
  await page.setViewportSize({ width: 1280, height: 604 });
  await page.goto(`${nodes.urls[0]}#/records?topic=orders&key=customer-7`);
  await user(page).sees("10 shown of 3,000 offsets read");
  await user(page).sees("node n1");
  await page.screenshot({ path: "../../../docs/console.png" });
});
