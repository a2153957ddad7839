// Tests the JavaScript client in clients/js against the shared test vectors and a live network.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { Readable, pipeline } from "node:stream";
import { test } from "node:test";
import { verifyDocument } from "../../clients/js/attestations.js";
import { LAYOUTS } from "../../clients/js/layouts.js";
import {
  Client,
  accountAddress,
  formatAddress,
  hex,
  newKey,
  pack,
  parseAddress,
  sign,
  taggedHash,
  unhex,
  unpack,
} from "../../clients/js/mbi.js";
import { verifyBlock, verifyProof } from "../../clients/js/verify.js";
import { verifyAsync } from "../../clients/js/vendor/noble-ed25519.js";
import { startProxy } from "./proxy.js";

const readJson = (path) => JSON.parse(readFileSync(path));
const vectors = (name) => readJson(new URL(`../../docs/vectors/${name}.json`, import.meta.url));
const network = readJson(process.env.NETWORK);
const client = new Client(network.nodes[0].http);

test("keys and addresses match the test vectors", async () => {
  for (const vector of vectors("keys").addresses) {
    const { seeds, keys, number, address, text } = vector;
    const derived = await Promise.all(seeds.map((seed) => newKey(seed)));
    assert.deepEqual(
      derived.map((key) => key.publicKey),
      keys.map((key) => key.public_key),
    );
    assert.equal(
      await accountAddress(keys, vector.transfer_threshold, vector.admin_threshold, number),
      text,
    );
    assert.equal(formatAddress(unhex(address)), text);
    assert.equal(hex(parseAddress(text)), address);
  }
  const mistyped = network.accounts[0].address.replace(/.$/, (last) => (last === "q" ? "p" : "q"));
  assert.throws(() => parseAddress(mistyped), /mistyped/);
});

test("a client works in the reactive state of Vue", async () => {
  // Vue decides in this way whether to wrap an instance of a class.
  const isWrapped = Object.prototype.toString.call(client) === "[object Object]";
  const stored = isWrapped ? new Proxy(client, {}) : client;
  assert.ok((await stored.request("/v1/status")).chain_id);
});

