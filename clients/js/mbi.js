/**
 * @file JavaScript client for an MBI node, for browsers and Node.js.
 *
 * This module creates keys, signs transactions and calls the HTTP API. The companion module
 * verify.js checks blocks and proofs without trusting the node that served them. The types of all
 * arguments and results are in mbi.d.ts.
 *
 * The client carries the binary layouts of operations in layouts.js, so a node cannot change which
 * operations are signed. A dishonest node can still lie about outcomes, choose the signed expiry,
 * and choose the chain if no `chainId` is given. Use only your own node, over loopback or TLS.
 *
 * A call uses its arguments as they are when it is made, so a loop may refill the same objects. The
 * exception is an outside signer, which is not copied.
 *
 * @example
 * const client = new Client("http://127.0.0.1:26101");
 * const key = await newKey(privateKeyHex);
 * const payment = { type: "transfer", to: "mbi1...", asset: "issuer/MYR", amount: "1250" };
 * const receipt = await client.send(key, key.address, [payment], { idempotencyKey: "INV-1" });
 */
import * as ed25519 from "./vendor/noble-ed25519.js";
import {
  ADDRESS_BYTES,
  MbiError,
  copyData,
  digest,
  expect,
  formatAddress,
  hex,
  isHex,
  pack,
  tagged,
  taggedHash,
  toWire,
  unhex,
  validateKeys,
} from "./codec.js";
import { LAYOUTS } from "./layouts.js";

export {
  MbiError,
  formatAddress,
  hashFile,
  hex,
  pack,
  parseAddress,
  tagged,
  taggedHash,
  toWire,
  unhex,
  unpack,
} from "./codec.js";

// The types of the fields outside operations, in the notation of `GET /v1/schema`.
const integer = (minimum, maximum) => ({ kind: "integer", minimum, maximum });
const list = (item, maximum) => ({ kind: "list", item, min_length: 1, max_length: maximum });
const ADDRESS = { kind: "address" };
const BYTES_32 = { kind: "bytes", max_length: 32 };
const NONCE_MAX = String(2n ** 64n - 1n);
const NONCE = { kind: "decimal", minimum: "0", maximum: NONCE_MAX, meaning: "or a BigInt" };
const TIME = integer(0, Number.MAX_SAFE_INTEGER);
const MEMO = { kind: "text", min_length: 0, max_length: 256 };
const WEIGHTED_KEY = {
  kind: "record",
  fields: [
    { name: "public_key", type: BYTES_32 },
    { name: "weight", type: integer(1, 1000) },
  ],
};
const THRESHOLD = integer(1, 16_000);
const ACCOUNT_NUMBER = integer(0, 2 ** 32 - 1);
const ACCOUNT_KEYS_MAX = 16;
const OPERATIONS_MAX = 100;

/** JavaScript ignores surplus arguments, and one of them could hold an idempotency key. */
function rejectSurplus(surplus, usage) {
  if (surplus.length > 0) throw new MbiError("invalid_field", `too many arguments; use ${usage}`);
}

// --- Keys ----------------------------------------------------------------------------------------

const SECRET_DIGITS = 64;
const SIGNATURE_BYTES = 64;
/** Node.js prints the result of an object's method with this name in place of the object. */
const NODE_INSPECT = Symbol.for("nodejs.util.inspect.custom");

/**
 * Derive the address that an account receives when it is registered with the given keys.
 * @param keys The account's keys as the API shows them. Their order matters.
 * @param transferThreshold The total key weight that a payment requires.
 * @param adminThreshold The total key weight that a change to the account requires.
 * @param number Distinguishes accounts that have the same keys and thresholds.
 * @returns The address as `mbi1...`.
 */
export async function accountAddress(keys, transferThreshold, adminThreshold, number = 0) {
  const encoded = pack([
    toWire(keys, list(WEIGHTED_KEY, ACCOUNT_KEYS_MAX), "keys"),
    toWire(transferThreshold, THRESHOLD, "transferThreshold"),
    toWire(adminThreshold, THRESHOLD, "adminThreshold"),
    toWire(number, ACCOUNT_NUMBER, "number"),
  ]);
  const hash = await taggedHash("MBI-ADDR-v1", encoded);
  return formatAddress(hash.slice(0, ADDRESS_BYTES));
}

/** Return the public key of a private key, both in hex. An error never quotes the private key. */
async function derivePublicKey(secret) {
  if (!isHex(secret) || secret.length !== SECRET_DIGITS) {
    const message = `expected a private key of ${SECRET_DIGITS} lower-case hex digits`;
    throw new MbiError("invalid_field", message);
  }
  return hex(await ed25519.getPublicKeyAsync(unhex(secret)));
}

/** Fill a typed array with random values. Node.js 18 lacks the global object for this. */
function randomValues(array) {
  if (globalThis.crypto?.getRandomValues) return crypto.getRandomValues(array);
  const message = "crypto.getRandomValues is missing; use Node.js 20 or later, or a browser";
  throw new MbiError("unsupported_runtime", message);
}

