/**
 * @file JavaScript client for an MBI node, for browsers and Node.js.
 *
 * This module creates keys and addresses, signs transactions and calls the HTTP API. The companion
 * module verify.js checks blocks and proofs without trusting the node that served them.
 *
 * The client has no built-in list of operations. It downloads their binary layout from
 * `GET /v1/schema`, so it can encode every operation that the node supports.
 *
 * @example
 * const client = new Client("http://127.0.0.1:26101");
 * const key = await newKey(privateKeyHex);
 * const payment = { type: "transfer", to: "mbi1...", asset: "issuer/MYR", amount: "1250" };
 * const outcome = await client.submit(await client.sign(key, key.address, [payment]));
 */
import * as ed25519 from "./vendor/noble-ed25519.js";

/**
 * @typedef {object} Key An Ed25519 key pair.
 * @property {string} secret The 32-byte private key, in hex.
 * @property {string} publicKey The 32-byte public key, in hex.
 * @property {string} address The address of an account that is registered with this key alone.
 */

/**
 * @typedef {object} SignedTransaction
 * @property {string} id The transaction id, in hex.
 * @property {string} tx The encoded transaction with its signature, in hex.
 */

const utf8Encoder = new TextEncoder();
const utf8Decoder = new TextDecoder("utf-8", { ignoreBOM: true });

// --- Bytes and hashes ----------------------------------------------------------------------------

const DOMAIN_TAG_BYTES = 16;

/**
 * Hash with WebCrypto if it is available, and with the bundled implementation otherwise.
 * Browsers disable WebCrypto on plain HTTP pages, except on localhost.
 */
async function digest(algorithm, bytes) {
  if (globalThis.crypto?.subtle)
    return new Uint8Array(await crypto.subtle.digest(algorithm, bytes));
  const { sha256, sha512 } = await import("./vendor/sha2.js");
  return algorithm === "SHA-256" ? sha256(bytes) : sha512(bytes);
}
ed25519.hashes.sha512Async = (bytes) => digest("SHA-512", bytes);

/**
 * Encode bytes as lower-case hex.
 * @param {Uint8Array} bytes
 * @returns {string}
 */
export function hex(bytes) {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/**
 * Decode hex. The input is not validated.
 * @param {string} digits An even number of hex digits, without a `0x` prefix.
 * @returns {Uint8Array}
 */
export function unhex(digits) {
  const pairs = digits.match(/../g) ?? [];
  return Uint8Array.from(pairs, (pair) => parseInt(pair, 16));
}

function concat(...parts) {
  const result = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    result.set(part, offset);
    offset += part.length;
  }
  return result;
}

/**
 * Prefix data with a domain tag, so that a hash or signature cannot be reused for another purpose.
 * @param {string} tag The domain tag, such as `MBI-TX-v1`. It is padded with zeros to 16 bytes.
 * @param {...(Uint8Array|number[])} parts The data, which is concatenated.
 * @returns {Uint8Array}
 */
export function tagged(tag, ...parts) {
  return concat(utf8Encoder.encode(tag.padEnd(DOMAIN_TAG_BYTES, "\0")), ...parts);
}

/**
 * Compute the SHA-256 hash of `tagged(tag, ...parts)`.
 * @param {string} tag
 * @param {...(Uint8Array|number[])} parts
 * @returns {Promise<Uint8Array>}
 */
export function taggedHash(tag, ...parts) {
  return digest("SHA-256", tagged(tag, ...parts));
}

/**
 * Compute the SHA-256 hash of a file, for comparison with a `document` field on the ledger.
 * @param {Blob} file
 * @returns {Promise<string>} The hash, in hex.
 */
export async function hashFile(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  return hex(await digest("SHA-256", bytes));
}

// --- MessagePack ---------------------------------------------------------------------------------
// The protocol uses a subset of MessagePack and requires the shortest encoding of every value.

const NIL = 0xc0;
const FALSE = 0xc2;
const TRUE = 0xc3;
const MINUS_ONE = 0xff;

