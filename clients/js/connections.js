/**
 * @file In Node.js, closes an HTTP/2 connection that has silently died.
 *
 * A timeout ends only one stream of such a connection, and `fetch` would send every later request
 * into it too. This module only observes which socket `fetch` has chosen, so a proxy or a mock of
 * the application stays in effect. In a browser, it does nothing.
 */

/** All calls share the connection, so one call's shorter timeout is no reason to close it. */
const SILENCE_MS_MAX = 3000;
/** Node.js has no event for the bytes of an HTTP/2 socket, so they are counted at this interval. */
const SAMPLE_INTERVAL_MS = 250;

/** For each origin of a node, its open HTTP/2 connections by socket. Under load, there are several. */
const connections = new Map();

class Connection {
  #bytesRead;
  #bytesReadAtLastRequest;
  #silentSinceMs;

  constructor(socket) {
    this.socket = socket;
  }

  /** The idle time after a response is no silence, so the first request after it starts the clock. */
  onRequest() {
    if (this.socket.bytesRead === this.#bytesReadAtLastRequest) return;
    this.#bytesRead = this.#bytesReadAtLastRequest = this.socket.bytesRead;
    this.#silentSinceMs = performance.now();
  }

  /** Note whether bytes have arrived. */
  sample() {
    if (this.socket.bytesRead === this.#bytesRead) return;
    this.#bytesRead = this.socket.bytesRead;
    this.#silentSinceMs = performance.now();
  }

  async closeIfSilent() {
    this.sample();
    const isSilent = performance.now() - this.#silentSinceMs >= SILENCE_MS_MAX;
    if (!isSilent || this.socket.destroyed) return;
    // Without an error, the other responses on this connection would end as if they were complete.
    this.socket.destroy(new Error("the connection has gone silent"));
    // Until the socket has closed, `fetch` would still choose it for the next attempt.
    await new Promise((resolve) => this.socket.once("close", resolve));
  }
}

function onRequestSent({ request, socket }) {
  const open = connections.get(URL.parse(request.origin)?.origin);
  if (!open || socket?.alpnProtocol !== "h2") return;
  if (!open.has(socket)) {
    open.set(socket, new Connection(socket));
    socket.once("close", () => open.delete(socket));
  }
  open.get(socket).onRequest();
}

// A static import of this module would keep browsers and bundlers from loading the client.
const diagnostics = globalThis.process?.getBuiltinModule?.("node:diagnostics_channel");
diagnostics?.subscribe("undici:client:sendHeaders", onRequestSent);

/**
 * Return the result of `request()`, which fetches `url`. If it fails because its timeout `signal` has
 * fired, first close the connections to that origin on which nothing has arrived lately.
 */
export async function watchConnection(url, signal, request) {
  if (!diagnostics || !url.startsWith("https:")) return request();
  const { origin } = new URL(url);
  if (!connections.has(origin)) connections.set(origin, new Map());
  const open = connections.get(origin);
  const sampler = setInterval(() => open.forEach((connection) => connection.sample()), SAMPLE_INTERVAL_MS);
  try {
    return await request();
  } catch (error) {
    if (signal.aborted) await Promise.all(open.values().map((connection) => connection.closeIfSilent()));
    throw error;
  } finally {
    clearInterval(sampler);
  }
}
