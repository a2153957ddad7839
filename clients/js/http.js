/**
 * @file HTTP requests to one node. It tells the node's responses from those of a proxy.
 */
import { MbiError, expect } from "./codec.js";
import { RESPONSE_BYTES_MAX, exchange } from "./exchange.js";
import { Deadline, Slots, TIMER_MS_MAX, sleep } from "./waiting.js";

/** The errors with which a node rejects a request of any kind without processing it. */
const RATE_LIMIT_CODES = ["rate_limited", "too_many_connections"];
const RATE_LIMIT_RETRIES = 3;
/** The errors with which a node says that it has no route for a request. */
const ROUTE_CODES = ["unknown_path", "method_not_allowed"];
/** By default, a node lets one client have 64 requests in progress. `send` needs up to 28. */
const IN_FLIGHT_MAX = 32;
/** The longest pause of `request`, which has no deadline, under a rate limit. */
const RATE_LIMIT_PAUSE_MS_MAX = 10_000;
/**
 * The statuses with which a proxy refuses a request before passing it on: it lacks credentials, or
 * is too large. Any other status may be that of a page that replaces a node's lost response.
 */
const NOT_FORWARDED_STATUSES = [401, 407, 413];

const PROXY_ADVICE = {
  401: "check the credentials for the proxy",
  403: "check any firewall's rules, and the credentials for the proxy",
  413: "the request is too large for the proxy, so raise its limit to the node's 1 MiB",
  429: "try again later, or raise the rate limit of any proxy",
};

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

/** Convert the seconds for which a node asks its client to pause. The default is one. */
export function toRetryAfterMs(seconds) {
  return /^[0-9]+$/.test(seconds) ? 1000 * Number(seconds) : 1000;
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

/** The requests to one node. */
export class Http {
  #headers;
  /** The client's option `fetch`, or undefined for the global one. */
  #customFetch;
  #slots = new Slots(IN_FLIGHT_MAX);
  /** The time at which a request from the queue was last served. */
  #servedMs = 0;
  /** The time until which no request may leave, because of a rate limit. */
  #pausedUntilMs = 0;

  constructor(url, { timeoutMs, fetch }) {
    const { base, headers } = parseUrl(url);
    this.url = base;
    this.#headers = headers;
    this.#customFetch = fetch;
    this.timeoutMs = timeoutMs;
  }

  /** Implement `Client.request`. */
  request(path, body) {
    const json = JSON.stringify(body); // The caller may change the body while it is queued.
    return this.#inQueue(async () => this.#parse(path, json, await this.#fetch(path, json)));
  }

  async download(path) {
    const { bytes } = await this.#inQueue(() => this.#fetch(path));
    return bytes;
  }

  /** Make one request at once, and give up after `limitMs`. */
  async requestOnce(path, body, limitMs) {
    const json = JSON.stringify(body);
    return this.#parse(path, json, await this.#fetch(path, json, limitMs));
  }

  /** Wait until a rate limit has ended, or for `maxMs`. One 429 pauses all calls. */
  async waitForRateLimit(maxMs = TIMER_MS_MAX) {
    const pauseMs = Math.min(this.#pausedUntilMs - performance.now(), maxMs);
    if (pauseMs > 0) await sleep(pauseMs);
  }

  /** Run a request in its turn, and repeat it a few times if the node limits this client. */
  async #inQueue(request) {
    let wasRedirected = false;
    for (let retries = 0; ; retries += 1) {
      await this.waitForRateLimit(RATE_LIMIT_PAUSE_MS_MAX);
      const queuedMs = performance.now();
      const deadline = new Deadline(
        () => Math.max(queuedMs, this.#servedMs) + this.timeoutMs,
        `the request was not sent, because ${this.url} served none for ${this.timeoutMs} ms`,
      );
      try {
        const result = await this.#slots.run(request, { deadline });
        this.#servedMs = performance.now();
        return result;
      } catch (error) {
        if (error.status < 500) this.#servedMs = performance.now();
        wasRedirected ||= error.wasRedirected;
        if (wasRedirected) error.wasRedirected = true;
        if (!RATE_LIMIT_CODES.includes(error.code) || retries === RATE_LIMIT_RETRIES) throw error;
      }
    }
  }

  #parse(path, json, { response, bytes }) {
    const result = parseJson(bytes);
    const isForeign = result === null || (json !== undefined && !isNodesResult(path, result));
    if (isForeign) {
      const { status, redirected: wasRedirected } = response;
      throw this.unexpectedResponse(path, { status, wasRedirected });
    }
    return result;
  }

  /** Return a successful response with its body, or throw the error of any other. */
  async #fetch(path, json, limitMs = this.timeoutMs) {
    // Without the slash, the path would extend the host name, and the credentials would go there.
    expect(typeof path === "string" && path.startsWith("/"), "path", "a path such as /v1/…", path);
    const { response, bytes } = await this.#exchange(path, json, limitMs);
    if (bytes === null) throw this.#tooLargeError(path, response);
    if (response.ok) return { response, bytes };
    const error = this.#toError(path, response, parseJson(bytes));
    const isProxysLimit = error.code === "unexpected_response" && error.status === 429;
    if (isProxysLimit || RATE_LIMIT_CODES.includes(error.code)) {
      // One response must not make the client useless for longer than one timeout.
      this.#pausedUntilMs = performance.now() + Math.min(error.retryAfterMs, this.timeoutMs);
    }
    throw error;
  }

  #toError(path, { status, headers, redirected: wasRedirected }, problem) {
    const retryAfterMs = toRetryAfterMs(headers.get("Retry-After"));
    if (!isNodesError(problem, status)) {
      const fields = { status, wasRedirected };
      if (status === 429) fields.retryAfterMs = retryAfterMs;
      return this.unexpectedResponse(path, fields);
    }
    const fields = { ...problem, status, retryAfterMs, wasRedirected };
    if (problem.original_id) fields.originalId = problem.original_id;
    const mayBeWrongUrl = [404, 405].includes(status) && problem.code !== "not_found";
    const message = mayBeWrongUrl ? `${this.url}${path}: ${problem.detail}` : problem.detail;
    return new MbiError(problem.code, message, fields);
  }

  #tooLargeError(path, { status, redirected: wasRedirected }) {
    const advice = path.includes("/statement") ? "ask for a shorter period" : "read it with fetch";
    const message = `the response of ${this.url}${path} exceeds ${RESPONSE_BYTES_MAX >> 20} MiB; ${advice}`;
    return new MbiError("unexpected_response", message, { status, wasRedirected });
  }

  async #exchange(path, json, limitMs) {
    const signal = AbortSignal.timeout(Math.min(limitMs, TIMER_MS_MAX));
    const options = { headers: this.#headers, json, signal, fetch: this.#customFetch };
    try {
      return await exchange(this.url + path, options);
    } catch (error) {
      // Next.js stops prerendering by throwing an error with a digest, which it must catch itself.
      if (error.digest) throw error;
      const reason = error.cause?.code ?? error.message;
      const fields = { hasTimedOut: signal.aborted };
      throw new MbiError("unreachable", `${this.url} did not respond: ${reason}`, fields);
    }
  }

  unexpectedResponse(path, fields) {
    const { status } = fields;
    let message = `the response (HTTP ${status}) of ${this.url}${path} does not come from a node`;
    if (status in PROXY_ADVICE) message += `; ${PROXY_ADVICE[status]}`;
    return new MbiError("unexpected_response", message, fields);
  }
}
