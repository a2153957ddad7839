// Says what the proof of a record of the state proves (protocol section 6.2).
import { html } from "./vendor/preact-htm.js";
import { ADDRESS_BYTES, formatAddress, hex, isAssetId, unhex } from "./client/codec.js";
import { decodeRecord } from "./client/decoding.js";
import { nowMs } from "./clock.js";
import {
  Account,
  Amount,
  AssetLink,
  BlockLink,
  Facts,
  Id,
  Organisations,
  ProvenAmount,
  Quote,
  SponsoredAccount,
  Time,
} from "./components.js";
import { Fields } from "./fields.js";
import { formatCount, formatDateTime, isNever, isTitle } from "./format.js";
import { useLabels } from "./proof-labels.js";
import { CHECK_THE_DOCUMENT } from "./transaction-verdicts.js";

const HASH_BYTES = 32;
const ORGANISATION_ID = /^[a-z][a-z0-9-]{1,31}$/;
const ANCHOR_REFERENCE = /^[A-Za-z0-9][A-Za-z0-9._:/-]{0,63}$/;

// --- Keys ----------------------------------------------------------------------------------------
// Anyone can have the absence of any key proven, such as one that only looks like an asset's id. A
// key is therefore read as ids only if it is spelled exactly as the ledger requires.

/** By default, the decoder would drop an invisible mark at the start. */
const text = (bytes) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);

function readAccountKey(key, name, isValid) {
  const rest = text(key.subarray(ADDRESS_BYTES));
  return isValid(rest) ? { account: formatAddress(key.subarray(0, ADDRESS_BYTES)), [name]: rest } : null;
}

function readAttestationKey(key) {
  const organisation = text(key.subarray(HASH_BYTES));
  return ORGANISATION_ID.test(organisation) ? { document: hex(key.subarray(0, HASH_BYTES)), organisation } : null;
}

/**
 * The types of record by the first byte of their keys. `readKey` returns the ids in the rest of the
 * key, or null. `describe` takes the result of `provenRecord` and its labels. It returns the `claim`,
 * the `rows` that name its subject, and perhaps a `tone` and a `caution`.
 */
const RECORD_TYPES = {
  "03": { readKey: (key) => (isAssetId(text(key)) ? { asset: text(key) } : null), describe: describeAsset },
  "04": { readKey: (key) => readAccountKey(key, "asset", isAssetId), describe: describeHolding },
  "08": { readKey: (key) => (key.length === HASH_BYTES ? { id: hex(key) } : null), describe: describeSettlement },
  "0b": {
    readKey: (key) => readAccountKey(key, "reference", (reference) => ANCHOR_REFERENCE.test(reference)),
    describe: describeAnchor,
  },
  "0e": { readKey: readAttestationKey, describe: describeAttestation },
};

/**
 * Decode the facts of a state proof. `ids` are those in the key, or null if it cannot be read.
 * `record` is null if the key is absent.
 */
export function provenRecord({ key, value, height, time_ms: timeMs }) {
  const ids = RECORD_TYPES[key.slice(0, 2)]?.readKey(unhex(key.slice(2))) ?? null;
  return { key, ids, record: value === null ? null : decodeRecord(key, value), height, timeMs };
}

// --- Claims --------------------------------------------------------------------------------------

const assetRow = (id) => [isTitle(id) ? "Title" : "Asset", html`<${AssetLink} id=${id} />`];
const hashOf = (value) => html`<${Id} value=${value} label="document hash" showAll />`;
const account = (address, { parties }) => html`<${Account} address=${address} parties=${parties} showsAddress />`;
const hasPassed = (untilMs) => !isNever(untilMs) && untilMs < nowMs();

/** Format an expiry that had not passed at the proof's block. */
const formatExpiry = (untilMs) => formatDateTime(untilMs) + (hasPassed(untilMs) ? ", which has since passed" : "");

function describeHolding({ ids: { account: address, asset }, record }, labels) {
  const amount = record?.amount ?? "0";
  const inAsset = (decimals) => html`<${Amount} amount=${amount} asset=${asset} decimals=${decimals} />`;
  const isUnknown = !labels.error && !isTitle(asset) && !(asset in labels.decimals);
  return {
    claim: html`the account had ${inAsset(labels.decimals)} available`,
    rows: [
      ["Account", account(address, labels)],
      assetRow(asset),
      ["Proven amount", formatCount(amount, isTitle(asset) ? "share" : "minor unit")],
    ],
    caution: isUnknown
      ? "This node knows no asset with this id, so compare the id with the one that you expect."
      : "It leaves out amounts that are locked in settlements or by court orders, and shows no freeze.",
  };
}

function describeAsset({ ids: { asset: id }, record, timeMs }, labels) {
  const rows = [assetRow(id)];
  if (!record) return { claim: `there was no ${isTitle(id) ? "title" : "asset"} with this id`, rows };
  if (!isTitle(id)) return { claim: "the asset existed", rows };
  if (record.supply === "0") return { tone: "bad", claim: "the title had been removed", rows };

  const inForce = record.encumbrances.filter(({ until_ms: untilMs }) => timeMs <= (untilMs ?? Infinity));
  const charges = inForce.filter((encumbrance) => encumbrance.is_charge).length;
  const caveats = inForce.length - charges;
  return {
    claim: `the title had ${formatCount(charges, "charge")} and ${formatCount(caveats, "caveat")}`,
    rows: [...rows, ...inForce.map((encumbrance) => encumbranceRow(encumbrance, labels))],
    caution: "Nor does it show who owned the title, or whether its shares were locked or an owner was frozen.",
  };
}