// Every value of the four types below starts with a number: the integer itself, or the length of
// the data. A number below `fixedLimit` is encoded as the single byte `fixedCode + number`. A
// larger number is encoded as a type code followed by 1, 2, 4 or 8 bytes. `codes` maps each of
// these widths to its type code.
const INTEGER = { fixedCode: 0x00, fixedLimit: 128, codes: { 1: 0xcc, 2: 0xcd, 4: 0xce, 8: 0xcf } };
const BINARY = { fixedCode: 0x00, fixedLimit: 0, codes: { 1: 0xc4, 2: 0xc5, 4: 0xc6 } };
const ARRAY = { fixedCode: 0x90, fixedLimit: 16, codes: { 2: 0xdc, 4: 0xdd } };
const STRING = { fixedCode: 0xa0, fixedLimit: 32, codes: { 1: 0xd9, 2: 0xda, 4: 0xdb } };

/** Encode an integer, or the length that precedes a binary, an array or a string. */
function packNumber(value, { fixedCode, fixedLimit, codes }) {
  // The integer -1 also takes this branch, and wraps around to the byte MINUS_ONE.
  if (value < fixedLimit) return Uint8Array.of(fixedCode + Number(value));
  const digits = BigInt(value).toString(16);
  const width = [1, 2, 4, 8].find((bytes) => codes[bytes] && digits.length <= 2 * bytes);
  if (width === undefined) throw new RangeError(`${value} is too large for MessagePack`);
  return concat([codes[width]], unhex(digits.padStart(2 * width, "0")));
}

/**
 * Encode a value as canonical MessagePack.
 * @param {null|boolean|number|bigint|string|Uint8Array|Array} value Integers must be in the range
 *   from -1 to 2^64 - 1. Arrays may be nested.
 * @returns {Uint8Array}
 */
export function pack(value) {
  if (value === null) return Uint8Array.of(NIL);
  if (typeof value === "boolean") return Uint8Array.of(value ? TRUE : FALSE);
  if (typeof value === "number" || typeof value === "bigint") return packNumber(value, INTEGER);
  if (value instanceof Uint8Array) return concat(packNumber(value.length, BINARY), value);
  if (Array.isArray(value)) return concat(packNumber(value.length, ARRAY), ...value.map(pack));
  const bytes = utf8Encoder.encode(value);
  return concat(packNumber(bytes.length, STRING), bytes);
}

/**
 * Decode canonical MessagePack. This is the inverse of {@link pack}.
 * @param {Uint8Array} bytes
 * @returns {*} The value. Integers above `Number.MAX_SAFE_INTEGER` are returned as BigInt.
 * @throws {Error} If the bytes are not exactly one value in its shortest encoding.
 */
export function unpack(bytes) {
  let offset = 0;

  function readBytes(size) {
    if (size > bytes.length - offset) throw new Error("the MessagePack data is truncated");
    const start = offset;
    offset += size;
    return bytes.subarray(start, offset);
  }

  function readInteger(width) {
    const integer = BigInt(`0x${hex(readBytes(width))}`);
    return integer > Number.MAX_SAFE_INTEGER ? integer : Number(integer);
  }

  function readArray(length) {
    const items = [];
    while (items.length < length) items.push(readValue());
    return items;
  }

  function readString(size) {
    return utf8Decoder.decode(readBytes(size));
  }

  function readValue() {
    const [code] = readBytes(1);
    if (code === NIL) return null;
    if (code === FALSE) return false;
    if (code === TRUE) return true;
    if (code === MINUS_ONE) return -1; // A receipt uses -1 to say that no operation failed.
    if (code < 0x80) return code;
    if (code >= 0x90 && code < 0xa0) return readArray(code - 0x90);
    if (code >= 0xa0 && code < 0xc0) return readString(code - 0xa0);
    // In each of the remaining ranges, the width of the number doubles from one code to the next.
    if (code >= 0xc4 && code <= 0xc6) return readBytes(readInteger(1 << (code - 0xc4)));
    if (code >= 0xcc && code <= 0xcf) return readInteger(1 << (code - 0xcc));
    if (code >= 0xd9 && code <= 0xdb) return readString(readInteger(1 << (code - 0xd9)));
    if (code === 0xdc || code === 0xdd) return readArray(readInteger(2 << (code - 0xdc)));
    throw new Error(`unsupported MessagePack type code ${code}`);
  }

  const value = readValue();
  if (hex(pack(value)) !== hex(bytes)) {
    throw new Error("the data is not exactly one MessagePack value in its shortest encoding");
  }
  return value;
}

