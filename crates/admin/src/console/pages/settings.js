// The settings of this node, and where each value comes from.

/** @import {Page} from "../route.js" */

import { call, observe } from "../api.js";
import { h } from "../dom.js";
import { param } from "../route.js";
import { code, filterBox, heading, muted, prose, table, toggle, withCode } from "../widgets.js";

/** @typedef {{key: string, value: string, default: string, origin: string | null, sentence: string}} Setting */

/** @param {Setting} setting */
const isSet = (setting) => (setting.origin ? setting.origin !== "default" : setting.value !== setting.default);

/** Makes a key, its variable and its flag look alike. @param {string} text */
const words = (text) =>
  text
    .toLowerCase()
    .replace(/[-_.\s]+/g, " ")
    .trim();
/** @param {Setting} setting */
const matches = ({ key, origin, sentence }) =>
  words(`DURAMEN_${key} ${origin ?? ""} ${sentence}`).includes(words(param("filter")));

/** @type {Page} */
export const settings = () => async () => {
  /** @type {{settings: Setting[]}} */
  const configured = await observe("settings");
  const { spec } = await call("Observe/GetLogLevels");
  const settings = configured.settings.map((one) =>
    one.key === "logger.spec" && one.value !== spec ? { ...one, value: spec, origin: "duramen log set" } : one,
  );
  return () => {
    const rows = settings.filter((one) => matches(one) && (!param("set") || isSet(one)));
    const summary = `${settings.filter(isSet).length} of ${settings.length} are set by a flag, a variable, the file or a command`;
    return [
      heading("Settings", summary, filterBox("Filter settings"), toggle("Only those set", "set")),
      h(
        "section.card.settings",
        {},
        table("Settings", rows, {
          Setting: ({ key, sentence }) => [h("strong", {}, code(key)), prose(muted(withCode(sentence)))],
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
