// Summarizes a transaction as one short sentence, such as "alice paid bob".
import { html } from "./vendor/preact-htm.js";
import { Account, Amount, AssetLink } from "./components.js";
import { isTitle } from "./format.js";

const assetLink = (id) => html`<${AssetLink} id=${id} />`;
const settlementLink = (id, text = "a settlement") => html`<a href="settlement/${id}">${text}</a>`;
const organisationLink = (id) => html`<a href="organisations#${id}">${id}</a>`;

/**
 * For each event type, a function that returns the [subject, verb, object] of its sentence.
 * A subject or object can be text, markup, or `account(address)`, which becomes a link.
 */
const EVENT_SENTENCES = {
  transferred: (event) => [
    account(event.source),
    isTitle(event.asset) ? "transferred a title to" : "paid",
    account(event.to),
  ],
  minted: (event) =>
    event.to === event.issuer
      ? [account(event.issuer), "issued", ""]
      : [account(event.issuer), "issued to", account(event.to)],
  burned: (event) => [account(event.issuer), "redeemed", assetLink(event.asset)],
  account_registered: (event) => [
    account(event.admin),
    "opened an account for",
    account(event.account),
  ],
  keys_changed: (event) => [account(event.account), "got new keys", ""],
  status_changed: (event) => [
    account(event.admin),
    event.status === "active" ? "reactivated" : "suspended",
    account(event.account),
  ],
  organisation_registered: (event) => [
    account(event.regulator),
    "admitted",
    organisationLink(event.organisation),
  ],
  licence_set: (event) => [
    account(event.regulator),
    "updated a licence of",
    organisationLink(event.organisation),
  ],
  asset_created: (event) => [account(event.admin), "created", assetLink(event.asset)],
  asset_changed: (event) => [
    account(event.admin),
    event.is_paused ? "updated and paused" : "updated",
    assetLink(event.asset),
  ],
  holder_authorised: (event) => [
    account(event.issuer),
    event.is_authorised ? "authorised the holder" : "withdrew the authorisation of",
    account(event.holder),
  ],
  leg_proposed: (event, transaction) => [
    account(transaction.sender),
    "proposed",
    settlementLink(event.settlement),
  ],
  witnessed: (event) => [
    account(event.witness),
    event.has_agreed ? "agreed to" : "is a witness of",
    settlementLink(event.settlement),
  ],
  locked: (event) => [account(event.giver), "locked assets for", settlementLink(event.settlement)],
  delivered: (event) =>
    event.to === event.giver
      ? [account(event.giver), "got back", ""]
      : [account(event.giver), "delivered to", account(event.to)],
  settlement_ended: (event) => [
    settlementLink(event.settlement, "A settlement"),
    `was ${event.outcome}`,
    "",
  ],
  hold_ordered: (event) => [
    account(event.agency),
    "ordered a hold on assets of",
    account(event.owner),
  ],
  freeze_ordered: (event) => [
    account(event.agency),
    event.until_ms === 0 ? "lifted the freeze of" : "froze the account of",
    account(event.account),
  ],
  account_recovered: (event) => [
    account(event.agency),
    "ordered new keys for",
    account(event.account),
  ],
  title_registered: (event) => [
    account(event.registrar),
    "registered the title",
    assetLink(event.asset),
  ],
  title_encumbered: (event) => [
    account(event.holder),
    event.is_charge ? "holds a charge on" : "has a caveat on",
    assetLink(event.asset),
  ],
  // The subject is the sender and not the holder of the charge or caveat, because a registrar or
  // two agencies can also remove a charge or caveat.
  title_discharged: (event, transaction) => [
    account(transaction.sender),
    "removed a charge or caveat from",
    assetLink(event.asset),
  ],
  anchored: (event) => [account(event.account), "recorded the document", event.reference],
  document_attested: (event) => [organisationLink(event.organisation), "attested a document", ""],
  document_revoked: (event) => [organisationLink(event.organisation), "revoked a document", ""],
  organisation_changed: (event) => [
    "The validators",
    "updated",
    organisationLink(event.organisation),
  ],
  network_changed: () => ["The validators", "changed the network configuration", ""],
};

