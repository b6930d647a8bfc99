// Encodes and decodes the subset of CBOR (RFC 8949) that coord's protocol uses: definite lengths, no tags, no maps.

const UNSIGNED = 0, NEGATIVE = 1, BYTES = 2, TEXT = 3, ARRAY = 4, SIMPLE = 7;
const FALSE = 20, TRUE = 21, NULL = 22, FLOAT16 = 25, FLOAT32 = 26, FLOAT64 = 27;
const SAFE_MAX = BigInt(Number.MAX_SAFE_INTEGER);
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Encodes null, booleans, integers, BigInts, strings, Uint8Arrays, and arrays of these. */
export function encode(value) {
  const parts = [];
  write(value, parts);
  const bytes = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    bytes.set(part, offset);
    offset += part.length;
  }
  return bytes;
}

function write(value, parts) {
  if (value === null || typeof value === "boolean") {
    parts.push(head(SIMPLE, value === null ? NULL : value ? TRUE : FALSE));
  } else if (typeof value === "bigint" || Number.isSafeInteger(value)) {
    parts.push(value < 0 ? head(NEGATIVE, -1n - BigInt(value)) : head(UNSIGNED, value));
  } else if (typeof value === "string") {
    const bytes = encoder.encode(value);
    parts.push(head(TEXT, bytes.length), bytes);
  } else if (value instanceof Uint8Array) {
    parts.push(head(BYTES, value.length), value);
  } else if (Array.isArray(value)) {
    parts.push(head(ARRAY, value.length));
    for (const item of value) write(item, parts);
  } else {
    throw new TypeError(`cannot send ${String(value)}: a number must be an integer, and must be a BigInt if it is above 2**53`);
  }
}

function head(major, number) {
  if (number < 24) return [(major << 5) | Number(number)];
  const width = [1, 2, 4, 8].findIndex((size) => number < 2 ** (8 * size));
  if (width < 0) throw new RangeError(`cannot send ${number}: it has more than 64 bits`);
  const bytes = [];
  for (let rest = BigInt(number); bytes.length < 2 ** width; rest >>= 8n) bytes.unshift(Number(rest & 0xffn));
  return [(major << 5) | (24 + width), ...bytes];
}

/** Decodes one item. An integer is a BigInt only if a Number cannot hold it. */
export function decode(bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  let offset = 0;

  function skip(size) {
    if (size > bytes.length - offset) throw new RangeError("the CBOR message is truncated");
    return (offset += size) - size;
  }

  function argument(info) {
    if (info < 24) return info;
    if (info === 24) return view.getUint8(skip(1));
    if (info === 25) return view.getUint16(skip(2));
    if (info === 26) return view.getUint32(skip(4));
    if (info === 27) return smallest(view.getBigUint64(skip(8)));
    throw new RangeError("the CBOR message uses an indefinite length, which is not supported");
  }

  function simple(info) {
    if (info === FALSE || info === TRUE) return info === TRUE;
    if (info === NULL) return null;
    if (info === FLOAT16) return halfFloat(view.getUint16(skip(2)));
    if (info === FLOAT32) return view.getFloat32(skip(4));
    if (info === FLOAT64) return view.getFloat64(skip(8));
    throw new RangeError(`the CBOR message contains the unknown simple value ${info}`);
  }

  function item() {
    const first = bytes[skip(1)];
    const major = first >> 5;
    if (major === SIMPLE) return simple(first & 31);
    const number = argument(first & 31);
    if (major === UNSIGNED) return number;
    if (major === NEGATIVE) return smallest(-1n - BigInt(number));
    if (major === BYTES) return bytes.slice(skip(number), offset);
    if (major === TEXT) return decoder.decode(bytes.subarray(skip(number), offset));
    if (major === ARRAY) return Array.from({ length: number }, item);
    throw new RangeError("the CBOR message contains a map or a tag, which is not supported");
  }

  return item();
}

function smallest(integer) {
  return -SAFE_MAX <= integer && integer <= SAFE_MAX ? Number(integer) : integer;
}

function halfFloat(bits) {
  const exponent = (bits >> 10) & 31, fraction = bits & 1023;
  const size = exponent === 31 ? (fraction ? NaN : Infinity) : (fraction + (exponent ? 1024 : 0)) * 2 ** (Math.max(exponent, 1) - 25);
  return bits >> 15 ? -size : size;
}
