// A reverse proxy for tests. It serves a node under a sub-path, and can be made to misbehave.
import { once } from "node:events";
import { createServer, request as forward } from "node:http";

const PREFIX = "/tx/ledger";

/** Respond as nginx does when the node is down. */
export function badGateway(request, response) {
  response.writeHead(502, { "Content-Type": "text/html" });
  response.end("<h1>502 Bad Gateway</h1>");
}

/**
 * Start a proxy that stops when the test ends. Its prefix starts with the name of an explorer page.
 * @returns An object with the proxy's `url`. Its `target` is the node's URL, and can be changed.
 *   If its `intercept` is set, that function receives (request, response, pass) for each request.
 */
export async function startProxy(context, target) {
  const proxy = { target, intercept: null };

  /** Send a request on to the node. `onResponse` can replace the relaying of the response. */
  function pass(request, response, onResponse) {
    const { method, headers } = request;
    // `send` lets the node hold a batch for 2 s at most. A test that replaces or drops the response
    // needs the transactions to be final by then, however slow their block is.
    const isBatch = request.url.startsWith("/v1/transactions/batch");
    const path = onResponse && isBatch ? request.url.replace(/timeout=[\d.]+/, "timeout=30") : request.url;
    const upstream = forward(proxy.target + path, { method, headers, agent: false });
    const relay = (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers));
    upstream.on("response", onResponse ?? relay);
    upstream.on("error", () => response.headersSent || badGateway(request, response));
    request.pipe(upstream);
  }

  const server = createServer((request, response) => {
    if (!request.url.startsWith(`${PREFIX}/`)) return response.writeHead(404).end();
    request.url = request.url.slice(PREFIX.length);
    const passOn = (onResponse) => pass(request, response, onResponse);
    return proxy.intercept ? proxy.intercept(request, response, passOn) : passOn();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => {
    server.close();
    server.closeAllConnections();
  });
  proxy.url = `http://127.0.0.1:${server.address().port}${PREFIX}`;
  return proxy;
}
