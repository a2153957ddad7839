// An outside verifier of W3C credentials, which knows nothing about the ledger. It prints a verdict
// for each file, and runs in its own process so that NODE_EXTRA_CA_CERTS can name a test certificate.
import { readFileSync } from "node:fs";
import { DataIntegrityProof } from "@digitalbazaar/data-integrity";
import { driver } from "@digitalbazaar/did-method-web";
import * as Multikey from "@digitalbazaar/ed25519-multikey";
import { createVerifyCryptosuite } from "@digitalbazaar/eddsa-jcs-2022-cryptosuite";
import * as vc from "@digitalbazaar/vc";
import { checkStatus } from "@digitalbazaar/vc-bitstring-status-list";

const didWeb = driver();
didWeb.use({ multibaseMultikeyHeader: "z6Mk", fromMultibase: Multikey.from });

async function documentLoader(url) {
  if (url.startsWith("did:web:")) return { documentUrl: url, document: await didWeb.get({ url }) };
  if (new URL(url).hostname !== "localhost") return vc.defaultDocumentLoader(url);
  return { documentUrl: url, document: await (await fetch(url)).json() };
}

async function verdict(file) {
  const result = await vc.verifyCredential({
    credential: JSON.parse(readFileSync(file)),
    suite: new DataIntegrityProof({ cryptosuite: createVerifyCryptosuite() }),
    documentLoader,
    checkStatus,
  });
  if (!result.verified) {
    const error = result.error?.errors?.[0] ?? result.error ?? result.statusResult.error;
    return `rejected: ${error.message}`;
  }
  // `verified` covers only the signatures and dates. The caller must read the status itself.
  return result.statusResult.results.some(({ status }) => status) ? "revoked" : "valid";
}

for (const file of process.argv.slice(2)) console.log(await verdict(file));