// --- Addresses -----------------------------------------------------------------------------------
// An address is 20 bytes, written in bech32m (BIP 350): "mbi1", 32 data characters of 5 bits each,
// and 6 checksum characters.

const ADDRESS_PREFIX = "mbi1";
const ADDRESS_BYTES = 20;
const DATA_CHARACTERS = 32;
const CHECKSUM_CHARACTERS = 6;
const ALPHABET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
/** The human-readable part "mbi", expanded for the checksum as BIP 173 specifies. */
const EXPANDED_PREFIX = [3, 3, 3, 0, 13, 2, 9];
const GENERATORS = [0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3];
const BECH32M_CONSTANT = 0x2bc830a3;

/** Compute the bech32 checksum polynomial over the prefix and a list of 5-bit groups. */
function polymod(groups) {
  let checksum = 1;
  for (const group of [...EXPANDED_PREFIX, ...groups]) {
    const top = checksum >>> 25;
    checksum = ((checksum & 0x1ffffff) << 5) ^ group;
    for (const [bit, generator] of GENERATORS.entries()) {
      if ((top >>> bit) & 1) checksum ^= generator;
    }
  }
  return checksum >>> 0;
}

/** Split a BigInt into `count` groups of 5 bits, most significant first. */
function toGroups(integer, count) {
  return Array.from({ length: count }, (_, index) => {
    const shift = BigInt(5 * (count - 1 - index));
    return Number((integer >> shift) & 31n);
  });
}

/**
 * Convert an address from bytes to text.
 * @param {Uint8Array} bytes The 20 bytes of the address.
 * @returns {string} The address as `mbi1...`.
 */
export function formatAddress(bytes) {
  const data = toGroups(BigInt(`0x${hex(bytes)}`), DATA_CHARACTERS);
  const padding = Array(CHECKSUM_CHARACTERS).fill(0);
  const checksum = polymod([...data, ...padding]) ^ BECH32M_CONSTANT;
  const groups = [...data, ...toGroups(BigInt(checksum), CHECKSUM_CHARACTERS)];
  return ADDRESS_PREFIX + groups.map((group) => ALPHABET[group]).join("");
}

/**
 * Convert an address from text to bytes.
 * @param {string} address The address as `mbi1...`.
 * @returns {Uint8Array} The 20 bytes of the address.
 * @throws {Error} If the prefix, the length or the checksum is wrong.
 */
export function parseAddress(address) {
  const characters = address.slice(ADDRESS_PREFIX.length);
  const groups = Array.from(characters, (character) => ALPHABET.indexOf(character));
  const isValid =
    address.startsWith(ADDRESS_PREFIX) &&
    groups.length === DATA_CHARACTERS + CHECKSUM_CHARACTERS &&
    polymod(groups) === BECH32M_CONSTANT;
  if (!isValid) throw new Error(`${address} is not a valid address; check whether it is mistyped`);
  const data = groups.slice(0, DATA_CHARACTERS);
  const integer = data.reduce((sum, group) => (sum << 5n) | BigInt(group), 0n);
  return unhex(integer.toString(16).padStart(2 * ADDRESS_BYTES, "0"));
}

