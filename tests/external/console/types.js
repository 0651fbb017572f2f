// Writes the types of duramen.v1 as the console decodes them, so that tsc checks its calls against the .proto files.

import { writeFileSync } from "node:fs";
import protobuf from "protobufjs";

const NAMES = ["log", "keys", "admin", "groups", "queue", "transactions", "observe"];
const files = NAMES.map((name) => `duramen/v1/${name}.proto`);
const root = new protobuf.Root();
root.resolvePath = (_, file) => `../../../proto/${file}`;
root.loadSync(files, { keepCase: true }).resolveAll();
/** @type {Record<string, string>} */
const SCALARS = { string: "string", bool: "boolean", bytes: "Uint8Array<ArrayBuffer>" };
/** TypeScript has a Record of its own. @param {{name: string} | null} type */
const nameOf = (type) => (type?.name === "Record" ? "LogRecord" : type?.name);

/** @param {protobuf.Field} field */
function member({ name, type, resolvedType, map, repeated, partOf }) {
  const isMessage = resolvedType instanceof protobuf.Type;
  const one = isMessage ? nameOf(resolvedType) : (SCALARS[type] ?? "number");
  if (map) return `${name}: {key: string, value: ${one}}[]`;
  return repeated ? `${name}: ${one}[]` : `${name}${isMessage || partOf ? "?" : ""}: ${one}`;
}

/** @type {(item: protobuf.ReflectionObject) => string[]} */
function declarations(item) {
  if (item instanceof protobuf.Service) {
    return item.methodsArray.map(
      ({ name, resolvedRequestType, resolvedResponseType }) =>
        `export interface Methods { "${item.name}/${name}": [${[resolvedRequestType, resolvedResponseType].map(nameOf)}] }`,
    );
  }
  const own = item instanceof protobuf.Type ? [`export type ${nameOf(item)} = {${item.fieldsArray.map(member)}};`] : [];
  return item instanceof protobuf.Namespace ? [...own, ...item.nestedArray.flatMap(declarations)] : [];
}

writeFileSync("node_modules/duramen.d.ts", declarations(root).join("\n"));