/**
 * Generate a key pair, or restore one from its private key in hex. An argument that is undefined is
 * an error, so that a missing environment variable does not silently produce a new key.
 *
 * In Node.js, `console.log` prints the key with `secret: '***'`. JSON and copies of the key still
 * show the secret.
 */
export async function newKey(...secrets) {
  const secret = secrets.length > 0 ? secrets[0] : hex(randomValues(new Uint8Array(32)));
  const publicKey = await derivePublicKey(secret);
  // The account has one key of weight 1, and its transfer and admin thresholds are both 1.
  const address = await accountAddress([{ public_key: publicKey, weight: 1 }], 1, 1);
  const key = { secret, publicKey, address };
  // The method is not enumerable, so a copy of the key has only the three fields.
  return Object.defineProperty(key, NODE_INSPECT, { value: () => ({ ...key, secret: "***" }) });
}

/** Return an outside signer unchanged, or a signer with its own copy of a key from `newKey`. */
function toSigner(key) {
  if (typeof key?.sign === "function") {
    // A signer may have fields of its own, so only this mistake can be recognized.
    const misplaced = Object.keys(key).find((name) => /^idempotency.?key$/i.test(name));
    if (misplaced === undefined) return key;
    throw new MbiError("invalid_field", `key.${misplaced}: a signer takes no idempotency key`);
  }
  validateKeys(key, ["secret", "publicKey", "address"], "key");
  const { secret, publicKey } = key;
  return { publicKey, sign: (message) => signWithKey(secret, publicKey, message) };
}

async function signWithKey(secret, publicKey, message) {
  if ((await derivePublicKey(secret)) !== publicKey) {
    throw new MbiError("invalid_field", "key.publicKey does not belong to key.secret; use newKey");
  }
  return ed25519.signAsync(message, unhex(secret));
}

// --- Transactions --------------------------------------------------------------------------------

const TRANSACTION_VERSION = 1;
const YEAR_2000_MS = 946_684_800_000;
const IDEMPOTENCY_KEY = /^[A-Za-z0-9][A-Za-z0-9._:/-]{0,63}$/;
/** The operations of `giveUp`. Any other empty list is a mistake, which would use up its key. */
const NO_OPERATIONS = Object.freeze([]);

function operationsToWire(operations) {
  if (operations === NO_OPERATIONS) return [];
  const anyOperation = { kind: "union", members: LAYOUTS };
  const wire = toWire(operations, list(anyOperation, OPERATIONS_MAX), "operations");
  for (const [index, operation] of operations.entries()) {
    rejectSeconds(operation.until_ms, `operations[${index}].until_ms`);
  }
  return wire;
}

/** An empty or undefined key is an error, because paying without the key would not be safe. */
function idempotencyKeyToWire(key, path) {
  const isKey = typeof key === "string" && IDEMPOTENCY_KEY.test(key);
  expect(isKey, path, `text that matches ${IDEMPOTENCY_KEY}`, key);
  return key;
}

/** Reject a time before the year 2000. The exception is 0, which lifts a freeze. */
function rejectSeconds(timeMs, path) {
  expect(!timeMs || timeMs >= YEAR_2000_MS, path, "milliseconds since 1970, not seconds", timeMs);
}

/** Reject a slip such as `lock: response.lock` where it would turn an offer into a payment. */
function rejectUndefinedLock(operation, sender, path) {
  const hasUndefinedLock = "lock" in operation && operation.lock === undefined;
  if (operation.type !== "propose_settlement" || !hasUndefinedLock) return;
  const actor = operation.source ?? sender;
  const hasOtherGiver = operation.legs.some((leg) => leg.giver !== actor);
  const waitsForOthers = hasOtherGiver || operation.witnesses.length > 0;
  expect(waitsForOthers, path, "a hash (without one, this proposal pays at once)", operation.lock);
}

/**
 * Sign a transaction with one key, without contacting a node (protocol section 2).
 * @param chainId The network's chain id, in hex.
 * @param key The result of {@link newKey}, or an outside signer: an object with a `publicKey` in
 *   hex and a method `sign(message)`, which returns the 64 bytes of an Ed25519 signature.
 * @param transaction Its `sender`, `nonce`, `until_ms`, `operations` and `memo`, and
 *   optionally its `idempotency_key`.
 * @returns The transaction's `id`, and its encoding with the signature as `tx`, both in hex.
 * @throws {MbiError} With the code `invalid_field`, if a field is unknown, missing or invalid.
 */
export async function sign(chainId, key, transaction, ...surplus) {
  rejectSurplus(surplus, "sign(chainId, key, { idempotency_key, ... })");
  // Nothing may wait until the body is encoded, because the caller may then reuse its objects.
  const signer = toSigner(key);
  const { body, message, publicKey } = encodeBody(chainId, signer, transaction);
  const signature = new Uint8Array(await signer.sign(message));
  const isValid =
    signature.length === SIGNATURE_BYTES &&
    (await ed25519.verifyAsync(signature, message, publicKey));
  if (!isValid) {
    throw new MbiError("invalid_field", "key.sign did not return a signature by key.publicKey");
  }
  return {
    id: hex(await digest("SHA-256", message)),
    tx: hex(pack([...body, [signature]])),
  };
}