/**
 * Derive the address that an account receives when it is registered with the given keys.
 * @param {{public_key: string, weight: number}[]} keys The account's keys, as the API shows them.
 * @param {number} transferThreshold The total key weight that a payment requires.
 * @param {number} adminThreshold The total key weight that a change to the account requires.
 * @param {number} [number] Distinguishes accounts that have the same keys and thresholds.
 * @returns {Promise<string>} The address as `mbi1...`.
 */
export async function accountAddress(keys, transferThreshold, adminThreshold, number = 0) {
  const weightedKeys = keys.map((key) => [unhex(key.public_key), key.weight]);
  const encoded = pack([weightedKeys, transferThreshold, adminThreshold, number]);
  const hash = await taggedHash("MBI-ADDR-v1", encoded);
  return formatAddress(hash.slice(0, ADDRESS_BYTES));
}

// --- Keys and transactions -----------------------------------------------------------------------

const TRANSACTION_VERSION = 1;

/**
 * Convert a value from its JSON form to the form that {@link pack} encodes.
 * @param {*} value The value as the API shows it.
 * @param {object} type The description of its type from `GET /v1/schema`.
 * @returns {*}
 * @throws {Error} If a required value is missing, or an address or a union's `type` is invalid.
 */
export function toWire(value, type) {
  if (value === null || value === undefined) {
    if (!type.optional) throw new Error(`a required value of kind ${type.kind} is missing`);
    return null;
  }
  switch (type.kind) {
    case "address":
      return parseAddress(value);
    case "bytes":
      return unhex(value);
    case "decimal":
      return BigInt(value);
    case "choice":
      return type.names[value];
    case "list":
      return value.map((item) => toWire(item, type.item));
    case "record":
      return fieldsToWire(value, type.fields);
    case "union": {
      const member = type.members[value.type];
      if (!member) {
        const known = Object.keys(type.members).join(", ");
        throw new Error(`unknown type ${value.type}; expected one of ${known}`);
      }
      return [member.tag, ...fieldsToWire(value, member.fields)];
    }
    default:
      return value; // Booleans, integers and text need no conversion.
  }
}

function fieldsToWire(record, fields) {
  return fields.map((field) => toWire(record[field.name], field.type));
}

/**
 * Generate a key pair, or restore one from its private key.
 * @param {string} [secret] A 32-byte private key in hex. The default is a new random key.
 * @returns {Promise<Key>}
 */
export async function newKey(secret = hex(ed25519.utils.randomSecretKey())) {
  const publicKey = hex(await ed25519.getPublicKeyAsync(unhex(secret)));
  // The account has one key of weight 1, and its transfer and admin thresholds are both 1.
  const address = await accountAddress([{ public_key: publicKey, weight: 1 }], 1, 1);
  return { secret, publicKey, address };
}

/**
 * Sign a transaction with one key, without contacting a node (protocol section 2).
 * @param {object} schema The response of `GET /v1/schema`.
 * @param {string} chainId The network's chain id, in hex.
 * @param {Key} key
 * @param {object} transaction
 * @param {string} transaction.sender The address of the sending account.
 * @param {bigint|string} transaction.nonce An unsigned 64-bit number, normally random.
 * @param {number} transaction.until_ms The expiry time, in milliseconds since the Unix epoch.
 * @param {object[]} transaction.operations The operations, in their JSON form.
 * @param {string} transaction.memo Public text, which may be empty.
 * @returns {Promise<SignedTransaction>}
 */
export async function sign(schema, chainId, key, transaction) {
  const anyOperation = { kind: "union", members: schema.operations };
  const body = [
    TRANSACTION_VERSION,
    parseAddress(transaction.sender),
    BigInt(transaction.nonce),
    transaction.until_ms,
    transaction.operations.map((operation) => toWire(operation, anyOperation)),
    transaction.memo,
    [unhex(key.publicKey)],
  ];
  const message = tagged("MBI-TX-v1", unhex(chainId), pack(body));
  const signature = await ed25519.signAsync(message, unhex(key.secret));
  return {
    id: hex(await digest("SHA-256", message)),
    tx: hex(pack([...body, [signature]])),
  };
}

