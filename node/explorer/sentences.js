// Summarizes a transaction as one sentence, such as "alice paid bob 12.50 issuer/MYR".
//
// A sentence is an array of a subject, a verb and any further parts, which are joined by spaces.
import { html } from "./vendor/preact-htm.js";
import { Account, Amount, AssetLink } from "./components.js";
import { formatClass, formatCount, isTitle } from "./format.js";

/** A sentence names at most this many transfers of a settlement, and counts the others. */
const LISTED_TRANSFERS_MAX = 3;
const SETTLEMENT_OPERATIONS = ["propose_settlement", "affirm_settlement", "cancel_settlement"];

// --- Parts of sentences --------------------------------------------------------------------------

const assetLink = (id) => html`<${AssetLink} id=${id} />`;
const settlementLink = (id, text = "a settlement") => html`<a href="settlement/${id}">${text}</a>`;
const organisationLink = (id) => html`<a href="organisations#${id}">${id}</a>`;

// The next two parts are functions of the transaction, which holds the names and decimal places.

function account(address) {
  return ({ parties }) => html`<${Account} address=${address} parties=${parties} />`;
}

function amount({ amount: minorUnits, asset }) {
  return ({ decimals }) =>
    html`<${Amount} amount=${minorUnits} asset=${asset} decimals=${decimals} />`;
}

/** Join the phrases that `describe` returns for the transfers of a settlement: "a, b and c". */
function listTransfers(transfers, describe) {
  const phrases = transfers.slice(0, LISTED_TRANSFERS_MAX).map(describe);
  const omittedCount = transfers.length - phrases.length;
  if (omittedCount > 0) phrases.push([formatCount(omittedCount, "more transfer")]);
  return phrases.flatMap((phrase, index) => {
    if (index === 0) return phrase;
    return [index === phrases.length - 1 ? "and" : ",", ...phrase];
  });
}

// --- Transactions that succeeded -----------------------------------------------------------------

/** For each event type, a function of the event and its transaction that returns the sentence. */
const EVENT_SENTENCES = {
  transferred: (event) =>
    isTitle(event.asset)
      ? [account(event.source), "transferred", amount(event), "to", account(event.to)]
      : [account(event.source), "paid", account(event.to), amount(event)],
  minted: (event) =>
    event.to === event.issuer
      ? [account(event.issuer), "issued", amount(event)]
      : [account(event.issuer), "issued", amount(event), "to", account(event.to)],
  burned: (event) => [account(event.issuer), "burned", amount(event)],
  account_registered: (event, { operations }) => [
    account(event.admin),
    operations.some(({ type, account: id }) => type === "adopt_account" && id === event.account)
      ? "became the sponsor of"
      : "opened an account for",
    account(event.account),
  ],
  keys_changed: (event) => [account(event.account), "got new keys"],
  status_changed: (event) => [
    account(event.admin),
    event.status === "active" ? "reactivated" : "suspended",
    account(event.account),
  ],
  organisation_registered: (event) => [account(event.regulator), "admitted", account(event.admin)],
  licence_set: describeLicence,
  asset_created: (event) => [account(event.admin), "created", assetLink(event.asset)],
  asset_changed: (event) => [
    account(event.admin),
    event.is_paused ? "updated and paused" : "updated",
    assetLink(event.asset),
  ],
  holder_authorised: (event) => [
    account(event.issuer),
    event.is_authorised ? "authorised" : "withdrew the authorisation of",
    account(event.holder),
    "to hold",
    assetLink(event.asset),
  ],
  leg_proposed: (event, transaction) => [
    account(transaction.operations.find(isProposal).source ?? transaction.sender),
    "proposed",
    settlementLink(event.settlement),
    "of",
    ...listTransfers(eventsLike(event, transaction), (leg) => describeTransfer(leg, leg.receiver)),
  ],
  witnessed: (event) => [
    account(event.witness),
    event.has_agreed ? "agreed to" : "is a witness of",
    settlementLink(event.settlement),
  ],
  locked: (event, transaction) => [
    account(event.giver),
    "locked",
    ...listTransfers(
      eventsLike(event, transaction).filter(({ giver }) => giver === event.giver),
      (leg) => [amount(leg)],
    ),
    "for",
    settlementLink(event.settlement),
  ],
  delivered: (event, transaction) => describeDelivery(event, transaction),
  settlement_ended: (event) => [
    settlementLink(event.settlement, "A settlement"),
    `was ${event.outcome}`,
  ],
  hold_ordered: (event, transaction) => {
    const [lock] = eventsLike({ ...event, type: "locked" }, transaction);
    const held = lock ? amount(lock) : "assets";
    return [account(event.agency), "ordered a hold on", held, "of", account(event.owner)];
  },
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
    event.is_charge ? "took a charge on" : "obtained a caveat on",
    assetLink(event.asset),
  ],
  // The event does not say who acted. It can be the holder, the registrar or two agencies.
  title_discharged: (event) => [
    "A charge or caveat",
    "was removed",
    "from",
    assetLink(event.asset),
  ],
  anchored: (event) => [account(event.account), "recorded the document", `“${event.reference}”`],
  document_attested: (event) => [account(event.admin), "attested a document"],
  document_revoked: (event) => [account(event.admin), "revoked its attestation of a document"],
  organisation_changed: (event) => [
    "The validators",
    "updated",
    organisationLink(event.organisation),
  ],
  network_changed: () => ["The validators", "scheduled a change to the network"],
};