/** Validate a transaction, and return its fields without the signature and the message to sign. */
function encodeBody(chainId, signer, transaction) {
  const names = ["sender", "nonce", "until_ms", "operations", "memo", "idempotency_key"];
  validateKeys(transaction, names, "transaction");
  const hasKey = "idempotency_key" in transaction;
  const { sender, nonce, until_ms: untilMs, operations, memo } = transaction;
  const publicKey = toWire(signer.publicKey, BYTES_32, "key.publicKey");
  const body = [
    TRANSACTION_VERSION,
    toWire(sender, ADDRESS, "sender"),
    toWire(typeof nonce === "bigint" ? String(nonce) : nonce, NONCE, "nonce"),
    toWire(untilMs, TIME, "until_ms"),
    operationsToWire(operations),
    toWire(memo, MEMO, "memo"),
    hasKey ? idempotencyKeyToWire(transaction.idempotency_key, "idempotency_key") : "",
    [publicKey],
  ];
  rejectSeconds(untilMs, "until_ms");
  for (const [index, operation] of operations.entries()) {
    rejectUndefinedLock(operation, sender, `operations[${index}].lock`);
  }
  const message = tagged("MBI-TX-v1", toWire(chainId, BYTES_32, "chainId"), pack(body));
  return { body, message, publicKey };
}

// --- The HTTP client -----------------------------------------------------------------------------

/** The errors with which a node rejects a request of any kind without processing it. */
const RATE_LIMIT_CODES = ["rate_limited", "too_many_connections"];
const RATE_LIMIT_RETRIES = 3;
/** The errors with which a node says that it has no route for a request. */
const ROUTE_CODES = ["unknown_path", "method_not_allowed"];
/** By default, a node lets one client have 64 requests in progress. */
const IN_FLIGHT_MAX = 32;
const RETRY_AFTER_S_MAX = 10;
/** The pause before `send` repeats a request, unless the node asks for another one. */
const RETRY_PAUSE_MS = 500;
/** The longest time for which a node holds a submission until the transaction is final. */
const LONG_POLL_MS_MAX = 10_000;
/** The shortest such time. It lets a submission at the deadline of `send` still succeed. */
const LONG_POLL_MS_MIN = 500;
/**
 * The statuses with which a proxy refuses a request before passing it on: it lacks credentials, or
 * is too large. Any other status may be that of a page that replaces a node's lost response.
 */
const NOT_FORWARDED_STATUSES = [401, 407, 413];
/** A node rejects a transaction that expires more than ten minutes in the future. */
const VALIDITY = integer(1, 600_000);
/** Timers cannot wait longer than this. */
const TIMEOUT = integer(1, 2 ** 31 - 1);
/** The time that a settlement must have left when its secret is sent. No transaction lives longer. */
const CLAIM_MARGIN_MS = 600_000;
const BLANK_SECRET = "00".repeat(32);
/** The codes after which a transaction can never take effect, even if a node has accepted it. */
const CONCLUSIVE_CODES = ["expired", "idempotency_duplicate", "idempotency_conflict"];

const isClaim = (operation) => operation.type === "affirm_settlement" && Boolean(operation.secret);
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const timeLeftMs = (deadlineMs) => Math.max(0, Math.ceil(deadlineMs - performance.now()));

/** Wait before `send` repeats a request, but not beyond its deadline. */
function pauseBeforeRetry(retryAfterMs, deadlineMs) {
  return sleep(Math.min(retryAfterMs || RETRY_PAUSE_MS, timeLeftMs(deadlineMs)));
}

/** Repeat a task that only reads, after each temporary error until the deadline has passed. */
async function retryReads(deadlineMs, task) {
  for (;;) {
    try {
      return await task();
    } catch (error) {
      const { code, status } = error;
      const isTemporary = code === "unreachable" || status === 429 || status >= 500;
      if (!isTemporary || performance.now() >= deadlineMs) throw error;
      await pauseBeforeRetry(error.retryAfterMs, deadlineMs);
    }
  }
}

function conflictError(idempotencyKey, originalId) {
  const message =
    `the idempotency key ${idempotencyKey} was used for a different request, or was given up; ` +
    `inspect transaction ${originalId} before you use another key`;
  return new MbiError("idempotency_conflict", message, { originalId });
}

function unconfirmedExpiryError({ id, chainId }) {
  const message =
    `transaction ${id} may have taken effect: the node called it expired, but did not confirm ` +
    `that it serves the chain ${chainId}, for which it was signed; look it up on that chain`;
  return new MbiError("outcome_unknown", message, { transactionId: id });
}

