// The settings of this node, and where each value comes from.

/** @import {Page} from "../route.js" */

import { observe } from "../api.js";
import { h } from "../dom.js";
import { param } from "../route.js";
import { code, filterBox, heading, muted, passes, prose, table, toggle } from "../widgets.js";

/** @typedef {{key: string, value: string, default: string, origin: string | null, sentence: string}} Setting */

/** @param {Setting} setting */
const isSet = (setting) => (setting.origin ? setting.origin !== "default" : setting.value !== setting.default);

/** @type {Page} */
export const settings = () => async () => {
  /** @type {{settings: Setting[]}} */
  const { settings } = await observe("settings");
  return () => {
    const rows = settings.filter((one) => passes(`${one.key} ${one.sentence}`) && (!param("set") || isSet(one)));
    const summary = `${settings.filter(isSet).length} of ${settings.length} are set by a flag, a variable or the file`;
    return [
      heading("Settings", summary, filterBox("Filter settings"), toggle("Only those set", "set")),
      h(
        "section.card.settings",
        {},
        table("Settings", rows, {
          Setting: ({ key, sentence }) => [h("strong", {}, code(key)), prose(muted(sentence))],
          Value: (one) => [
            code(one.value || "–"),
            one.value !== one.default && prose(muted(`default: ${one.default || "empty"}`)),
          ],
          Origin: (one) => (isSet(one) ? h("span.badge.accent", {}, one.origin ?? "set in code") : muted("default")),
        }),
      ),
    ];
  };
};
