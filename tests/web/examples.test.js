// Tests the examples that pay without a client library.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";

const { accounts, nodes } = JSON.parse(readFileSync(process.env.NETWORK));
const bob = accounts.find((account) => account.name === "bob").address;
const url = nodes[0].http;
const keyFile = `${nodes[0].home}/../../accounts/alice.pem`;

const PROGRAMS = {
  shell: ["../../examples/pay.sh"],
  go: ["go", "run", "../../examples/pay.go"],
};

async function bobsBalance() {
  // The connection is not kept, because the node may close it while a program blocks this process.
  const response = await fetch(`${url}/v1/accounts/${bob}`, { headers: { Connection: "close" } });
  const { balances } = await response.json();
  return BigInt(balances.find((balance) => balance.asset === "issuer/MYR").amount);
}

for (const [name, [program, ...args]] of Object.entries(PROGRAMS)) {
  const pay = (amount, key, file = keyFile) =>
    spawnSync(program, [...args, url, file, bob, amount, key], { encoding: "utf8" });

  test(`the ${name} example pays once for each idempotency key`, async () => {
    const before = await bobsBalance();
    const key = `${name}/../invoice-1`;
    const first = pay("500", key);
    assert.match(first.stdout, /^paid in [0-9a-f]{64}\n$/, first.stderr);
    const repeated = pay("500", key);
    assert.equal(repeated.stdout, first.stdout.replace("paid", "paid earlier"), repeated.stderr);
    assert.deepEqual([first.status, repeated.status], [0, 0]);
    const conflicting = pay("501", key);
    assert.equal(conflicting.status, 1);
    assert.match(conflicting.stderr, /idempotency_conflict/);
    assert.ok(conflicting.stderr.includes(first.stdout.trim().slice(-64)));
    assert.equal(await bobsBalance(), before + 500n);
  });

  test(`the ${name} example reports a rejected and a failed payment`, () => {
    const codes = { "5.00": /invalid_body/, 1000000000000000: /insufficient_balance/ };
    for (const [amount, code] of Object.entries(codes)) {
      const { status, stdout, stderr } = pay(amount, `${name}-invoice-2`);
      assert.deepEqual([status, stdout], [1, ""]);
      assert.match(stderr, code);
      assert.match(stderr, /may still pay.*the same key/s);
    }
  });

  test(`the ${name} example names a wrong URL without its password`, () => {
    const wrongUrl = `${url.replace("://", "://user:secret@")}/v1`;
    const all = [...args, wrongUrl, keyFile, bob, "1", `${name}-invoice-4`];
    const { stderr } = spawnSync(program, all, { encoding: "utf8" });
    assert.ok(stderr.includes(`${new URL(url).host}/v1/v1/transactions/prepare`), stderr);
    assert.doesNotMatch(stderr, /secret/);
  });

  test(`the ${name} example does not quote the password of a malformed URL`, () => {
    const all = [...args, url.replace("://", "://user:secret/x@"), keyFile, bob, "1", "unused"];
    const { status, stderr } = spawnSync(program, all, { encoding: "utf8" });
    assert.equal(status, 1);
    assert.doesNotMatch(stderr, /secret/);
  });

  test(`the ${name} example names a key file that is missing or of another algorithm`, () => {
    const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const otherKeyFile = `${process.env.NETWORK}.p256.pem`;
    writeFileSync(otherKeyFile, privateKey.export({ type: "pkcs8", format: "pem" }));
    for (const file of ["missing.pem", otherKeyFile]) {
      const { status, stderr } = pay("1", `${name}-invoice-3`, file);
      assert.equal(status, 1);
      assert.ok(stderr.includes(file), stderr);
      assert.doesNotMatch(stderr, /may still pay|panic/);
    }
  });
}