/** Split a URL into a base URL and an Authorization header. An error never quotes the URL. */
function parseUrl(text) {
  try {
    const url = new URL(text);
    // A password with an unescaped "/", "?" or "#" would end up in the rest of the URL.
    const hasExtras = url.search || url.hash || url.pathname.includes("@");
    if (["http:", "https:"].includes(url.protocol) && !hasExtras) {
      const base = url.origin + url.pathname.replace(/\/+$/, "");
      if (!url.username && !url.password) return { base, headers: {} };
      // btoa takes one character per byte, and the URL has every other byte percent-encoded.
      const toByte = (_, digits) => String.fromCharCode(parseInt(digits, 16));
      const credentials = `${url.username}:${url.password}`.replace(/%([0-9a-f]{2})/gi, toByte);
      return { base, headers: { Authorization: `Basic ${btoa(credentials)}` } };
    }
  } catch {
    // The original error holds the URL with its password.
  }
  const expected = "http[s]://[USER:PASSWORD@]HOST[:PORT][/PATH], with a percent-encoded password";
  throw new MbiError("invalid_field", `url: expected ${expected}`);
}

/** Parse a response's body, or return null if it is not JSON. */
function parseJson(bytes) {
  try {
    return JSON.parse(new TextDecoder().decode(bytes));
  } catch {
    return null;
  }
}

/**
 * Tell a node's error from a proxy's JSON, which may have a `code` such as `expired` too. A proxy
 * can also pass on a node's error about the proxy's outage page, with the status of the outage.
 */
function isNodesError(problem, status) {
  const hasCode = typeof problem?.code === "string" && problem.type === `/problems/${problem.code}`;
  return hasCode && (problem.status ?? status) === status;
}

/** Tell a node's response to a submission, or to a request for test money, from a proxy's JSON. */
function isNodesResult(path, result) {
  const isOutcome = (outcome) => /^[0-9a-f]{64}$/.test(outcome?.id) && Boolean(outcome.status);
  switch (path.split("?")[0]) {
    case "/v1/transactions":
      return isOutcome(result);
    case "/v1/transactions/batch":
      return Array.isArray(result.items);
    case "/dev/faucet":
      return isOutcome(result.outcome);
    default:
      return true;
  }
}

/** Return whether the error of a submission may have come in place of a node's lost response. */
function mayHideAcceptance(error) {
  if (error.wasRedirected) return true;
  if (error.code === "unexpected_response") return !NOT_FORWARDED_STATUSES.includes(error.status);
  // A node sends no 502 or 504, and accepts a POST at the path of a submission. If it refuses the
  // path or the method, it was asked for a proxy's outage page.
  return [502, 504].includes(error.status) || ROUTE_CODES.includes(error.code);
}

/** Runs a limited number of tasks at once. The other tasks wait in their order of arrival. */
class Slots {
  #free = IN_FLIGHT_MAX;
  #waiting = [];

