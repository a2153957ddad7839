// Runs verify.js against the proof vectors. This needs no browser, no network and no npm package:
//   node --test tests/web/proofs.test.js
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { pack, taggedHash, unhex, unpack } from "../../clients/js/codec.js";
import { verifyProof } from "../../clients/js/verify.js";

const load = (name) =>
  JSON.parse(readFileSync(new URL(`../../docs/vectors/${name}.json`, import.meta.url)));
const trustedOf = (document) => ({
  chainId: document.chain_id,
  validators: document.genesis.validators,
});

for (const document of ["proofs-format", "proofs-finality", "proofs-claims"].map(load)) {
  for (const vector of document.proofs) {
    test(`${vector.section} ${vector.case}: ${vector.code}`, async () => {
      const checkpoints = Object.fromEntries(vector.checkpoints.map((text) => text.split(":")));
      const verdict = verifyProof(unhex(vector.file), { ...trustedOf(document), checkpoints });
      if (vector.code !== "ok") {
        await assert.rejects(verdict, { name: "MbiError", code: vector.code });
        return;
      }
      const facts = await verdict;
      for (const [name, value] of Object.entries(vector.facts)) assert.equal(facts[name], value);
    });
  }
}

// The remaining files are too large for the vectors.
const format = load("proofs-format");
const HISTORY_PATH = 5;

async function assertRejected(bytes, code) {
  bytes.set(await taggedHash("MBI-PROOF-v1", bytes.subarray(0, -34)), bytes.length - 32);
  await assert.rejects(verifyProof(bytes, trustedOf(format)), { name: "MbiError", code });
}

function withHistoryPath(path) {
  return pack(unpack(unhex(format.proofs[0].file)).with(HISTORY_PATH, path));
}

test("a part may have 1 MiB, and no more", async () => {
  const FRAMING_BYTES = 6;
  const withPartOf = (size) => withHistoryPath([new Uint8Array(size - FRAMING_BYTES)]);
  await assertRejected(withPartOf(2 ** 20), "light_not_executed");
  await assertRejected(withPartOf(2 ** 20 + 1), "light_damaged_proof");
});

test("very long and very deep arrays are rejected with a code", async () => {
  await assertRejected(withHistoryPath(Array(200_000).fill(Uint8Array.of())), "light_not_executed");
  await assertRejected(new Uint8Array(100_000).fill(0x91), "light_damaged_proof");
});

test("a caller may reuse its buffer and trusted values as soon as it has called", async () => {
  const buffer = Buffer.from(format.proofs[0].file, "hex");
  const trusted = { ...structuredClone(trustedOf(format)), checkpoints: {} };
  const expected = await verifyProof(buffer, trusted);
  const verification = verifyProof(buffer, trusted);
  buffer.fill(0);
  trusted.validators[0].name = "other";
  trusted.checkpoints[0] = "ab".repeat(32);
  assert.deepEqual(await verification, expected);
});
