/**
 * @file HTTP requests to one node. It tells the node's responses from those of a proxy.
 */
import { MbiError, expect } from "./codec.js";
import { Slots, TIMER_MS_MAX, sleep } from "./waiting.js";

/** The errors with which a node rejects a request of any kind without processing it. */
const RATE_LIMIT_CODES = ["rate_limited", "too_many_connections"];
const RATE_LIMIT_RETRIES = 3;
/** The errors with which a node says that it has no route for a request. */
const ROUTE_CODES = ["unknown_path", "method_not_allowed"];
/** By default, a node lets one client have 64 requests in progress. */
const IN_FLIGHT_MAX = 32;
const RETRY_AFTER_S_MAX = 10;
/**
 * The statuses with which a proxy refuses a request before passing it on: it lacks credentials, or
 * is too large. Any other status may be that of a page that replaces a node's lost response.
 */
const NOT_FORWARDED_STATUSES = [401, 407, 413];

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

/** Convert the seconds for which a node asks its client to pause, and limit them. */
export function toRetryAfterMs(seconds) {
  return 1000 * Math.min(Number(seconds), RETRY_AFTER_S_MAX);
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
export function mayHideAcceptance(error) {
  if (error.wasRedirected) return true;
  if (error.code === "unexpected_response") return !NOT_FORWARDED_STATUSES.includes(error.status);
  // A node sends no 502 or 504, and accepts a POST at the path of a submission. If it refuses the
  // path or the method, it was asked for a proxy's outage page.
  return [502, 504].includes(error.status) || ROUTE_CODES.includes(error.code);
}

/** The requests to one node. At most 32 are in flight, and further ones wait in a queue. */
export class Http {
  #headers;
  #slots = new Slots(IN_FLIGHT_MAX);

  constructor(url, timeoutMs) {
    const { base, headers } = parseUrl(url);
    this.url = base;
    this.#headers = headers;
    this.timeoutMs = timeoutMs;
  }

  /**
   * Implement `Client.request`. `retriesMax` limits the repeats of a request that is rate limited,
   * and `waitMs` is a time for which the node was asked to hold its response.
   */
  async request(path, body, { retriesMax, waitMs } = {}) {
    const options = {};
    if (body !== undefined) {
      options.method = "POST";
      options.headers = { ...this.#headers, "Content-Type": "application/json" };
      options.body = JSON.stringify(body);
    }
    const { response, bytes } = await this.#fetch(path, options, { retriesMax, waitMs });
    const result = parseJson(bytes);
    const isForeign = result === null || (body !== undefined && !isNodesResult(path, result));
    if (isForeign) {
      const { status, redirected: wasRedirected } = response;
      throw this.unexpectedResponse(path, { status, wasRedirected });
    }
    return result;
  }

  async download(path) {
    const { bytes } = await this.#fetch(path, {});
    return bytes;
  }

  async #fetch(path, options, { retriesMax = RATE_LIMIT_RETRIES, waitMs = 0 } = {}) {
    // Without the slash, the path would extend the host name, and the credentials would go there.
    expect(typeof path === "string" && path.startsWith("/"), "path", "a path such as /v1/…", path);
    const fetchOnce = () => this.#fetchOnce(path, options, waitMs);
    let wasRedirected = false;
    for (let retries = 0; ; retries += 1) {
      const { response, bytes } = await this.#slots.run(fetchOnce);
      if (response.ok) return { response, bytes };
      wasRedirected ||= response.redirected;
      const { status } = response;
      const problem = parseJson(bytes);
      const retryAfterMs = toRetryAfterMs(response.headers.get("Retry-After") ?? 1);
      if (!isNodesError(problem, status)) {
        const fields = { status, wasRedirected };
        if (status === 429) fields.retryAfterMs = retryAfterMs;
        throw this.unexpectedResponse(path, fields);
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

  async #fetchOnce(path, options, waitMs) {
    const signal = AbortSignal.timeout(Math.min(this.timeoutMs + waitMs, TIMER_MS_MAX));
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

  unexpectedResponse(path, fields) {
    const { status } = fields;
    let message = `the response (HTTP ${status}) of ${this.url}${path} does not come from a node`;
    if (status === 413) {
      message += "; the request is too large for the proxy, so raise its limit to the node's 1 MiB";
    }
    return new MbiError("unexpected_response", message, fields);
  }
}
