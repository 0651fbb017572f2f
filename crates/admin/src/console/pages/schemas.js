// The schema registry: the list of subjects, a schema version, and the diff between two versions.

/** @import {Child} from "../dom.js" */
/** @import {Page} from "../route.js" */

import { send } from "../api.js";
import { diff } from "../diff.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { indented } from "../payload.js";
import { lacks } from "../permissions.js";
import { param, setParams } from "../route.js";
import { card, choice, code, empty, facts, filterBox, heading, link, paged, passes, table } from "../widgets.js";

/**
 * @typedef {{name: string, subject: string, version: number}} Reference
 * @typedef {{id: number, version: number, schemaType: string, schema: string, references?: Reference[]}} Version
 * @typedef {Version & {subject: string, compatibilityLevel: string}} Subject
 */

const ROWS = 100;
/** @type {Record<string, string>} */
const FORMATS = { AVRO: "Avro", JSON: "JSON Schema", PROTOBUF: "Protobuf" };
const MARKS = { " ": "span.line", "-": "del.line", "+": "ins.line" };

/** @param {string} path */
const get = async (path) => (await send(path)).json();

/** @type {Page} */
export const schemas = () => async () => {
  /** @type {Subject[]} */
  const subjects = await get("v1/schemas");
  return () => {
    const matching = subjects.filter(({ subject }) => passes(subject));
    const { rows, pager } = paged(matching, ROWS);
    const list = table(
      "Subjects",
      rows,
      {
        Subject: ({ subject }) => link(subject, "schema", { subject }),
        Format: ({ schemaType }) => FORMATS[schemaType],
        Compatibility: ({ compatibilityLevel }) => code(compatibilityLevel),
        "#Latest version": ({ version }) => version,
        "#Id": ({ id }) => id,
      },
      { none: empty("No schema is registered.", "duramen schema add orders-value order.avsc") },
    );
    return [
      heading(
        "Schemas",
        [plural(subjects.length, "subject"), lacks("describe") && " that you may see"],
        filterBox("Filter subjects"),
      ),
      card("", list, pager),
    ];
  };
};

/** Returns the lines to display: the schema's references, followed by its text. @param {Version} version */
function lines({ schemaType, schema, references = [] }) {
  const text = schemaType === "PROTOBUF" ? schema : indented(schema).join("");
  const referred = references.map(({ name, subject, version }) => `// ${name} is version ${version} of ${subject}`);
  return [...referred, ...text.trimEnd().split("\n")];
}

/** @type {(shown: Version, other?: Version) => Child} */
function source(shown, other) {
  const text = other
    ? diff(lines(other), lines(shown)).map(([sign, line]) => h(MARKS[sign], {}, `${sign} ${line}\n`))
    : lines(shown).join("\n");
  return h("pre.schema", { tabindex: 0 }, code(text));
}

/** @param {string} id */
async function byId(id) {
  const path = `schemas/ids/${encodeURIComponent(id)}`;
  /** @type {[Version, Reference[]]} */
  const [shown, uses] = await Promise.all([get(path), get(`${path}/versions`)]);
  const links = uses.map(({ subject, version }) =>
    h("div", {}, link(`${subject}, version ${version}`, "schema", { subject, version })),
  );
  return () => [
    heading(`Schema ${id}`, FORMATS[shown.schemaType]),
    card("", h("div.stack", {}, uses.length > 0 && facts({ Subjects: links }), source(shown))),
  ];
}

/** @type {Page} */
export const schema = () => async () => {
  if (param("id")) return byId(param("id"));
  const path = `subjects/${encodeURIComponent(param("subject"))}/versions`;
  /** @type {(version: string) => Promise<Version>} */
  const versionOf = (version) => get(`${path}/${encodeURIComponent(version)}`);
  /** @type {[number[], Version, Version | undefined]} */
  const [numbers, shown, other] = await Promise.all([
    get(path),
    versionOf(param("version") || "latest"),
    param("from") ? versionOf(param("from")) : undefined,
  ]);
  /** @param {{target: HTMLSelectElement}} event */
  const oninput = ({ target }) => setParams({ [target.name]: target.value });
  const versions = numbers.toReversed().map((number) => [`${number}`]);
  return () => [
    heading(param("subject"), `${FORMATS[shown.schemaType]}; version ${shown.version} has the id ${shown.id}`),
    h(
      "div.fields",
      {},
      choice("Version", "version", [["", "Latest"], ...versions], { oninput }),
      choice("Changes since version", "from", [["", "None"], ...versions], { oninput }),
    ),
    card("", source(shown, other)),
  ];
};