  async run(task) {
    if (this.#free > 0) this.#free -= 1;
    else await new Promise((resolve) => this.#waiting.push(resolve));
    try {
      return await task();
    } finally {
      const startNext = this.#waiting.shift();
      if (startNext) startNext();
      else this.#free += 1;
    }
  }
}

/**
 * A client for the HTTP API of one node. It has at most 32 requests in flight, and further requests
 * wait in a queue. It also works on at most 32 calls of `send` at once, and the `timeoutMs` of each
 * starts with its turn. From then on, its requests share the queue with all others, so a payment
 * can time out or expire behind many reads.
 */
export class Client {
  #headers;
  #chainId;
  #timeoutMs;
  #requestSlots = new Slots();
  /** A transaction is signed only in its turn, so that it does not age behind other payments. */
  #sendingSlots = new Slots();

  /**
   * @param url The node's base URL. Behind a proxy it can have a path, and a user name and
   *   password, which are sent with HTTP Basic authentication and appear in no property or error.
   * @param options `chainId` makes the client refuse to sign for any other network. `timeoutMs`
   *   limits each request, and the time for which {@link Client#send} retries.
   */
  constructor(url, options = {}, ...surplus) {
    rejectSurplus(surplus, "new Client(url, { chainId, timeoutMs })");
    validateKeys(options, ["chainId", "timeoutMs"], "options");
    const { chainId, timeoutMs = 30_000 } = options;
    if ("chainId" in options) toWire(chainId, BYTES_32, "chainId");
    const { base, headers } = parseUrl(url);
    this.url = base;
    this.#headers = headers;
    this.#chainId = chainId;
    this.#timeoutMs = toWire(timeoutMs, TIMEOUT, "timeoutMs");
  }

  /** This keeps Vue from wrapping the client in a proxy, which cannot reach private fields. */
  get [Symbol.toStringTag]() {
    return "Client";
  }

  /**
   * Send a GET request, or a POST request if there is a body. If this client is over the node's
   * limits, the request is sent again after `Retry-After`, up to three times.
   * @param path The path and query, such as `/v1/blocks?limit=5`.
   * @param body A value to send as JSON.
   * @returns The decoded JSON response.
   * @throws {MbiError} With the fields of the node's error response, including `code` and `status`.
   *   The code is `unreachable` if there is no response, and `unexpected_response` if the response
   *   does not come from a node, such as the error page of a proxy.
   */
  async request(path, body, ...surplus) {
    rejectSurplus(surplus, "request(path, body); only send and sign take an idempotency key");
    return this.#request(path, body, RATE_LIMIT_RETRIES);
  }

  async #request(path, body, retriesMax) {
    const options = {};
    if (body !== undefined) {
      options.method = "POST";
      options.headers = { ...this.#headers, "Content-Type": "application/json" };
      options.body = JSON.stringify(body);
    }
    const { response, bytes } = await this.#fetch(path, options, retriesMax);
    const result = parseJson(bytes);
    const isForeign = result === null || (body !== undefined && !isNodesResult(path, result));
    if (isForeign) {
      const { status, redirected: wasRedirected } = response;
      throw this.#unexpectedResponse(path, { status, wasRedirected });
    }
    return result;
  }

  /** Download a binary file, such as a proof. It throws the errors of {@link Client#request}. */
  async download(path) {
    const { bytes } = await this.#fetch(path, {}, RATE_LIMIT_RETRIES);
    return bytes;
  }

  async #fetch(path, options, retriesMax) {
    // Without the slash, the path would extend the host name, and the credentials would go there.
    expect(typeof path === "string" && path.startsWith("/"), "path", "a path such as /v1/…", path);
    const fetchOnce = () => this.#fetchOnce(path, options);
    let wasRedirected = false;
    for (let retries = 0; ; retries += 1) {
      const { response, bytes } = await this.#requestSlots.run(fetchOnce);
      if (response.ok) return { response, bytes };
      wasRedirected ||= response.redirected;
      const { status } = response;
      const problem = parseJson(bytes);
      const retryAfterS = Number(response.headers.get("Retry-After") ?? 1);
      const retryAfterMs = 1000 * Math.min(retryAfterS, RETRY_AFTER_S_MAX);
      if (!isNodesError(problem, status)) {
        const fields = { status, wasRedirected };
        if (status === 429) fields.retryAfterMs = retryAfterMs;
        throw this.#unexpectedResponse(path, fields);
      }
      if (!RATE_LIMIT_CODES.includes(problem.code) || retries === retriesMax) {
        const fields = { ...problem, status, retryAfterMs, wasRedirected };
        if (problem.original_id) fields.originalId = problem.original_id;
        const mayBeWrongUrl = [404, 405].includes(status) && problem.code !== "not_found";
        const message = mayBeWrongUrl ? `${this.url}${path}: ${problem.detail}` : problem.detail;
        throw new MbiError(problem.code, message, fields);
      }
      await sleep(retryAfterMs);
    }
  }

  async #fetchOnce(path, options) {
    const signal = AbortSignal.timeout(this.#timeoutMs);
    // Without "no-store", Next.js 14 caches responses on the server, whatever their headers say.
    const request = { headers: this.#headers, cache: "no-store", signal, ...options };
    try {
      const response = await fetch(this.url + path, request);
      return { response, bytes: new Uint8Array(await response.arrayBuffer()) };
    } catch (error) {
      // Next.js stops prerendering by throwing an error with a digest, which it must catch itself.
      if (error.digest) throw error;
      const reason = error.cause?.code ?? error.message;
      throw new MbiError("unreachable", `${this.url} did not respond: ${reason}`);
    }
  }

  #unexpectedResponse(path, fields) {
    const { status } = fields;
    let message = `the response (HTTP ${status}) of ${this.url}${path} does not come from a node`;
    if (status === 413) {
      message += "; the request is too large for the proxy, so raise its limit to the node's 1 MiB";
    }
    return new MbiError("unexpected_response", message, fields);
  }

  /** Get the node's status, and throw `wrong_chain` if it serves another network than expected. */
  async #status() {
    const status = await this.request("/v1/status");
    const namesChain = /^[0-9a-f]{64}$/.test(status.chain_id);
    if (!namesChain) throw this.#unexpectedResponse("/v1/status", { status: 200 });
    if (this.#chainId !== undefined && status.chain_id !== this.#chainId) {
      const message = `${this.url} serves the chain ${status.chain_id}, not ${this.#chainId}`;
      throw new MbiError("wrong_chain", message);
    }
    return status;
  }

  /**
   * Sign a transaction with a random nonce, without submitting it.
   * @param key The result of {@link newKey}, or an outside signer as for {@link sign}.
   * @param sender The address of the sending account.
   * @param operations The operations in their JSON form, for example
   *   `{ type: "transfer", to, asset, amount: "100" }`. Amounts are strings that count the
   *   asset's minor units: with two decimals, "100" means 1.00.
   * @param options `memo` and `idempotencyKey` are public text. `validForMs` is the time until the
   *   transaction expires. It is measured on this device's clock, except on a development network,
   *   whose clock can move.
   */
  async sign(key, sender, operations, options = {}, ...surplus) {
    rejectSurplus(surplus, "sign(key, sender, operations, { idempotencyKey, memo })");
    const signer = toSigner(key);
    const draft = await this.#draft(sender, copyData(operations), options);
    return sign(draft.chainId, signer, draft.transaction);
  }