const isProposal = (operation) => operation.type === "propose_settlement";

/** Return the events of a transaction that have the same type and settlement as `event`. */
function eventsLike(event, transaction) {
  return transaction.events.filter(
    ({ type, settlement }) => type === event.type && settlement === event.settlement,
  );
}

function describeLicence(event, transaction) {
  const { organisation, licence_class: licenceClass } = event;
  const grant = transaction.operations.find(
    (operation) => operation.holder === organisation && operation.licence_class === licenceClass,
  );
  const licence = `${grant?.sandbox ? "sandbox " : ""}licence (${formatClass(licenceClass)})`;
  const regulator = account(event.regulator);
  const holder = organisationLink(organisation);
  const isRevoked = event.until_ms < transaction.time_ms;
  if (isRevoked) return [regulator, "revoked", `the ${licence} of`, holder];
  return [regulator, "granted", `a ${licence} to`, holder];
}

function describeTransfer(leg, receiver) {
  return [amount(leg), "from", account(leg.giver), "to", account(receiver)];
}

/** Describe all deliveries of the settlement or court order to which the event belongs. */
function describeDelivery(event, transaction) {
  const legs = eventsLike(event, transaction);
  const [first] = legs;
  const isCancelled = first.to === first.giver;
  if (isCancelled && legs.length === 1) return [account(first.giver), "got back", amount(first)];
  if (legs.length === 1)
    return [account(first.to), "received", amount(first), "from", account(first.giver)];

  const subject = settlementLink(first.settlement, "A settlement");
  if (isCancelled) {
    const returns = listTransfers(legs, (leg) => [amount(leg), "to", account(leg.giver)]);
    return [subject, "was cancelled and returned", ...returns];
  }
  const transfers = listTransfers(legs, (leg) => describeTransfer(leg, leg.to));
  return describePurchase(legs, transaction.decimals) ?? [subject, "delivered", ...transfers];
}

/**
 * Describe delivered legs as a purchase, or return null unless one buyer pays one seller.
 *
 * A transaction does not say which asset is money, so the price is taken to be in the asset with
 * the most decimal places. The sentence is true whichever side of an exchange is called the price.
 */
function describePurchase(legs, decimals) {
  const byDecimals = legs
    .filter((leg) => !isTitle(leg.asset))
    .sort((a, b) => decimals[a.asset] - decimals[b.asset]);
  const { asset, giver: buyer } = byDecimals.at(-1) ?? {};
  const payments = legs.filter((leg) => leg.asset === asset);
  const goods = legs.filter((leg) => leg.asset !== asset);
  const seller = goods[0]?.giver;
  const isPurchase =
    payments.some((leg) => leg.to === seller) &&
    payments.every((leg) => leg.giver === buyer) &&
    goods.every((leg) => leg.giver === seller && leg.to === buyer);
  if (!isPurchase) return null;

  const price = payments.reduce((sum, leg) => sum + BigInt(leg.amount), 0n);
  const sentence = [
    account(buyer),
    "bought",
    ...listTransfers(goods, (leg) => [amount(leg)]),
    "from",
    account(seller),
    "for",
    amount({ amount: String(price), asset }),
  ];
  const toOthers = payments.filter((leg) => leg.to !== seller);
  if (toOthers.length === 0) return sentence;
  const shares = listTransfers(toOthers, (leg) => [amount(leg), "to", account(leg.to)]);
  return [...sentence, ",", "including", ...shares];
}

// --- Transactions without events -----------------------------------------------------------------

