// Tests examples/credentials.py with the unmodified @digitalbazaar/vc, over real HTTPS.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";

const { nodes } = JSON.parse(readFileSync(process.env.NETWORK));
const directory = mkdtempSync(join(tmpdir(), "mbi-credentials-"));
const path = (name) => join(directory, name);
const env = {
  ...process.env,
  MBI_NODE: nodes[0].http,
  MBI_KEYS: `${nodes[0].home}/../../accounts`,
};
const run = promisify(execFile);
let server;

/** Run the example, which writes to a folder of this name. Only `issuer/site` is served. */
function issue(folder) {
  const python = join(dirname(process.env.MBI), "python");
  const domain = `localhost:${server.address().port}`;
  return run(python, ["../../examples/credentials.py", path(folder), domain], { env });
}

async function verdict(name) {
  const options = { env: { ...env, NODE_EXTRA_CA_CERTS: path("tls.crt") } };
  const { stdout } = await run(process.execPath, ["credential_verifier.js", path(name)], options);
  return stdout.trim();
}

/** Write an altered copy of a credential, and return its name. */
function forge(name, alter) {
  const credential = JSON.parse(readFileSync(path(name)));
  alter(credential);
  writeFileSync(path("forged.json"), JSON.stringify(credential));
  return "forged.json";
}

before(async () => {
  const request = "req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt";
  const subject = "-subj /CN=localhost -addext subjectAltName=DNS:localhost";
  await run("openssl", `${request} ${subject}`.split(" "), { cwd: directory });
  const tls = { key: readFileSync(path("tls.key")), cert: readFileSync(path("tls.crt")) };
  server = createServer(tls, ({ url }, response) => {
    response.writeHead(200, { "Content-Type": "application/json", Connection: "close" });
    response.end(readFileSync(path(`issuer/site${url}`)));
  });
  await once(server.listen(0, "localhost"), "listening");
  await issue("issuer");
});

after(() => {
  server?.close();
  rmSync(directory, { recursive: true });
});

test("a genuine credential is valid", async () => {
  assert.equal(await verdict("issuer/alice.json"), "valid");
});

test("a credential that was revoked on the ledger is revoked", async () => {
  assert.equal(await verdict("issuer/bob.json"), "revoked");
});

test("a credential with a changed claim is rejected", async () => {
  const forged = forge("issuer/alice.json", (it) => (it.credentialSubject.degree = "PhD"));
  assert.match(await verdict(forged), /^rejected: Invalid signature/);
});

test("a revoked credential cannot borrow the status of a valid one", async () => {
  const forged = forge("issuer/bob.json", (it) => (it.credentialStatus.statusListIndex = "0"));
  assert.match(await verdict(forged), /^rejected: Invalid signature/);
});

test("a credential from another member that claims the issuer's domain is rejected", async () => {
  await issue("impostor");
  assert.match(await verdict("impostor/alice.json"), /^rejected: .*not found/);
});
