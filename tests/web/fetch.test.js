// Tests that the client uses the `fetch` that the application has chosen, and replaces a dead connection.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createSecureServer } from "node:http2";
import { connect, createServer as createTcpServer } from "node:net";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { setDefaultCACertificates } from "node:tls";
import * as undici from "undici";
import { Client, newKey } from "../../clients/js/mbi.js";

const { accounts, nodes } = JSON.parse(readFileSync(process.env.NETWORK));
const TIMEOUT_MS = 2000;

/** Listen on a free port until the test ends. Return the port, and the connections as they come. */
async function listen(context, server) {
  const sockets = [];
  server.on("connection", (socket) => sockets.push(socket));
  context.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { port: server.address().port, sockets };
}

/** Start a server that responds with its name, except to the path /silent. Return its URL. */
async function startServer(context, name) {
  const server = createServer((request, response) => {
    if (!request.url.endsWith("/silent")) response.end(JSON.stringify(name));
  });
  const { port } = await listen(context, server);
  return `http://127.0.0.1:${port}`;
}

/** Assert who responds to a client, also after a timeout, which must not change the route. */
async function assertResponder(url, name) {
  const client = new Client(url, { timeoutMs: TIMEOUT_MS });
  assert.equal(await client.request("/v1/status"), name);
  await assert.rejects(client.request("/silent"), { code: "unreachable", hasTimedOut: true });
  assert.equal(await client.request("/v1/status"), name);
}

test("the global fetch can come from an older version of undici", async (context) => {
  // The first copy of undici to load installs the global dispatcher, so this one must come second.
  const { fetch: olderFetch } = await import("undici-7");
  context.mock.method(globalThis, "fetch", olderFetch);
  await assertResponder(await startServer(context, "node"), "node");
});

test("a proxy that a wrapper of the global fetch sets is used", async (context) => {
  const uri = await startServer(context, "proxy");
  const dispatcher = new undici.ProxyAgent({ uri, proxyTunnel: false });
  const wrapper = (url, init) => undici.fetch(url, { dispatcher, ...init });
  context.mock.method(globalThis, "fetch", wrapper);
  await assertResponder(await startServer(context, "node"), "proxy");
});

test("a request does not pass a MockAgent and reach the real server", async (context) => {
  const url = await startServer(context, "node");
  const agent = new undici.MockAgent();
  agent.get(url).intercept({ path: "/v1/status" }).reply(200, '"mock"').persist();
  const original = undici.getGlobalDispatcher();
  context.after(() => undici.setGlobalDispatcher(original));
  undici.setGlobalDispatcher(agent);
  assert.equal(await new Client(url).request("/v1/status"), "mock");
});

test("the option fetch makes every request, and is given no dispatcher", async (context) => {
  context.mock.method(globalThis, "fetch", () => assert.fail("the global fetch was called"));
  const ownFetch = context.mock.fn(undici.fetch);
  const client = new Client(nodes[0].http, { fetch: ownFetch });
  const [alice, bob] = accounts;
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
  const { id } = await client.send(await newKey(alice.private_key), alice.address, [payment]);
  assert.equal((await client.request(`/v1/transactions/${id}`)).status, "finalized");
  assert.ok((await client.download(`/v1/transactions/${id}/proof`)).length > 0);
  for (const call of ownFetch.mock.calls) {
    assert.ok(!("dispatcher" in call.arguments[1]));
    assert.equal(call.this, undefined); // A browser's fetch fails as a method of another object.
  }
});

test("the option fetch must be a function", () => {
  const expected = { code: "invalid_field", message: /^fetch: expected a function/ };
  for (const fetch of [null, undici, "fetch"]) {
    assert.throws(() => new Client(nodes[0].http, { fetch }), expected);
  }
});

/**
 * Start a TLS server that offers HTTP/2, with a certificate that this process trusts. For each request
 * of /held, it adds a function that responds to `held`.
 */
