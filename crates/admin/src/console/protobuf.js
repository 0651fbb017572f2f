// Protobuf's wire format, for the messages that a FileDescriptorSet describes. Fields have the names of the .proto
// files. All integers are numbers, and exact up to 2^53.

/**
 * @typedef {{name: string, number: number, type: number, label?: number, type_name?: string, oneof_index?: number}}
 *   Field
 */
/** @typedef {Record<string, any>} Message */

const TYPE = { double: 1, int64: 3, int32: 5, bool: 8, string: 9, message: 11, bytes: 12, sint32: 17, sint64: 18 };
const WIRE = { varint: 0, fixed64: 1, delimited: 2, fixed32: 5 };
const REPEATED = 3;
const utf8 = new TextDecoder("utf-8", { ignoreBOM: true });

/** @type {(name: string, number: number, type?: number) => Field} */
const one = (name, number, type = TYPE.string) => ({ name, number, type, oneof_index: 0 });
/** @type {(name: string, number: number, type_name: string) => Field} */
const many = (name, number, type_name) => ({ name, number, type: TYPE.message, label: REPEATED, type_name });

/**
 * The fields of each message type. Initially this holds only the subset of descriptor.proto that `learn` needs.
 * @type {Record<string, Field[]>}
 */
const messages = {
  Set: [many("file", 1, "File")],
  File: [one("package", 2), many("message_type", 4, "Message"), many("service", 6, "Service")],
  Message: [one("name", 1), many("field", 2, "Field"), many("nested_type", 3, "Message")],
  Field: [
    one("name", 1),
    one("number", 3, TYPE.int32),
    one("label", 4, TYPE.int32),
    one("type", 5, TYPE.int32),
    one("type_name", 6),
    one("oneof_index", 9, TYPE.int32),
  ],
  Service: [one("name", 1), many("method", 2, "Method")],
  Method: [one("name", 1), one("input_type", 2), one("output_type", 3)],
};

/** Learns the messages of a FileDescriptorSet, and returns its methods by path. @param {Uint8Array} descriptors */
export function learn(descriptors) {
  /** @type {Record<string, {input_type: string, output_type: string}>} */
  const methods = {};
  /** @type {(scope: string, described: Message[]) => void} */
  const add = (scope, described) => {
    for (const { name, field, nested_type } of described) {
      messages[`${scope}.${name}`] = field;
      add(`${scope}.${name}`, nested_type);
    }
  };
  for (const file of decode("Set", descriptors).file) {
    add(`.${file.package}`, file.message_type);
    for (const service of file.service) {
      for (const method of service.method) methods[`${file.package}.${service.name}/${method.name}`] = method;
    }
  }
  return methods;
}

/**
 * Decodes a message. A map field becomes a list of key-value pairs.
 * @type {(type: string, bytes: Uint8Array) => Message}
 */
export function decode(type, bytes) {
  const fields = messages[type];
  /** @type {Message} */
  const message = {};
  for (const field of fields) message[field.name] = absent(field);
  let at = 0;
  const varint = () => {
    for (let value = 0n, shift = 0n; ; shift += 7n) {
      value |= BigInt(bytes[at] & 0x7f) << shift;
      if (!(bytes[at++] & 0x80)) return value;
    }
  };
  const small = () => (bytes[at] < 0x80 ? bytes[at++] : Number(varint()));
  while (at < bytes.length) {
    const tag = small();
    const [wire, field] = [tag & 7, fields.find(({ number }) => number === tag >> 3)];
    const length = wire === WIRE.delimited ? small() : wire === WIRE.fixed64 ? 8 : wire === WIRE.fixed32 ? 4 : 0;
    const end = at + length;
    const values = [];
    if (wire === WIRE.varint) values.push(integer(field, varint()));
    else if (field?.type === TYPE.message) values.push(decode(field.type_name ?? "", bytes.subarray(at, end)));
    else if (field?.type === TYPE.string) values.push(utf8.decode(bytes.subarray(at, end)));
    else if (field?.type === TYPE.bytes) values.push(bytes.slice(at, end));
    else if (field?.type === TYPE.double) values.push(new DataView(bytes.slice(at, end).buffer).getFloat64(0, true));
    else if (field && wire === WIRE.delimited) while (at < end) values.push(integer(field, varint()));
    at = Math.max(at, end);
    if (field?.label === REPEATED) message[field.name].push(...values);
    else if (field) message[field.name] = values[0];
  }
  return message;
}

/** The value of a field that was not sent. @param {Field} field */
function absent({ label, type, oneof_index }) {
  if (label === REPEATED) return [];
  if (type === TYPE.message || oneof_index !== undefined) return undefined;
  if (type === TYPE.bytes) return new Uint8Array();
  return type === TYPE.string ? "" : type === TYPE.bool ? false : 0;
}

/** @type {(field: Field | undefined, raw: bigint) => number | boolean} */
function integer(field, raw) {
  if (field?.type === TYPE.bool) return raw !== 0n;
  if (field?.type === TYPE.sint32 || field?.type === TYPE.sint64) return Number((raw >> 1n) ^ -(raw & 1n));
  return Number(field?.type === TYPE.int32 || field?.type === TYPE.int64 ? BigInt.asIntN(64, raw) : raw);
}

/**
 * Encodes a request. sint and double fields are not supported, because the console sends none.
 * @type {(type: string, message: Message) => Blob}
 */
export function encode(type, message) {
  const parts = messages[type].flatMap((field) =>
    [message[field.name] ?? []].flat().flatMap((value) => {
      if (typeof value === "number" || typeof value === "boolean")
        return [varintOf(field.number << 3), varintOf(value)];
      const body = field.type === TYPE.message ? encode(field.type_name ?? "", value) : new Blob([value]);
      return [varintOf((field.number << 3) | WIRE.delimited), varintOf(body.size), body];
    }),
  );
  return new Blob(parts);
}

/** @param {number | boolean} value */
function varintOf(value) {
  const bytes = [];
  let rest = BigInt.asUintN(64, BigInt(value));
  for (; rest > 0x7f; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80);
  return Uint8Array.of(...bytes, Number(rest));
}
