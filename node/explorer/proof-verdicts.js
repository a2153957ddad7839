// Says what a proof file proves. Every statement here comes from the proof, and none from the node.
import { html } from "./vendor/preact-htm.js";
import { ADDRESS_BYTES, formatAddress, hex, unhex, unpack } from "./client/codec.js";
import { AssetLink, BlockLink, Facts, Id, Quote } from "./components.js";
import { formatCount, formatDateTime, isTitle } from "./format.js";
import { provenOutcome } from "./proofs.js";

/** The verdict on a file that was chosen by the user. `proof` is the result of `checkProof`. */
export function ProofVerdict({ proof }) {
  if (proof.flaw) return html`<${FlawedProof} ...${proof} />`;
  return html`<${proof.facts.id ? TransactionProof : StateProof} facts=${proof.facts} />`;
}

const FLAW_HEADINGS = {
  damaged: "Damaged proof",
  invalid: "Invalid proof",
  foreign: "Proof of another chain",
};

function FlawedProof({ flaw, reason, foreignChainId }) {
  const foreignId = html`<${Id} value=${foreignChainId} label="chain id" showAll />`;
  // A reason can repeat text from the file, such as the name of a validator.
  const row = foreignChainId ? ["Its chain id", foreignId] : ["Reason", html`<${Quote} text=${reason} />`];
  return html`
    <h3 class="verdict bad">${FLAW_HEADINGS[flaw]}</h3>
    <p>This file proves nothing about this chain. Ask for a new proof.</p>
    <${Facts} rows=${[row]} />`;
}

function blockRow({ height, time_ms: timeMs }) {
  return ["Block", html`<${BlockLink} height=${height} />, ${formatDateTime(timeMs)}`];
}

// --- Transactions --------------------------------------------------------------------------------

/**
 * Describe the facts of a transaction's proof.
 * @returns {{tone: string, outcome: string, caution: string}} `outcome` continues "the transaction",
 *   `caution` says what must not be concluded, and `tone` is the CSS class.
 */
export function describeTransactionProof(facts) {
  const { status, operationCount } = provenOutcome(facts);
  if (status === "failed") {
    const caution = "The proof is valid, and the transaction moved no assets. Who signed it is not checked here.";
    return { tone: "bad", outcome: "failed", caution };
  }
  if (status === "duplicate") {
    const caution = "It moved no assets, so it is not a new payment.";
    return { tone: "", outcome: "is a duplicate", caution };
  }
  if (operationCount === 0)
    return { tone: "", outcome: "only gave up an idempotency key", caution: "It paid nothing." };
  const caution = "Its amounts and accounts are not checked here; the command mbi audit check shows them.";
  return { tone: "good", outcome: "succeeded", caution };
}

function TransactionProof({ facts }) {
  const { id, code } = facts;
  const { tone, outcome, caution } = describeTransactionProof(facts);
  const rows = [
    ["Transaction", html`<a class="id" href="tx/${id}">${id}</a>`],
    blockRow(facts),
    tone === "bad" && ["Error code", html`<a href="problems/${code}">${code}</a>`],
  ];
  return html`
    <h3 class="verdict ${tone}">Proven: the transaction ${outcome}</h3>
    <p>${caution} The transaction's page is the node's description, which is not proven.</p>
    <${Facts} rows=${rows} />`;
}

// --- Records of the state (protocol section 6.2) -------------------------------------------------

const HASH_BYTES = 32;
const SETTLEMENT_OUTCOMES = { 1: "open", 2: "delivered", 3: "cancelled" };
const ASSET_SUPPLY_INDEX = 6;
const ASSET_ENCUMBRANCES_INDEX = 9;
const ENCUMBRANCE_UNTIL_INDEX = 4;

const text = (bytes) => new TextDecoder().decode(bytes);
const assetRow = (id) => [isTitle(id) ? "Title" : "Asset", html`<${AssetLink} id=${id} />`];

function describeHolding(key, [amount]) {
  const address = formatAddress(key.subarray(0, ADDRESS_BYTES));
  const asset = text(key.subarray(ADDRESS_BYTES));
  // The proof does not contain the asset's decimal places.
  const balance = formatCount(amount, isTitle(asset) ? "share" : "minor unit");
  return {
    claim: `the account had ${balance} available`,
    rows: [["Account", html`<a class="id" href="account/${address}">${address}</a>`], assetRow(asset)],
  };
}

function describeAsset(key, fields, timeMs) {
  const id = text(key);
  const rows = [assetRow(id)];
  if (!isTitle(id)) return { claim: "the asset existed", rows };
  if (fields[ASSET_SUPPLY_INDEX] === 0) return { tone: "bad", claim: "the title had been removed", rows };
  const { length: count } = fields[ASSET_ENCUMBRANCES_INDEX].filter(
    (encumbrance) => timeMs <= (encumbrance[ENCUMBRANCE_UNTIL_INDEX] ?? Infinity),
  );
  const encumbrances = `${formatCount(count, "charge")} or ${count === 1 ? "caveat" : "caveats"}`;
  return { claim: `the title had ${encumbrances}`, rows };
}

function describeSettlement(key, [outcome]) {
  const id = hex(key);
  return {
    claim: `the settlement or order was ${SETTLEMENT_OUTCOMES[outcome]}`,
    rows: [["Id", html`<a class="id" href="settlement/${id}">${id}</a>`]],
  };
}

function describeAttestation(key, [, untilMs, revokedMs], timeMs) {
  const organisation = text(key.subarray(HASH_BYTES));
  const rows = [
    ["Organisation", html`<a href="organisations#${organisation}">${organisation}</a>`],
    ["File hash", html`<${Id} value=${hex(key.subarray(0, HASH_BYTES))} label="file hash" showAll />`],
    untilMs !== null && ["Valid until", formatDateTime(Number(untilMs))],
  ];
  if (revokedMs !== null) return { tone: "bad", claim: "the attestation was revoked", rows };
  if (timeMs > (untilMs ?? Infinity)) return { tone: "bad", claim: "the attestation had expired", rows };
  return { claim: "the attestation was valid", rows };
}

/**
 * For the first byte of a key, a function of the rest of the key, the record's fields and the time
 * of the block. It returns the `claim`, the `rows` that name its subject, and perhaps a `tone`.
 */
const RECORDS = {
  "03": describeAsset,
  "04": describeHolding,
  "08": describeSettlement,
  "0e": describeAttestation,
};

function describeRecord({ key, value, time_ms: timeMs }) {
  const keyRow = ["State key", html`<${Id} value=${key} label="state key" showAll />`];
  // Anyone can have the absence of any key proven, so such a key is not read as an id.
  if (value === null) return { claim: "there was no record with this key", rows: [keyRow] };
  const describe = RECORDS[key.slice(0, 2)];
  if (describe) return describe(unhex(key.slice(2)), unpack(unhex(value)), timeMs);
  const advice = "The record may have ended. The command mbi audit check shows its contents.";
  return { claim: "there was a record with this key", rows: [keyRow, ["Contents", advice]] };
}

/** A state proof is never green, because the record may have changed since its block. */
function StateProof({ facts }) {
  const { tone = "", claim, rows } = describeRecord(facts);
  return html`
    <h3 class="verdict ${tone}">Proven: on ${formatDateTime(facts.time_ms)}, ${claim}</h3>
    <p>The proof describes that one block. It does not show that this is still true.</p>
    <${Facts} rows=${[...rows, blockRow(facts)]} />`;
}