function startTlsServer(context, held = [], settings = {}) {
  const files = ["h2.key", "h2.crt"].map((name) => join(dirname(process.env.NETWORK), name));
  const options = "req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
  const outputs = ["-keyout", files[0], "-out", files[1]];
  execFileSync("openssl", [...options.split(" "), ...outputs], { stdio: "pipe" });
  const [key, cert] = files.map((file) => readFileSync(file, "utf8"));
  setDefaultCACertificates([cert]);
  function respond(request, response) {
    if (request.url === "/cut") response.write('"no');
    else if (request.url === "/held") held.push(() => response.end('"node"'));
    else if (request.url !== "/silent") response.end('"node"');
  }
  return listen(context, createSecureServer({ key, cert, allowHTTP1: true, settings }, respond));
}

/** Forward to a port. `silence` makes the connections that are open now drop all requests. */
async function startRelay(context, port) {
  const forward = (socket) => socket.on("error", () => {}).pipe(connect(port, "127.0.0.1").on("error", () => {})).pipe(socket);
  const relay = await listen(context, createTcpServer(forward));
  const silence = () => relay.sockets.forEach((socket) => socket.unpipe().resume());
  return { url: `https://127.0.0.1:${relay.port}`, sockets: relay.sockets, silence };
}

/** Longer than the silence after which the client gives up a connection. */
const LONG_MS = 5000;

for (const [moment, path] of [["between two calls", null], ["during a response", "/cut"]]) {
  test(`an HTTP/2 connection that silently dies ${moment} costs one call`, async (context) => {
    const server = await startTlsServer(context);
    const relay = await startRelay(context, server.port);
    const responded = Promise.withResolvers();
    const ownFetch = (url, init) => fetch(url, init).finally(() => url.endsWith(path) && responded.resolve());
    const client = new Client(relay.url, { timeoutMs: LONG_MS, fetch: path ? ownFetch : undefined });

    assert.equal(await client.request("/v1/status"), "node");
    const lost = client.request(path ?? "/v1/status");
    if (path) await responded.promise;
    relay.silence();
    await assert.rejects(lost, { code: "unreachable", hasTimedOut: true });
    assert.equal(await client.request("/v1/status"), "node");
    assert.equal(relay.sockets.length, 2);
  });
}

test("a download fails if its silent connection is closed, and does not end early", async (context) => {
  const server = await startTlsServer(context);
  const url = `https://127.0.0.1:${server.port}`;
  const patient = new Client(url, { timeoutMs: 60_000 });
  await patient.request("/v1/status");

  const download = assert.rejects(patient.download("/cut"), { code: "unreachable" });
  await assert.rejects(new Client(url, { timeoutMs: LONG_MS }).request("/silent"), { hasTimedOut: true });
  await download;
});

test("a dead HTTP/2 connection is closed although a later one is alive", async (context) => {
  const server = await startTlsServer(context, [], { maxConcurrentStreams: 1 });
  const relay = await startRelay(context, server.port);
  const client = new Client(relay.url, { timeoutMs: LONG_MS });
  await client.request("/v1/status");
  relay.silence();

  let hasEnded = false;
  const lost = assert.rejects(client.request("/v1/status"), { hasTimedOut: true }).finally(() => (hasEnded = true));
  while (!hasEnded) {
    await setTimeout(100);
    await client.request("/v1/status"); // The first connection is full, so this takes another.
  }
  await lost;
  assert.equal(await client.request("/v1/status"), "node");
});

test("one call's timeout does not end the others on a live HTTP/2 connection", async (context) => {
  const held = [];
  const server = await startTlsServer(context, held);
  const clientWith = (timeoutMs) => new Client(`https://127.0.0.1:${server.port}`, { timeoutMs });
  const patient = clientWith(60_000);
  assert.equal(await patient.request("/v1/status"), "node");
  const waiting = patient.request("/held");

  await assert.rejects(clientWith(100).request("/silent"), { hasTimedOut: true });
  // A long timeout does no harm either while other responses arrive.
  let hasTimedOut = false;
  clientWith(LONG_MS).request("/silent").catch((error) => ({ hasTimedOut } = error));
  while (!hasTimedOut) {
    await patient.request("/v1/status");
    await setTimeout(100);
  }
  held[0]();
  assert.equal(await waiting, "node");
  assert.equal(server.sockets.length, 1);
});