  /** Return a transaction with a nonce and an expiry, and the id of the node's chain. */
  async #draft(sender, operations, options) {
    validateKeys(options, ["memo", "validForMs", "idempotencyKey"], "options");
    const { memo = "", validForMs = 60_000, idempotencyKey } = options;
    const hasKey = "idempotencyKey" in options;
    toWire(validForMs, VALIDITY, "validForMs");
    const status = await this.#status();
    const nowMs = status.dev ? status.now_ms : Date.now();
    const [nonce] = randomValues(new BigUint64Array(1));
    const transaction = { sender, nonce, until_ms: nowMs + validForMs, operations, memo };
    if (hasKey) {
      transaction.idempotency_key = idempotencyKeyToWire(idempotencyKey, "idempotencyKey");
    }
    return { chainId: status.chain_id, transaction };
  }

  /**
   * Submit a signed transaction and wait up to 10 seconds for it to become final.
   * Submitting the same transaction again is always safe: it is executed at most once.
   *
   * This does not protect the secret of a hash lock: a claim that fails still publishes it.
   * Use {@link Client#send} for a claim.
   * @returns The outcome. Check its `status`: only `finalized` means success. `pending` and
   *   `unknown` mean that the transaction may still succeed, so do not sign it again.
   * @throws {MbiError} If the node rejects the transaction. The code `idempotency_duplicate` means
   *   that the transaction `originalId` carried out the request earlier: this one is not a new
   *   payment, and the request must not be signed again. After `unreachable` or
   *   `unexpected_response`, and after any error that has `wasRedirected`, a node may have accepted
   *   the transaction. Submit the same bytes again, and do not sign it again.
   */
  async submit(signed, ...surplus) {
    rejectSurplus(surplus, "submit(signed), and give an idempotency key to sign");
    validateKeys(signed, ["id", "tx"], "signed");
    const outcome = await this.request("/v1/transactions?wait=finalized", { tx: signed.tx });
    if (outcome.status === "duplicate") {
      const originalId = outcome.original_id;
      const message = `transaction ${originalId} carried out this request earlier; do not sign it again`;
      throw new MbiError(outcome.code, message, { originalId });
    }
    return outcome;
  }

  /**
   * Sign and submit a transaction, retry after temporary errors, and wait until it is final.
   * One call signs for only one chain.
   *
   * Without an `idempotencyKey`, one call takes effect at most once only if the node is honest.
   * All calls of one sender with the same `idempotencyKey` together take effect at most once, from
   * any program and at any time. A transaction that fails does not use up its key, and does not
   * cancel an earlier attempt that is still pending.
   *
   * A claim that fails still publishes the secret of its hash lock. A secret is therefore sent only
   * if a simulation without it succeeds, and the settlement has at least ten minutes left.
   * @param key The result of {@link newKey}, or an outside signer as for {@link sign}.
   * @param sender The address of the sending account.
   * @param operations The operations, as for {@link Client#sign}.
   * @param options The options of {@link Client#sign}. `secretIsPublic: true` sends a secret
   *   unchecked, for the second claimant of a swap.
   * @returns The transaction's `id` and `height`. `replayed` says that an earlier call made it.
   * @throws {MbiError} `idempotency_conflict` if the transaction `originalId` used the key for
   *   another request, `outcome_unknown` if the transaction `transactionId` may still take effect
   *   or may have done so, or the code with which that transaction was rejected or failed.
   *   `unreachable` means that the node did not respond in time, and this call had no effect,
   *   provided that the URL served one chain throughout.
   */
  async send(key, sender, operations, options = {}, ...surplus) {
    rejectSurplus(surplus, "send(key, sender, operations, { idempotencyKey, memo })");
    validateKeys(options, ["memo", "validForMs", "idempotencyKey", "secretIsPublic"], "options");
    // The caller could change its objects while this call waits, but all attempts must be the same.
    const signer = toSigner(key);
    const ownOptions = { ...options };
    const ownOperations = copyData(operations);
    return this.#sendingSlots.run(() => this.#send(signer, sender, ownOperations, ownOptions));
  }

  /**
   * Make sure that a request can never take effect, for example before you refund it outside the
   * ledger or from another account.
   *
   * This uses up the idempotency key with a transaction that has no operations (protocol section
   * 2.8), so no refund can be sent under that key afterwards. It is safe to repeat. Never give up a
   * submitted claim of a hash lock, whose secret is already out.
   * @param key The result of {@link newKey}, or an outside signer as for {@link sign}.
   * @param sender The address of the account that sent the request.
   * @param idempotencyKey The request's idempotency key.
   * @returns The receipt of giving up: no request with this key has taken effect, or ever will.
   *   Like any receipt, it is the node's word.
   * @throws {MbiError} `idempotency_conflict` if it is too late, because the transaction
   *   `originalId` has succeeded with this key. `outcome_unknown` if the key may not be given up:
   *   do not refund, and repeat this call. Otherwise `invalid_field` or `wrong_chain`.
   */
  async giveUp(key, sender, idempotencyKey, ...surplus) {
    rejectSurplus(surplus, "giveUp(key, sender, idempotencyKey)");
    const options = { idempotencyKey: idempotencyKeyToWire(idempotencyKey, "idempotencyKey") };
    const signer = toSigner(key);
    try {
      return await this.#sendingSlots.run(() => this.#send(signer, sender, NO_OPERATIONS, options));
    } catch (error) {
      const isClear = ["idempotency_conflict", "invalid_field", "wrong_chain"].includes(error.code);
      if (isClear || !(error instanceof MbiError)) throw error;
      // Other errors would say that nothing happened, and so invite a refund.
      const message =
        `the idempotency key ${idempotencyKey} may not be given up yet, so its request may still ` +
        `take effect; do not refund it, and repeat this call: ${error.message}`;
      throw new MbiError("outcome_unknown", message, { cause: error });
    }
  }

  async #send(key, sender, operations, { secretIsPublic, ...signingOptions }) {
    const { idempotencyKey, memo = "" } = signingOptions;
    const deadlineMs = performance.now() + this.#timeoutMs;
    const wireOperations = operationsToWire(operations);
    const encodedRequest = pack([wireOperations, toWire(memo, MEMO, "memo")]);
    const requestHash = hex(await taggedHash("MBI-REQUEST-v1", encodedRequest));
    const findOriginal = async () =>
      idempotencyKey ? this.#findOriginal(sender, idempotencyKey, requestHash) : null;
    // Only the reads are repeated, because the error of an outside signer may be a refusal.
    const newDraft = () =>
      retryReads(deadlineMs, () => this.#draft(sender, operations, signingOptions));
    const signDraft = async ({ chainId, transaction }) => {
      const { id, tx } = await sign(chainId, key, transaction);
      return { id, tx, chainId };
    };

    let signed = await signDraft(await newDraft());
    if (secretIsPublic !== true && operations.some(isClaim)) {
      // The simulation blanks the secret, so it would take a true repeat for a conflict.
      const earlier = await retryReads(deadlineMs, findOriginal);
      if (earlier) return earlier;
      try {
        const checkClaims = () => this.#checkClaims(key, sender, operations, signingOptions);
        await retryReads(deadlineMs, checkClaims);
      } catch (error) {
        const isKeyUsed = error.code === "idempotency_conflict";
        const concurrent = isKeyUsed && (await retryReads(deadlineMs, findOriginal));
        if (concurrent) return concurrent;
        throw error;
      }
    }

    let replaced = null;
    for (;;) {
      const outcome = await this.#awaitOutcome(signed, deadlineMs, findOriginal);
      const { status, code, detail, height, original_id: originalId } = outcome;
      if (status === "finalized") return { id: signed.id, height, replayed: false };
      if (code === "idempotency_duplicate") {
        // The outcome is certain, so a failed lookup of the height must not replace it.
        const original = await findOriginal().catch(() => null);
        return original ?? { id: originalId, height: null, replayed: true };
      }
      if (code === "idempotency_conflict") throw conflictError(idempotencyKey, originalId);
      // The client has verified the signature, so a node that rejects it serves another chain.
      if (code === "invalid_signature" && replaced) throw unconfirmedExpiryError(replaced);
      if (code === "expired") await this.#confirmExpiry(signed, deadlineMs);
      // Only an expired transaction can be replaced, because it can never be executed.
      if (code !== "expired" || performance.now() >= deadlineMs) {
        const failure = status === "failed" ? await this.#explainFailure(signed.id, height) : null;
        let message = `the transaction did not take effect: ${failure ?? detail ?? code}`;
        if (code === "expired") message += `; check this device's clock: ${new Date().toJSON()}`;
        if (idempotencyKey) message += "; this does not cancel other attempts with the same key";
        throw new MbiError(code, message, { transactionId: signed.id });
      }
      await sleep(RETRY_PAUSE_MS);
      // The node can name another chain now, even though it has just confirmed the first one.
      const draft = await newDraft().catch((error) => {
        if (error.code === "wrong_chain") return null;
        throw error;
      });
      if (draft?.chainId !== signed.chainId) throw unconfirmedExpiryError(signed);
      replaced = signed;
      signed = await signDraft(draft);
    }
  }

  /**
   * Throw `outcome_unknown` unless the node still serves the chain of an expired transaction. A
   * chain that continues an export also says `expired` of a payment that the old chain made.
   */
  async #confirmExpiry(signed, deadlineMs) {
    const status = await retryReads(deadlineMs, () => this.#status()).catch(() => null);
    if (status?.chain_id !== signed.chainId) throw unconfirmedExpiryError(signed);
  }

  /** Throw if a transaction could publish the secret of a hash lock and then fail. */
  async #checkClaims(key, sender, operations, signingOptions) {
    const withheld = (code, detail) =>
      new MbiError(code, `the secret was not sent, because the claim could fail: ${detail}`);
    const blanked = operations.map((op) => (isClaim(op) ? { ...op, secret: BLANK_SECRET } : op));
    // The simulation is not signed, so an outside signer is asked only for the real transaction.
    const { chainId, transaction } = await this.#draft(sender, blanked, signingOptions);
    const { body } = encodeBody(chainId, key, transaction);
    const tx = hex(pack([...body, [new Uint8Array(SIGNATURE_BYTES)]]));
    const simulation = await this.request("/v1/transactions/simulate", { tx });
    const status = await this.#status();
    if (!status.ready) throw withheld("not_ready", status.reason);
    if (!simulation.would_succeed) throw withheld(simulation.code, simulation.detail);
    for (const claim of operations.filter(isClaim)) {
      const { settlement } = await this.request(`/v1/settlements/${claim.settlement}`);
      if (hex(await digest("SHA-256", unhex(claim.secret))) !== settlement.lock) {
        throw withheld("wrong_secret", "the secret does not match the settlement's hash lock");
      }
      if (settlement.until_ms < Math.max(status.now_ms, Date.now()) + CLAIM_MARGIN_MS) {
        throw withheld("expiry_close", "the settlement expires in less than ten minutes");
      }
    }
  }

  /** Return the node's description of the operation that failed, or null if it is unavailable. */
  async #explainFailure(id, height) {
    try {
      const { code, detail } = await this.request(`/v1/transactions/${id}?min_height=${height}`);
      return detail ? `${code}: ${detail}` : null;
    } catch {
      return null; // The outcome is certain, so a failed lookup must not replace it.
    }
  }

  /**
   * Return the receipt of the transaction that used an idempotency key, or null if none did.
   * Throw `idempotency_conflict` if that transaction made another request.
   */
  async #findOriginal(sender, idempotencyKey, requestHash) {
    const path = `/v1/idempotency-keys/${sender}?${new URLSearchParams({ key: idempotencyKey })}`;
    const entry = await this.request(path).catch((error) => {
      if (error.code === "not_found") return null;
      throw error;
    });
    if (entry === null) return null;
    // A proxy's JSON would pass for a conflict.
    if (!entry.request_hash) throw this.#unexpectedResponse(path, { status: 200 });
    const { transaction_id: id, height } = entry;
    if (entry.request_hash !== requestHash) throw conflictError(idempotencyKey, id);
    return { id, height, replayed: true };
  }

  /** Submit the same bytes until their outcome is certain, or throw `outcome_unknown`. */
  async #awaitOutcome(signed, deadlineMs, findOriginal) {
    // Once a node may have accepted the transaction, a later rejection proves nothing.
    let mayBeAccepted = false;
    let proxyAdvice = "";
    for (;;) {
      let outcome;
      let isTemporary = false;
      let isPruned = false;
      try {
        const allowedMs = Math.max(timeLeftMs(deadlineMs), LONG_POLL_MS_MIN);
        const waitMs = Math.min(allowedMs, LONG_POLL_MS_MAX);
        const path = `/v1/transactions?wait=finalized&timeout=${waitMs / 1000}`;
        // Only this loop repeats a submission that is rate limited, because it knows the deadline.
        outcome = await this.#request(path, { tx: signed.tx }, 0);
        mayBeAccepted = true;
      } catch (error) {
        outcome = { status: "rejected", code: error.code, detail: error.message };
        outcome.original_id = error.originalId;
        outcome.retryAfterMs = error.retryAfterMs;
        isTemporary = error.status === 429 || error.status === 503;
        // The node has pruned the blocks that could hold the transaction, but it keeps used keys.
        isPruned = error.status === 410;
        const isRejection = error.status >= 400 && error.status < 500 && !isPruned;
        // A node that is behind has not accepted the transaction. A proxy's 503 proves nothing.
        const isDeferred = error.status === 503 && error.type === "/problems/not_ready";
        mayBeAccepted ||= !isRejection && !isDeferred;
        if (mayHideAcceptance(error)) {
          mayBeAccepted = true;
          outcome.code = null; // Not even a conclusive code can be believed.
          const redirect = error.wasRedirected ? "a redirect and then " : "";
          const answer = `${redirect}HTTP ${error.status}`;
          proxyAdvice = `an attempt got ${answer}, so check the URL and any proxy; `;
        }
      }
      const isFinal = ["finalized", "failed"].includes(outcome.status);
      if (isFinal || CONCLUSIVE_CODES.includes(outcome.code)) return outcome;

      if (isPruned) {
        const original = await findOriginal().catch((error) => {
          if (error.code === "idempotency_conflict") throw error;
          return null; // The outcome is still unknown.
        });
        if (original?.id === signed.id) return { status: "finalized", height: original.height };
        if (original) return { code: "idempotency_duplicate", original_id: original.id };
      }

      const isLate = performance.now() >= deadlineMs;
      if (!mayBeAccepted && (isLate || !isTemporary)) return outcome;
      if (isLate) {
        const reason = outcome.detail ?? `its status is ${outcome.status}`;
        const message =
          `the outcome of transaction ${signed.id} is unknown (${reason}); ${proxyAdvice}` +
          "look it up, or repeat the call if it has an idempotency key";
        throw new MbiError("outcome_unknown", message, { transactionId: signed.id });
      }
      await pauseBeforeRetry(outcome.retryAfterMs, deadlineMs);
    }
  }
}
