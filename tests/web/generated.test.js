// Tests that unmodified clients generated from /openapi.json can submit a payment and read it back.
import assert from "node:assert/strict";
import { exec } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";
import { Client, newKey } from "../../clients/js/mbi.js";
import { payAndRead } from "./generated.js";

const { accounts, nodes } = JSON.parse(readFileSync(process.env.NETWORK));
const [alice, bob] = accounts;
const url = nodes[0].http;

async function run(command, options) {
  try {
    return (await promisify(exec)(command, options)).stdout;
  } catch (error) {
    return assert.fail(error.message + error.stdout);
  }
}

test("a generated TypeScript client submits and reads a payment", async () => {
  await run(`npx openapi-typescript ${url}/openapi.json --output api.d.ts`);
  const options = "--noEmit --strict --checkJs --skipLibCheck --module preserve --target es2022";
  await run(`node_modules/typescript-7/bin/tsc ${options} generated.js`);
  const client = new Client(url);
  const { network } = await client.request("/v1/status");
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "4200" };
  const { id, tx } = await client.sign(await newKey(alice.private_key), alice.address, [payment], {
    validForMs: 300_000,
  });
  const expected = { amount: "4200", last: id, transactions: 1, network };
  assert.deepEqual(await payAndRead(url, tx), expected);
});

test("a generated Go client starts its network as the guide says, and pays once", async () => {
  await run(
    `go tool oapi-codegen -generate types,client -package client -o api.go ${url}/openapi.json`,
    { cwd: "go" },
  );
  const guide = readFileSync("../../docs/local-network.md", "utf8");
  const [, devArguments] = guide.match(/^ {4}mbi (dev .*)$/m);
  const env = { ...process.env, DEV_ARGUMENTS: devArguments };
  assert.match(await run("go test -count=1 -v", { cwd: "go", env }), /--- PASS: TestGenerated/);
});