/**
 * The [verb, object] of an operation. These are used when no event describes the transaction, for
 * example because it is pending or has failed. Other operations use their type as the verb.
 */
const OPERATION_PHRASES = {
  transfer: (operation) => ["pay", account(operation.to)],
  mint: (operation) => ["issue to", account(operation.to)],
};
/**
 * The words before such a verb, by transaction status, as in "alice is waiting to pay bob". Any
 * other status gets "could not".
 */
const AUXILIARY_VERBS = { pending: "is waiting to", finalized: "did" };

/**
 * Return a function that renders the link to an account. It is called later with `parties`, which
 * holds the names of the transaction's accounts by address.
 */
function account(address) {
  return (parties) => html`<${Account} address=${address} parties=${parties} />`;
}

/** Return the events in which a settlement or an order paid out or returned locked assets. */
function deliveries(transaction) {
  return transaction.events.filter((event) => event.type === "delivered");
}

/**
 * Leave out a record that precedes other operations or events. It normally holds an idempotency
 * key or an invoice number, and says nothing about what the transaction does.
 */
function withoutLeadingRecord(items) {
  const hasRecord = items.length > 1 && ["anchor_record", "anchored"].includes(items[0].type);
  return hasRecord ? items.slice(1) : items;
}

/** Return the event that best summarizes a transaction, or undefined if it has no events. */
function mainEvent(transaction) {
  return deliveries(transaction)[0] ?? withoutLeadingRecord(transaction.events)[0];
}

/** Return the [subject, verb, object] that summarize a transaction. */
function sentenceParts(transaction) {
  const event = mainEvent(transaction);
  const describeEvent = EVENT_SENTENCES[event?.type];
  if (describeEvent) return describeEvent(event, transaction);

  const [operation] = withoutLeadingRecord(transaction.operations);
  if (!operation) return [account(transaction.sender), "sent a transaction", ""];
  const defaultPhrase = [operation.type.replaceAll("_", " "), ""];
  const [verb, object] = OPERATION_PHRASES[operation.type]?.(operation) ?? defaultPhrase;
  const auxiliary = AUXILIARY_VERBS[transaction.status] ?? "could not";
  return [account(operation.source ?? transaction.sender), `${auxiliary} ${verb}`, object];
}

/** The summary of a transaction. In a list row (`isRow`), the verb links to the transaction. */
export function Sentence({ transaction, isRow = false }) {
  const render = (part) => (typeof part === "function" ? part(transaction.parties) : part);
  const [subject, verb, object] = sentenceParts(transaction).map(render);
  if (!isRow) return html`${subject} ${verb} ${object}`;
  return html`${subject} <a class="row-link" href="tx/${transaction.id}">${verb}</a> ${object}`;
}

/** Return the event or operation whose amount belongs to the summary, if there is exactly one. */
function amountSource(transaction) {
  const event = mainEvent(transaction);
  if (!event) return withoutLeadingRecord(transaction.operations)[0];
  if (!event.settlement || event.type === "delivered") return event;
  const locks = transaction.events.filter(
    ({ type, settlement }) => type === "locked" && settlement === event.settlement,
  );
  return locks.length === 1 ? locks[0] : undefined;
}

/**
 * The amount that goes with the summary of a transaction, if it has one. Further operations or
 * deliveries are counted as "and 2 more", so that the amount is not taken for the total.
 */
export function MainAmount({ transaction }) {
  const { amount, asset } = amountSource(transaction) ?? {};
  const operations = withoutLeadingRecord(transaction.operations);
  const others = Math.max(deliveries(transaction).length, operations.length) - 1;
  const { decimals } = transaction;
  return html`
    ${amount && asset && html`<${Amount} amount=${amount} asset=${asset} decimals=${decimals} />`}
    ${others > 0 && html` <span class="muted">and ${others} more</span>`}`;
}