test("a request that is rate limited is sent again", async (context) => {
  const codes = ["rate_limited", "too_many_connections", "sender_quota"];
  const server = createServer((request, response) => {
    response.writeHead(429, { "Retry-After": "0", Connection: "close" });
    const code = codes.shift();
    response.end(JSON.stringify({ type: `/problems/${code}`, code }));
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => server.close());
  const limited = new Client(`http://127.0.0.1:${server.address().port}`);
  await assert.rejects(limited.request("/v1/status"), { code: "sender_quota" });
});

test("a wrong URL is named, and never passes for a missing record", async (context) => {
  for (const suffix of ["/v1", "/explorer"]) {
    const wrong = new Client(client.url + suffix);
    const message = new RegExp(`^${wrong.url}/v1/status: `);
    await assert.rejects(wrong.request("/v1/status"), { code: "unknown_path", message });
  }
  const fromProxy = async () => Response.json({ code: "not_found" }, { status: 404 });
  context.mock.method(globalThis, "fetch", fromProxy);
  const expected = { code: "unexpected_response", message: /\/v1\/idempotency-keys/ };
  await assert.rejects(client.request("/v1/idempotency-keys/mbi1"), expected);
});

test("a request that is too large for a proxy says what to change", async (context) => {
  context.mock.method(globalThis, "fetch", async () => new Response("<h1>", { status: 413 }));
  const expected = { code: "unexpected_response", message: /too large for the proxy.*1 MiB/ };
  await assert.rejects(client.request("/v1/transactions", {}), expected);
});

test("a response that never ends is not read past its limit", async (context) => {
  const proxy = await startProxy(context, client.url);
  const piece = Buffer.alloc(1 << 20, " ");
  const endless = () => new Readable({ read() { this.push(piece); } }); // prettier-ignore
  proxy.intercept = (request, response) => pipeline(endless(), response, () => {});
  const tooLarge = { code: "unexpected_response", message: /exceeds 64 MiB/ };
  await assert.rejects(new Client(proxy.url).request("/v1/status"), tooLarge);
  await assert.rejects(new Client(proxy.url).download("/v1/state/00/proof"), tooLarge);
});

test("no request may be answered from a cache", async (context) => {
  const { mock } = context.mock.method(globalThis, "fetch", async () => Response.json({}));
  await client.request("/v1/status");
  await client.request("/v1/transactions/simulate", { tx: "" });
  await client.download("/v1/state/00/proof");
  const modes = mock.calls.map((call) => call.arguments[1].cache);
  assert.deepEqual(modes, ["no-store", "no-store", "no-store"]);
});

test("the error with which Next.js stops prerendering is passed on at once", async (context) => {
  const stop = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" });
  const { mock } = context.mock.method(globalThis, "fetch", () => Promise.reject(stop));
  const key = await newKey();
  const payment = { type: "transfer", to: key.address, asset: "issuer/MYR", amount: "1" };
  await assert.rejects(client.request("/v1/status"), stop);
  await assert.rejects(client.send(key, key.address, [payment]), stop);
  await assert.rejects(client.giveUp(key, key.address, "invoice-1"), stop);
  assert.equal(mock.callCount(), 3);
});

test("newKey derives the address of the key's default account", async () => {
  const [alice] = network.accounts;
  assert.equal((await newKey(alice.private_key)).address, alice.address);
});

test("sign encodes every operation to the bytes in the test vectors, offline", async (context) => {
  context.mock.method(globalThis, "fetch", () => assert.fail("sign made a request"));
  const key = await newKey();
  const fields = { sender: key.address, nonce: 1n, until_ms: Date.now(), memo: "" };
  const known = vectors("encodings").operations;
  assert.deepEqual(new Set(known.map(({ json }) => json.type)), new Set(Object.keys(LAYOUTS)));
  for (const { json, encoded } of known) {
    const { tx } = await sign("00".repeat(32), key, { ...fields, operations: [json] });
    const [, , , , [operation]] = unpack(unhex(tx));
    assert.equal(hex(pack(operation)), encoded, json.type);
  }
});

test("signature verification agrees with the test vectors", async () => {
  for (const vector of vectors("signatures").signatures) {
    const { public_key: key, message, signature } = vector;
    const isValid = await verifyAsync(unhex(signature), unhex(message), unhex(key)).catch(
      () => false,
    );
    assert.equal(isValid, vector.is_valid, vector.case);
  }
});

const proofs = vectors("proofs");
const trusted = {
  chainId: proofs.chain_id,
  checkpoints: Object.fromEntries(proofs.checkpoints.map((checkpoint) => checkpoint.split(":"))),
  validators: proofs.validators
    .map(unhex)
    .map(unpack)
    .map(([name, organisation, chamber, key, nodeKey]) => ({
      name,
      organisation,
      chamber: chamber === 1 ? "government" : "commercial",
      consensus_key: hex(key),
      node_key: hex(nodeKey),
    })),
};

test("the proofs in the test vectors verify, but not with other validators or checkpoints", async () => {
  const verifyVector = (name, overrides) =>
    verifyProof(unhex(proofs[name]), { ...trusted, ...overrides });
  assert.equal((await verifyVector("transaction")).id, proofs.transaction_id);
  assert.ok((await verifyVector("present")).value);
  assert.equal((await verifyVector("absent")).value, null);
  await assert.rejects(verifyVector("present", { validators: trusted.validators.slice(1) }), {
    code: "light_foreign_header",
  });
  const [epoch, hash] = proofs.checkpoints[0].split(":");
  await verifyVector("present", { checkpoints: { [epoch]: `${hash.toUpperCase()}\n` } });
  for (const checkpoints of [{ 1: proofs.chain_id }, { 4: proofs.chain_id }]) {
    await assert.rejects(verifyVector("present", { checkpoints }), {
      code: "light_checkpoint_mismatch",
    });
  }
});

test("a proof with a changed byte is rejected, even if its checksum is recomputed", async () => {
  for (const name of ["transaction", "present"]) {
    for (let offset = 0; offset < proofs[name].length / 2 - 34; offset += 61) {
      const bytes = unhex(proofs[name]);
      bytes[offset] ^= 1;
      bytes.set(await taggedHash("MBI-PROOF-v1", bytes.subarray(0, -34)), bytes.length - 32);
      await assert.rejects(verifyProof(bytes, trusted), Error, `byte ${offset} of ${name}`);
    }
  }
});

test("a certificate with surplus bitmap bytes, bits or signatures is rejected", async () => {
  const CERTIFICATE = 4;
  const BITMAP = 5;
  const SIGNATURES = 6;
  const changes = [
    [BITMAP, (bitmap) => Uint8Array.of(...bitmap, 0)],
    [BITMAP, (bitmap) => Uint8Array.of(bitmap[0] | 0x80)],
    [SIGNATURES, (signatures) => Uint8Array.of(...signatures, 0)],
  ];
  for (const [field, change] of changes) {
    const proof = unpack(unhex(proofs.present));
    proof[CERTIFICATE][field] = change(proof[CERTIFICATE][field]);
    const bytes = pack(proof);
    bytes.set(await taggedHash("MBI-PROOF-v1", bytes.subarray(0, -34)), bytes.length - 32);
    await assert.rejects(verifyProof(bytes, trusted), { code: "light_not_finalized" });
  }
});

const { chain_id: chainId } = await client.request("/v1/status");

test("the proof of a live payment verifies against the genesis", async () => {
  const [alice, bob] = network.accounts;
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
  const { id, height } = await client.submit(
    await client.sign(await newKey(alice.private_key), alice.address, [payment]),
  );
  const file = await (await fetch(`${client.url}/v1/transactions/${id}/proof`)).arrayBuffer();
  const { validators } = await client.request("/v1/genesis");
  const facts = await verifyProof(new Uint8Array(file), { chainId, validators });
  assert.deepEqual([facts.id, facts.height], [id, height]);
});

test("a block verifies with its own or a later certificate, but not after tampering", async () => {
  const fetchBlock = (height) => client.request(`/v1/blocks/${height}`);
  const block = await fetchBlock(1);
  const verifyChanged = (changes) => verifyBlock({ ...block, ...changes }, chainId, fetchBlock);
  const verifyWithValidators = (validators) =>
    verifyChanged({ certificate: { ...block.certificate, validators } });
  await verifyChanged({});
  await verifyChanged({ certificate: (await fetchBlock(2)).certificate });
  await assert.rejects(verifyChanged({ time_ms: block.time_ms + 1 }), /does not match this block/);
  const { validators } = block.certificate;
  await assert.rejects(
    verifyWithValidators([validators.find((validator) => validator.signature)]),
    /different validator set/,
  );
  await assert.rejects(
    verifyWithValidators(
      validators.map((validator, index) =>
        index < 2 ? validator : { ...validator, signature: null },
      ),
    ),
    /No quorum/,
  );
});

test("the blocks before a later certificate are requested 16 at a time", async (context) => {
  const block = await client.request("/v1/blocks/1");
  for (const [height, requestCount] of [
    [4, 3],
    [1_000_000, 16],
  ]) {
    const fetchWrongBlock = context.mock.fn(async () => block);
    const certificate = { ...block.certificate, height };
    const verification = verifyBlock({ ...block, certificate }, chainId, fetchWrongBlock);
    await assert.rejects(verification, /does not build on this block/);
    assert.equal(fetchWrongBlock.mock.callCount(), requestCount);
  }
});

test("a block is verified as it was at the call", async () => {
  const fetchBlock = (height) => client.request(`/v1/blocks/${height}`);
  const block = await fetchBlock(1);
  const forged = { ...block, header: { parent_hash: "ab".repeat(32) } };
  const verification = verifyBlock(forged, chainId, fetchBlock);
  Object.assign(forged.header, block.header);
  await assert.rejects(verification, /does not match this block/);
});

test("a document is verified with the checkpoints that were trusted at the call", async () => {
  const { validators } = await client.request("/v1/genesis");
  const trusted = { chainId, validators, checkpoints: { 0: "ab".repeat(32) } };
  const verification = verifyDocument(client, "00".repeat(32), trusted);
  delete trusted.checkpoints[0];
  await assert.rejects(verification, { code: "light_checkpoint_mismatch" });
});
