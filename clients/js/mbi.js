// Client of the MBI ledger for browsers and Node: keys, addresses and transactions; verify.js checks what a
// node says. How operations are written on the wire comes from the node itself (GET /v1/schema).
import * as ed25519 from "./vendor/noble-ed25519.js";

const text = new TextEncoder();

/** Plain HTTP has no WebCrypto away from localhost: then the same functions come as a module. */
async function digest(name, bytes) {
  if (globalThis.crypto?.subtle) return new Uint8Array(await crypto.subtle.digest(name, bytes));
  const { sha256, sha512 } = await import("./vendor/sha2.js");
  return (name === "SHA-256" ? sha256 : sha512)(bytes);
}
ed25519.hashes.sha512Async = (bytes) => digest("SHA-512", bytes);

export const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
export const unhex = (digits) => Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));

function join(...parts) {
  const all = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let at = 0;
  for (const part of parts) { all.set(part, at); at += part.length; }
  return all;
}

/** A domain tag, padded to 16 bytes, and what follows it: all that is hashed or signed looks like this. */
export const tagged = (tag, ...parts) => join(text.encode(tag.padEnd(16, "\0")), ...parts);
export const taggedHash = (tag, ...parts) => digest("SHA-256", tagged(tag, ...parts));

export const hashFile = async (file) => hex(await digest("SHA-256", new Uint8Array(await file.arrayBuffer())));

// --- MessagePack: what the wire format uses of it, each value in its shortest form ------------------

function head(value, fixed, limit, codes) {
  if (value < limit) return Uint8Array.of(fixed + Number(value));
  const width = [1, 2, 4, 8].find((bytes) => codes[bytes] && BigInt(value) < 1n << BigInt(8 * bytes));
  const byte = (_, at) => Number((BigInt(value) >> BigInt(8 * (width - 1 - at))) & 255n);
  const bytes = Array.from({ length: width }, byte);
  return Uint8Array.of(codes[width], ...bytes);
}

/** Encode null, booleans, integers from -1 (number or BigInt), texts, Uint8Arrays and arrays of them. */
export function pack(value) {
  if (value === null) return Uint8Array.of(0xc0);
  if (typeof value === "boolean") return Uint8Array.of(value ? 0xc3 : 0xc2);
  if (["number", "bigint"].includes(typeof value)) return head(value, 0, 128, { 1: 0xcc, 2: 0xcd, 4: 0xce, 8: 0xcf });
  if (value instanceof Uint8Array) return join(head(value.length, 0, 0, { 1: 0xc4, 2: 0xc5, 4: 0xc6 }), value);
  if (Array.isArray(value)) return join(head(value.length, 0x90, 16, { 2: 0xdc, 4: 0xdd }), ...value.map(pack));
  const bytes = text.encode(value);
  return join(head(bytes.length, 0xa0, 32, { 1: 0xd9, 2: 0xda, 4: 0xdb }), bytes);
}

/** Decode what `pack` writes, and nothing else; integers beyond 2^53 are BigInts. */
export function unpack(bytes) {
  let at = 0;
  function take(size) {
    if (size > bytes.length - at) throw new Error("the bytes end within a value");
    at += size;
    return bytes.subarray(at - size, at);
  }
  function integer(width) {
    const found = BigInt(`0x${hex(take(width))}`);
    return found > Number.MAX_SAFE_INTEGER ? found : Number(found);
  }
  function list(length) {
    const items = [];
    while (items.length < length) items.push(value());
    return items;
  }
  const words = (size) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(take(size));
  function value() {
    const [code] = take(1);
    if (code < 0x80) return code;
    if (code === 0xff) return -1; // in a receipt: no operation has failed
    if (code >= 0x90 && code < 0xa0) return list(code - 0x90);
    if (code >= 0xa0 && code < 0xc0) return words(code - 0xa0);
    if (code === 0xc0) return null;
    if (code === 0xc2 || code === 0xc3) return code === 0xc3;
    if (code >= 0xc4 && code <= 0xc6) return take(integer(1 << (code - 0xc4)));
    if (code >= 0xcc && code <= 0xcf) return integer(1 << (code - 0xcc));
    if (code >= 0xd9 && code <= 0xdb) return words(integer(1 << (code - 0xd9)));
    if (code === 0xdc || code === 0xdd) return list(integer(2 << (code - 0xdc)));
    throw new Error(`no value begins with byte ${code}`);
  }
  const found = value();
  if (hex(pack(found)) !== hex(bytes)) throw new Error("the bytes are not one value in its shortest form");
  return found;
}

// --- Addresses: bech32m with the prefix mbi ---------------------------------------------------------

const ALPHABET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
const PREFIX = [3, 3, 3, 0, 13, 2, 9];
const GENERATORS = [0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3];

function checksum(values) {
  let sum = 1;
  for (const value of values) {
    const top = sum >>> 25;
    sum = ((sum & 0x1ffffff) << 5) ^ value;
    GENERATORS.forEach((part, bit) => { if ((top >>> bit) & 1) sum ^= part; });
  }
  return sum >>> 0;
}