/** The errors with which a node rejects a request of any kind without processing it. */
const RATE_LIMIT_CODES = ["rate_limited", "too_many_connections"];
const RATE_LIMIT_RETRIES = 3;
const RETRY_AFTER_S_MAX = 10;

/** A client for the HTTP API of one node. */
export class Client {
  #schema;

  /**
   * @param {string} [url] The node's base URL, without a trailing slash. A page that the node
   *   serves itself can omit it.
   */
  constructor(url = "") {
    this.url = url;
  }

  /**
   * Send a GET request, or a POST request if there is a body. If this client is over the node's
   * limits, the request is sent again after `Retry-After`, up to three times.
   * @param {string} path The path and query, such as `/v1/blocks?limit=5`.
   * @param {*} [body] A value to send as JSON.
   * @returns {Promise<*>} The decoded JSON response.
   * @throws {Error} If the node responds with an error. The Error carries the fields of the node's
   *   JSON error response, including `code` and `status`.
   */
  async request(path, body) {
    const options = {};
    if (body !== undefined) {
      options.method = "POST";
      options.headers = { "Content-Type": "application/json" };
      options.body = JSON.stringify(body);
    }
    return (await this.#fetch(path, options)).json();
  }

  /**
   * Download a binary file, such as a proof.
   * @param {string} path
   * @returns {Promise<Uint8Array>}
   * @throws {Error} As for {@link Client#request}.
   */
  async download(path) {
    const response = await this.#fetch(path);
    return new Uint8Array(await response.arrayBuffer());
  }

  async #fetch(path, options) {
    for (let retries = 0; ; retries += 1) {
      const response = await fetch(this.url + path, options);
      if (response.ok) return response;
      const result = await response.json();
      if (!RATE_LIMIT_CODES.includes(result.code) || retries === RATE_LIMIT_RETRIES) {
        throw Object.assign(new Error(result.detail), result);
      }
      const seconds = Math.min(Number(response.headers.get("Retry-After") ?? 1), RETRY_AFTER_S_MAX);
      await new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
    }
  }

  /**
   * Get the binary layout of operations, events and records. It is cached after the first call.
   * @returns {Promise<object>}
   */
  async schema() {
    this.#schema ??= await this.request("/v1/schema");
    return this.#schema;
  }

  /**
   * Sign a transaction with a random nonce, without submitting it.
   * @param {Key} key
   * @param {string} sender The address of the sending account.
   * @param {object[]} operations The operations in their JSON form, for example
   *   `{ type: "transfer", to, asset, amount: "100" }`. Amounts are strings that count the
   *   asset's smallest unit: with two decimals, "100" means 1.00.
   * @param {object} [options]
   * @param {string} [options.memo] Public text.
   * @param {number} [options.validForMs] The time until the transaction expires, measured on the
   *   node's clock.
   * @returns {Promise<SignedTransaction>}
   */
  async sign(key, sender, operations, { memo = "", validForMs = 60_000 } = {}) {
    const schema = await this.schema();
    const status = await this.request("/v1/status");
    const [nonce] = crypto.getRandomValues(new BigUint64Array(1));
    return sign(schema, status.chain_id, key, {
      sender,
      nonce,
      until_ms: status.now_ms + validForMs,
      operations,
      memo,
    });
  }

  /**
   * Submit a signed transaction and wait up to 10 seconds for it to become final.
   * Submitting the same transaction again is always safe: it is executed at most once.
   * @param {SignedTransaction} signed
   * @returns {Promise<object>} The outcome. Check its `status`: only `finalized` means success, and
   *   `pending` means that the transaction was not yet final when the wait ended.
   * @throws {Error} If the node rejects the transaction.
   */
  submit(signed) {
    return this.request("/v1/transactions?wait=finalized", { tx: signed.tx });
  }
}