/** For each operation type, a function that returns the words after "alice could not". */
const OPERATION_PHRASES = {
  transfer: (operation) =>
    isTitle(operation.asset)
      ? ["transfer", amount(operation), "to", account(operation.to)]
      : ["pay", account(operation.to), amount(operation)],
  mint: (operation) => ["issue", amount(operation), "to", account(operation.to)],
  burn: (operation) => ["burn", amount(operation)],
  register_account: () => ["open an account"],
  adopt_account: (operation) => ["become the sponsor of", account(operation.account)],
  set_keys: () => ["replace the account's keys"],
  set_status: (operation) => ["change the status of", account(operation.account)],
  create_asset: (operation) => ["create", operation.asset],
  set_asset: (operation) => ["update", operation.asset],
  authorise_holder: (operation) => ["change the authorisation of", account(operation.holder)],
  change_network: () => ["submit a decision of the validators"],
  propose_settlement: () => ["propose a settlement"],
  affirm_settlement: () => ["agree to a settlement or an order"],
  cancel_settlement: () => ["cancel a settlement or an order"],
  register_organisation: (operation) => ["admit", operation.name],
  grant_licence: (operation) => ["grant a licence to", operation.holder],
  revoke_licence: (operation) => ["revoke a licence of", operation.holder],
  register_title: (operation) => ["register a title in", operation.register],
  charge_title: (operation) => ["register a charge on", operation.title],
  enter_caveat: (operation) => ["enter a caveat on", operation.title],
  discharge_title: (operation) => ["remove a charge or caveat from", operation.title],
  order_hold: (operation) => ["order a hold on", amount(operation), "of", account(operation.owner)],
  freeze_account: (operation) => [
    operation.until_ms === 0 ? "lift the freeze of" : "freeze the account of",
    account(operation.account),
  ],
  recover_account: (operation) => ["order new keys for", account(operation.account)],
  anchor_record: (operation) => ["record the document", `“${operation.reference}”`],
  attest_document: () => ["attest a document"],
  revoke_document: () => ["revoke the attestation of a document"],
};

/** The words before such a phrase, by transaction status. Any other status gets "could not". */
const AUXILIARY_VERBS = { pending: "is waiting to", finalized: "did" };

/** Describe a transaction by its first operation. One without any gives up its idempotency key. */
function describeRequest(transaction) {
  const { status, operations, sender } = transaction;
  const [operation] = operations;
  const subject = account(operation?.source ?? sender);
  const key = `the idempotency key “${transaction.idempotency_key}”`;
  if (!operation && status === "finalized") return [subject, "gave up", key];

  const phrase = operation ? OPERATION_PHRASES[operation.type](operation) : ["give up", key];
  if (status === "duplicate") {
    const original = html`<a href="tx/${transaction.original_id}">an earlier request</a>`;
    return [subject, "sent a duplicate", "of", original, "to", ...phrase];
  }
  const [verb, ...rest] = phrase;
  return [subject, `${AUXILIARY_VERBS[status] ?? "could not"} ${verb}`, ...rest];
}

// --- Whole transactions --------------------------------------------------------------------------

/** Return the event that best summarizes a transaction, or undefined if it has no events. */
function mainEvent({ events }) {
  const delivery = events.find(({ type }) => type === "delivered");
  // What a transaction does with a new asset says more than the asset's creation.
  return delivery ?? events.find(({ type }) => type !== "asset_created") ?? events[0];
}

/** Count the operations that the sentence about `event` omits. One settlement counts as one. */
function countOtherOperations(event, transaction) {
  const { operations } = transaction;
  const isAboutOneSettlement =
    event?.type === "delivered" &&
    transaction.events.every(({ settlement }) => !settlement || settlement === event.settlement);
  if (!isAboutOneSettlement) return operations.length - 1;
  return operations.filter(({ type }) => !SETTLEMENT_OPERATIONS.includes(type)).length;
}

/** Render the parts of a sentence. If `href` is given, the verb links to it. */
function renderSentence(parts, transaction, href) {
  return parts.map((part, index) => {
    const content = typeof part === "function" ? part(transaction) : part;
    if (index === 1 && href) return html` <a class="row-link" href=${href}>${content}</a>`;
    return [index === 0 || part === "," ? "" : " ", content];
  });
}

/** The sentence for one event of a transaction. */
export function EventSentence({ event, transaction }) {
  return renderSentence(EVENT_SENTENCES[event.type](event, transaction), transaction);
}

/**
 * The summary of a transaction. It counts the operations that it omits, so that an amount is not
 * taken for the total. In a list row (`isRow`), the verb links to the transaction.
 */
export function Sentence({ transaction, isRow = false }) {
  const event = mainEvent(transaction);
  const parts = event
    ? EVENT_SENTENCES[event.type](event, transaction)
    : describeRequest(transaction);
  const otherCount = countOtherOperations(event, transaction);
  const note = html` <span class="muted">(and ${formatCount(otherCount, "more operation")})</span>`;
  const href = isRow ? `tx/${transaction.id}` : null;
  return [renderSentence(parts, transaction, href), otherCount > 0 && note];
}