export function formatAddress(bytes) {
  const number = BigInt(`0x${hex(bytes)}`);
  const data = Array.from({ length: 32 }, (_, at) => Number((number >> BigInt(155 - 5 * at)) & 31n));
  const sum = checksum([...PREFIX, ...data, 0, 0, 0, 0, 0, 0]) ^ 0x2bc830a3;
  const tail = [25, 20, 15, 10, 5, 0].map((shift) => (sum >>> shift) & 31);
  return `mbi1${[...data, ...tail].map((value) => ALPHABET[value]).join("")}`;
}

/** The address of whoever is registered with these keys (in the form of the API) and thresholds. */
export async function accountAddress(keys, transferThreshold, adminThreshold, number = 0) {
  const weights = keys.map((key) => [unhex(key.public_key), key.weight]);
  const found = await taggedHash("MBI-ADDR-v1", pack([weights, transferThreshold, adminThreshold, number]));
  return formatAddress(found.slice(0, 20));
}

export function parseAddress(address) {
  const values = Array.from(address.slice(4), (character) => ALPHABET.indexOf(character));
  if (!address.startsWith("mbi1") || values.length !== 38 || checksum([...PREFIX, ...values]) !== 0x2bc830a3) {
    throw new Error(`${address} is not an address: mistyped?`);
  }
  const number = values.slice(0, 32).reduce((sum, value) => (sum << 5n) | BigInt(value), 0n);
  return unhex(number.toString(16).padStart(40, "0"));
}

// --- Values between their JSON form and the wire, as the schema describes them ----------------------

/** Turn a value of its JSON form into what `pack` takes. */
export function toWire(value, type) {
  if (value === null || value === undefined) {
    if (!type.optional) throw new Error(`a value is missing where ${type.kind} is expected`);
    return null;
  }
  switch (type.kind) {
    case "address": return parseAddress(value);
    case "bytes": return unhex(value);
    case "decimal": return BigInt(value);
    case "choice": return type.names[value];
    case "list": return value.map((item) => toWire(item, type.item));
    case "record": return type.fields.map((field) => toWire(value[field.name], field.type));
    case "union": {
      const member = type.members[value.type];
      if (!member) throw new Error(`${value.type} is none of ${Object.keys(type.members).join(", ")}`);
      return [member.tag, ...member.fields.map((field) => toWire(value[field.name], field.type))];
    }
    default: return value; // boolean, integer, text
  }
}

// --- Keys and transactions ------------------------------------------------------------------------

/** A new key pair, or that of 32 secret bytes in hex, and the first account that it controls alone. */
export async function newKey(secret = hex(ed25519.utils.randomSecretKey())) {
  const publicKey = hex(await ed25519.getPublicKeyAsync(unhex(secret)));
  const address = await accountAddress([{ public_key: publicKey, weight: 1 }], 1, 1);
  return { secret, publicKey, address };
}

/** Sign a transaction in its JSON form with one key; `schema` is the answer of /v1/schema. */
export async function sign(schema, chainId, key, { sender, nonce, until_ms: until, operations, memo }) {
  const union = { kind: "union", members: schema.operations };
  const written = operations.map((operation) => toWire(operation, union));
  const body = [1, parseAddress(sender), BigInt(nonce), until, written, memo, [unhex(key.publicKey)]];
  const preimage = tagged("MBI-TX-v1", unhex(chainId), pack(body));
  const signature = await ed25519.signAsync(preimage, unhex(key.secret));
  return { id: hex(await digest("SHA-256", preimage)), tx: hex(pack([...body, [signature]])) };
}

export class Client {
  /** `url` is that of any node; in its own pages it may be left out. */
  constructor(url = "") {
    this.url = url;
  }

  /** Ask a node; a refusal becomes an Error with `code`, `status` and a message that says what to do. */
  async ask(path, body) {
    const headers = { "Content-Type": "application/json" };
    const options = { method: "POST", headers, body: JSON.stringify(body) };
    const answer = await fetch(this.url + path, body === undefined ? {} : options);
    const found = await answer.json();
    if (!answer.ok) throw Object.assign(new Error(found.detail), found);
    return found;
  }

  async schema() {
    return (this.known ??= await this.ask("/v1/schema"));
  }

  /** Sign operations in their JSON form, for example {type: "transfer", to, asset, amount: "100"}. */
  async sign(key, sender, operations, { memo = "", validForMs = 60_000 } = {}) {
    const [schema, { chain_id: chainId, now_ms: now }] = [await this.schema(), await this.ask("/v1/status")];
    const nonce = crypto.getRandomValues(new BigUint64Array(1))[0];
    return sign(schema, chainId, key, { sender, nonce, until_ms: now + validForMs, operations, memo });
  }

  /** Hand in a signed transaction and wait until it is final; posting it again is always safe. */
  submit(signed) {
    return this.ask("/v1/transactions?wait=finalized", { tx: signed.tx });
  }
}
