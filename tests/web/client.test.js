// clients/js writes and accepts what the shared vectors say, and what a live network does.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  Client, accountAddress, formatAddress, hex, newKey, pack, parseAddress, taggedHash, toWire, unhex, unpack,
} from "../../clients/js/mbi.js";
import { verifyBlock, verifyProof } from "../../clients/js/verify.js";
import { verifyAsync } from "../../clients/js/vendor/noble-ed25519.js";

const read = (path) => JSON.parse(readFileSync(path));
const vectors = (name) => read(new URL(`../vectors/${name}.json`, import.meta.url));
const network = read(process.env.NETWORK);
const client = new Client(network.nodes[0].http);

test("keys and addresses are those of the vectors", async () => {
  for (const { seeds, keys, transfer_threshold: transfer, admin_threshold: admin, number, address, text } of vectors("keys").addresses) {
    const own = await Promise.all(seeds.map((seed) => newKey(seed)));
    assert.deepEqual(own.map((key) => key.publicKey), keys.map((key) => key.public_key));
    assert.equal(await accountAddress(keys, transfer, admin, number), text);
    assert.equal(formatAddress(unhex(address)), text);
    assert.equal(hex(parseAddress(text)), address);
  }
  assert.throws(() => parseAddress(network.accounts[0].address.replace(/.$/, (last) => (last === "q" ? "p" : "q"))), /mistyped/);
});

test("a key knows the address of its first account", async () => {
  const [alice] = network.accounts;
  assert.equal((await newKey(alice.private_key)).address, alice.address);
});

test("every operation has the bytes of the vectors", async () => {
  const { operations } = await client.schema();
  const known = vectors("encodings").operations;
  assert.deepEqual(new Set(known.map((one) => one.json.type)), new Set(Object.keys(operations)));
  for (const { json, encoded } of known) {
    assert.equal(hex(pack(toWire(json, { kind: "union", members: operations }))), encoded, json.type);
  }
});

test("signatures are judged by the protocol's rule", async () => {
  for (const { case: name, public_key: key, message, signature, is_valid: isValid } of vectors("signatures").signatures) {
    const found = await verifyAsync(unhex(signature), unhex(message), unhex(key)).catch(() => false);
    assert.equal(found, isValid, name);
  }
});

const proofs = vectors("proofs");
const trusted = {
  chainId: proofs.chain_id,
  checkpoints: Object.fromEntries(proofs.checkpoints.map((one) => one.split(":"))),
  validators: proofs.validators.map(unhex).map(unpack).map(([name, organisation, chamber, key, nodeKey]) => (
    { name, organisation, chamber: chamber === 1 ? "government" : "commercial", consensus_key: hex(key), node_key: hex(nodeKey) })),
};

test("the proofs of the vectors hold, for their network only", async () => {
  const proved = (name, other) => verifyProof(unhex(proofs[name]), { ...trusted, ...other });
  assert.equal((await proved("transaction")).id, proofs.transaction_id);
  assert.ok((await proved("present")).value);
  assert.equal((await proved("absent")).value, null);
  await assert.rejects(proved("present", { validators: trusted.validators.slice(1) }), { code: "light_foreign_header" });
  for (const checkpoints of [{ 1: proofs.chain_id }, { 4: proofs.chain_id }]) {
    await assert.rejects(proved("present", { checkpoints }), { code: "light_checkpoint_mismatch" });
  }
});

test("a proof with a changed byte is refused, even if its digest is corrected", async () => {
  for (const name of ["transaction", "present"]) {
    for (let at = 0; at < proofs[name].length / 2 - 34; at += 61) {
      const bytes = unhex(proofs[name]);
      bytes[at] ^= 1;
      bytes.set(await taggedHash("MBI-PROOF-v1", bytes.subarray(0, -34)), bytes.length - 32);
      await assert.rejects(verifyProof(bytes, trusted), Error, `byte ${at} of ${name}`);
    }
  }
});

const { chain_id: chainId } = await client.ask("/v1/status");

test("a payment is proved with the genesis", async () => {
  const [alice, bob] = network.accounts;
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
  const { id, height } = await client.submit(await client.sign(await newKey(alice.private_key), alice.address, [payment]));
  const file = await (await fetch(`${client.url}/v1/transactions/${id}/proof`)).arrayBuffer();
  const { validators } = await client.ask("/v1/genesis");
  const found = await verifyProof(new Uint8Array(file), { chainId, validators });
  assert.deepEqual([found.id, found.height], [id, height]);
});

test("a block is final by its own certificate or a later one, and only as it is", async () => {
  const blockAt = (height) => client.ask(`/v1/blocks/${height}`);
  const block = await blockAt(1);
  const verified = (changes) => verifyBlock({ ...block, ...changes }, chainId, blockAt);
  const among = (validators) => verified({ certificate: { ...block.certificate, validators } });
  await verified({});
  await verified({ certificate: (await blockAt(2)).certificate });
  await assert.rejects(verified({ time_ms: block.time_ms + 1 }), /not the one of this block/);
  const { validators } = block.certificate;
  await assert.rejects(among([validators.find((one) => one.signature)]), /other validators/);
  await assert.rejects(among(validators.map((one, at) => (at < 2 ? one : { ...one, signature: null }))), /No quorum/);
});