function encumbranceRow({ holder, owner, document, is_charge: isCharge, until_ms: untilMs }, labels) {
  const belongsToRegistrar = !isCharge && untilMs === null;
  const heldBy = html`<${SponsoredAccount} address=${holder} parties=${labels.parties} showsAddress />`;
  const details = html`
    <p>Held by ${heldBy}${belongsToRegistrar && ", or by any later registrar"}</p>
    ${owner && html`<p>On the shares of ${account(owner, labels)}</p>`}
    <p>In force until ${isNever(untilMs) ? "it is discharged" : formatExpiry(untilMs)}</p>
    <p>Document ${hashOf(document)}</p>`;
  return [isCharge ? "Charge" : "Caveat", details];
}

function describeSettlement({ ids: { id }, record, timeMs }, labels) {
  const rows = [["Id", html`<a class="id" href="settlement/${id}">${id}</a>`]];
  if (!record) return { claim: "there was no settlement or order with this id", rows };
  const subject = record.is_order ? "the court order" : "the settlement";
  if (record.outcome !== "open") {
    const caution = "Nor does it show who paid whom. Ask for the proof of the transaction that ended it.";
    return { claim: `${subject} was ${record.outcome}`, rows, caution };
  }
  const hadExpired = record.until_ms < timeMs;
  const legRows = record.legs.map(({ amount, asset, giver, receiver }) => [
    "Not yet delivered",
    html`<${ProvenAmount} amount=${amount} asset=${asset} decimals=${labels.decimals} />${" "}
      from ${account(giver, labels)} to ${account(receiver, labels)}`,
  ]);
  return {
    claim: `${subject} ${hadExpired ? "had expired" : "was open"}`,
    rows: [...rows, ...legRows, ["Deadline", (hadExpired ? formatDateTime : formatExpiry)(record.until_ms)]],
  };
}

function describeAnchor({ ids, record }, labels) {
  const rows = [
    ["Account", account(ids.account, labels)],
    ["Reference", html`<${Quote} text=${ids.reference} />`],
    record && ["Document", hashOf(record.document)],
    record && ["Recorded", formatDateTime(record.time_ms)],
  ];
  return { claim: `the account had recorded ${record ? "a" : "no"} document under this reference`, rows };
}

function describeAttestation({ ids, record, timeMs }, labels) {
  const rows = [
    ["Organisation", html`<${Organisations} ids=${[ids.organisation]} names=${labels.organisations} showsIds />`],
    ["Document", hashOf(ids.document)],
  ];
  const caution = CHECK_THE_DOCUMENT;
  if (!record) return { claim: "the organisation had not attested this file", rows, caution };
  const { until_ms: untilMs, revoked_ms: revokedMs } = record;
  if (revokedMs !== null)
    return { tone: "bad", claim: "the attestation was revoked", rows: [...rows, ["Revoked", formatDateTime(revokedMs)]] };
  if (!isNever(untilMs)) rows.push(["Valid until", formatDateTime(untilMs)]);
  if (timeMs > (untilMs ?? Infinity)) return { tone: "bad", claim: "the attestation had expired", rows, caution };
  if (!hasPassed(untilMs)) return { claim: "the attestation was valid", rows, caution };
  return { tone: "bad", claim: "the attestation was valid, but its expiry has since passed", rows, caution };
}

function describeOtherRecord({ key, record }) {
  const rows = [["State key", html`<${Id} value=${key} label="state key" showAll />`]];
  if (!record) return { claim: "there was no record with this key", rows };
  const contents = html`<${Fields} record=${record} transaction=${{ decimals: {}, showsAddresses: true }} />`;
  return {
    claim: `there was a record of the type ${record.type.replaceAll("_", " ")}`,
    rows,
    caution: "The record may have ended even before that block, so read its contents.",
    contents,
  };
}

/**
 * The verdict on a result of `provenRecord`. It is never green, because the record may have changed
 * since its block.
 */
export function RecordVerdict({ proven, labels: firstLabels }) {
  const { labels, note } = useLabels(proven, firstLabels);
  const describe = proven.ids ? RECORD_TYPES[proven.key.slice(0, 2)].describe : describeOtherRecord;
  const { tone = "", claim, rows, caution, contents } = describe(proven, labels);
  const time = formatDateTime(proven.timeMs);
  return html`
    <h3 class="verdict ${tone}">Proven: on ${time}, ${claim}</h3>
    <p>The proof describes that one block. It does not show that this is still true. ${caution}</p>
    <${Facts} rows=${[...rows, ["Block", html`<${BlockLink} height=${proven.height} />, <${Time} ms=${proven.timeMs} />`]]} />
    ${contents ?? note}`;
}
