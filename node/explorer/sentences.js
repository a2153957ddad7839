// Summarizes a transaction as one sentence, such as "alice paid 12.50 issuer/MYR to bob".
//
// A sentence is an array of a subject, a verb and any further parts, which are joined by spaces. A
// part can be a function of the transaction, which holds the names and the decimal places.
//
// A sentence says that somebody acted only if the receipt proves it. Agencies and regulators come
// from the ids in an event, never from an address, which can later belong to another organisation.
import { html, useErrorBoundary } from "./vendor/preact-htm.js";
import { Account, Amount, AssetLink, EncumbranceHolder, Organisations, Quote } from "./components.js";
import { formatClass, formatCount, formatDateTime, isNever, isTitle } from "./format.js";
import { isLiftForReplacement, nextOrderOf } from "./freezes.js";

/** A history has at most this many sentences per transaction, unless it is that of a title. */
const HISTORY_SENTENCES_MAX = 5;
const SETTLEMENT_OPERATIONS = ["propose_settlement", "affirm_settlement", "cancel_settlement"];

// --- Parts of sentences --------------------------------------------------------------------------

const settlementLink = (id, text = "a settlement") => html`<a href="settlement/${id}">${text}</a>`;

const quote = (text) => html`<${Quote} text=${text} />`;

function account(address) {
  return ({ parties, showsAddresses }) =>
    html`<${Account} address=${address} parties=${parties} showsAddress=${showsAddresses} />`;
}

function encumbranceHolder({ holder }) {
  return ({ parties, showsAddresses }) =>
    html`<${EncumbranceHolder} address=${holder} parties=${parties} showsAddress=${showsAddresses} />`;
}

/** Name one or more organisations by their ids: "Financial regulator and Land office". */
function organisations(...ids) {
  return (transaction) => html`<${Organisations} ids=${ids} names=${transaction.organisations} />`;
}

/** Any member can attest a document, and can have the name of another, so this adds the id. */
function attester(id) {
  return (transaction) => html`<${Organisations} ids=${[id]} names=${transaction.organisations} showsIds />`;
}

/** Name an asset or a title. In its own history (`pageSubject`), a title needs no id. */
function assetLink(id) {
  const link = html`<${AssetLink} id=${id} />`;
  if (!isTitle(id)) return link;
  return ({ pageSubject }) => (id === pageSubject ? "the title" : html`the title ${link}`);
}

function amount({ amount: minorUnits, asset }) {
  return (transaction) => {
    if (!isTitle(asset)) {
      return html`<${Amount} amount=${minorUnits} asset=${asset} decimals=${transaction.decimals} />`;
    }
    const title = assetLink(asset)(transaction);
    if (transaction.title_shares[asset] === minorUnits) return title;
    return html`<span class="amount">${formatCount(minorUnits, "share")}</span> of ${title}`;
  };
}

/** The parts that say when an effect ends. There are none if it never does, or has no duration. */
function until(ms, words = "until") {
  return ms && !isNever(ms) ? [`${words} ${formatDateTime(ms)}`] : [];
}

/** Join the phrases that `describe` returns for the transfers of a settlement: "a, b and c". */
function listTransfers(transfers, describe) {
  const phrases = transfers.map(describe);
  return phrases.flatMap((phrase, index) => {
    if (index === 0) return phrase;
    return [index === phrases.length - 1 ? "and" : ",", ...phrase];
  });
}

/** Describe an operation or event that has no wording here by its name and its non-null fields. */
function nameAndFields({ type, ...fields }, { parties }) {
  function describeValue(name, value) {
    if (name === "amount" && fields.asset) return amount(fields);
    if (typeof value === "object") return quote(JSON.stringify(value));
    return Object.hasOwn(parties, value) ? account(value) : quote(String(value));
  }
  const phrases = Object.entries(fields)
    .filter(([, value]) => value !== null)
    .flatMap(([name, value], index) => [index === 0 ? "with" : ",", name, describeValue(name, value)]);
  return [type, ...phrases];
}

// --- Transactions that succeeded -----------------------------------------------------------------

/** For each event type, a function of the event and its transaction that returns the sentence. */
const EVENT_SENTENCES = {
  transferred: (event) => [
    account(event.source),
    isTitle(event.asset) ? "transferred" : "paid",
    amount(event),
    "to",
    account(event.to),
  ],
  minted: (event) =>
    event.to === event.issuer
      ? [account(event.issuer), "issued", amount(event)]
      : [account(event.issuer), "issued", amount(event), "to", account(event.to)],
  burned: (event) =>
    isTitle(event.asset)
      ? [account(event.issuer), "removed", assetLink(event.asset), "from the register"]
      : [account(event.issuer), "burned", amount(event)],
  account_registered: (event, { operations }) => [
    organisations(event.organisation),
    operations.some(({ type, account: id }) => type === "adopt_account" && id === event.account)
      ? "became the sponsor of"
      : "opened an account for",
    account(event.account),
  ],
  keys_changed: (event) => [account(event.account), "got new keys"],
  status_changed: (event) => [
    organisations(event.organisation),
    event.status === "active" ? "reactivated" : "suspended",
    account(event.account),
  ],
  organisation_registered: (event) => [
    organisations(event.regulator_organisation),
    "admitted",
    organisations(event.organisation),
  ],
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
    account(actorOf(proposalOf(event, transaction), transaction)),
    "proposed",
    settlementLink(event.settlement),
    "of",
    ...listTransfers(eventsLike(event, transaction), (leg) => describeTransfer(leg, leg.receiver)),
  ],
  witnessed: (event) => [
    account(event.witness),
    event.has_agreed ? "agreed to" : "was named as a witness of",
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
  delivered: describeEnd,
  settlement_ended: describeEnd,
  hold_ordered: describeHold,
  freeze_ordered: describeFreeze,
  account_recovered: (event) => [
    organisations(...event.agencies),
    "ordered new keys for",
    account(event.account),
  ],
  title_registered: (event) => [account(event.registrar), "registered", assetLink(event.asset)],
  title_encumbered: describeEncumbrance,
  title_discharged: describeDischarge,
  anchored: (event) => [account(event.account), "recorded the document", quote(event.reference)],
  document_attested: (event) => [
    attester(event.organisation),
    "attested a document",
    ...until(event.until_ms, "that was to be valid until"), // It may have been revoked since.
  ],
  document_revoked: (event) => [
    attester(event.organisation),
    "revoked its attestation of a document",
  ],
  organisation_changed: (event) => [
    "The validators",
    "updated",
    organisations(event.organisation),
  ],
  network_changed: () => ["The validators", "scheduled a change to the network"],
};

/** Return the account for which an operation acts. */
export const actorOf = (operation, transaction) => operation?.source ?? transaction.sender;

/** Return whether the receipt shows that the ledger accepted the signatures of an account. */
export const isProven = (address, transaction) => transaction.proven_accounts.includes(address);

const withType = (items, ...types) => items.filter(({ type }) => types.includes(type));

/** Return the operation that proposed the settlement of a `leg_proposed` event. */
function proposalOf(event, { events, operations }) {
  const ids = [...new Set(withType(events, "leg_proposed").map((leg) => leg.settlement))];
  return withType(operations, "propose_settlement")[ids.indexOf(event.settlement)];
}

/** A hold locks less than its order names if the owner has less. */
function describeHold(event, transaction) {
  const index = withType(transaction.events, "hold_ordered").indexOf(event);
  const order = withType(transaction.operations, "order_hold")[index];
  const [lock] = eventsLike({ ...event, type: "locked" }, transaction);
  const agencies = organisations(...event.agencies);
  const hold = settlementLink(event.settlement, "a hold");
  const ordered = order ? amount(order) : "assets";
  const sentence = [agencies, "ordered", hold, "on", ordered, "of", account(event.owner)];
  if (lock?.amount === order?.amount) return sentence;
  return [...sentence, ",", "which locked", amount(lock)];
}

function describeFreeze(event, transaction) {
  const agencies = organisations(...event.agencies);
  if (event.until_ms === 0) return [agencies, "lifted the freeze of", account(event.account)];
  const sentence = [agencies, "froze the account of", account(event.account), ...until(event.until_ms)];
  return replacesLiftedFreeze(event, transaction) ? [...sentence, ",", "in place of an earlier freeze"] : sentence;
}

function replacesLiftedFreeze(event, transaction) {
  const isItsLift = (lift) => isLiftForReplacement(lift, transaction) && nextOrderOf(lift, transaction) === event;
  return transaction.events.some(isItsLift);
}

/** Return the operation of a `title_encumbered` event, which has the terms that the event lacks. */
export function encumbranceOperation(event, { events, operations }) {
  const index = withType(events, "title_encumbered").indexOf(event);
  return withType(operations, "charge_title", "enter_caveat")[index];
}

function describeEncumbrance(event, transaction) {
  const operation = encumbranceOperation(event, transaction);
  const onTitle = ["on", assetLink(event.asset)];
  const holder = encumbranceHolder(event); // The holder does not have to sign.
  if (!event.is_charge) {
    const registrar = account(actorOf(operation, transaction));
    const extent = operation.owner
      ? ["on the shares of", account(operation.owner), "in", assetLink(event.asset)]
      : onTitle;
    return [registrar, "entered a caveat", ...extent, "in favour of", holder, ...until(operation.until_ms)];
  }
  // A list of several owners can include accounts that own nothing and did not sign.
  const owners = [...new Set(operation.owners)];
  const grantor = owners.length === 1 ? account(owners[0]) : "The owners";
  return [grantor, "granted a charge", ...onTitle, "to", holder];
}

/** Return whether a delivery removed this charge. Such events directly precede the delivery's. */
function isDischargedByDelivery(event, { events }) {
  const next = events.slice(events.indexOf(event)).find(({ type }) => type !== "title_discharged");
  return next?.outcome === "delivered";
}

/** The event does not say whether it was a charge or a caveat. */
function describeDischarge(event, transaction) {
  const onTitle = ["on", assetLink(event.asset)];
  const ofHolder = ["of", encumbranceHolder(event), ...onTitle];
  if (event.agencies.length > 0) {
    const agencies = organisations(...event.agencies);
    return [agencies, "ordered the removal", "of the charge or caveat", ...ofHolder];
  }
  if (isDischargedByDelivery(event, transaction))
    return ["A settlement", "discharged the charge", ...ofHolder];

  const index = withType(transaction.events, "title_discharged")
    .filter((discharge) => !isDischargedByDelivery(discharge, transaction))
    .indexOf(event);
  const actor = actorOf(withType(transaction.operations, "discharge_title")[index], transaction);
  // Apart from two agencies and the holder, only the registrar can act, and only on a caveat.
  if (actor !== event.holder) return [account(actor), "removed the caveat", ...ofHolder];
  return [account(actor), "discharged", "its charge or caveat", ...onTitle];
}

/**
 * Return the events of a transaction that have the same type and settlement as `event`. Those that
 * concern the page's subject come first, so that a long sentence begins with it.
 */
function eventsLike(event, transaction) {
  const rank = (other) => (concerns(other, transaction.pageSubject) ? 0 : 1);
  return transaction.events
    .filter(({ type, settlement }) => type === event.type && settlement === event.settlement)
    .sort((a, b) => rank(a) - rank(b));
}

function describeLicence(event, transaction) {
  const { organisation, licence_class: licenceClass } = event;
  const grant = transaction.operations.find(
    (operation) => operation.holder === organisation && operation.licence_class === licenceClass,
  );
  const licence = `${grant?.sandbox ? "sandbox " : ""}licence (${formatClass(licenceClass)})`;
  const regulator = organisations(event.regulator_organisation);
  const holder = organisations(organisation);
  const isRevoked = event.until_ms < transaction.time_ms;
  if (isRevoked) return [regulator, "revoked", `the ${licence} of`, holder];
  return [regulator, "granted", `a ${licence} to`, holder, ...until(event.until_ms)];
}

function describeTransfer(leg, receiver) {
  return [amount(leg), "from", account(leg.giver), "to", account(receiver)];
}

/** Describe the end of the settlement or court order to which the event belongs. */
function describeEnd(event, transaction) {
  const id = event.settlement;
  const legs = eventsLike({ type: "delivered", settlement: id }, transaction);
  const [{ outcome, agencies }] = eventsLike({ type: "settlement_ended", settlement: id }, transaction);
  const order = transaction.ended_orders[id];
  if (outcome === "delivered")
    return order ? describeSeizure(legs[0], order, agencies) : describeDelivery(legs, transaction);

  const returns = listTransfers(legs, (leg) => [amount(leg), "to", account(leg.giver)]);
  const refund = legs.length > 0 ? [",", "which returned", ...returns] : [];
  let link = order ? settlementLink(id, "a court-ordered hold") : settlementLink(id);
  // The events of a cancellation are the same for both, and a proof has nothing else.
  if (transaction.isFromProof) link = settlementOrOrderLink(event);
  if (agencies.length > 0) {
    let act = order ? ["lifted", link] : ["cancelled", link, "of a frozen account"];
    if (transaction.isFromProof) act = ["lifted", settlementLink(id, "a hold"), "or cancelled a frozen account's settlement"];
    return [organisations(...agencies), ...act, ...refund];
  }
  // Without an agency's power, a hold can be ended only after its expiry.
  const act = order ? ["ended", link, "after its expiry"] : ["cancelled", link];
  const operation = transaction.operations.findLast(({ settlement }) => settlement === id);
  return [account(actorOf(operation, transaction)), ...act, ...refund];
}

function describeSeizure(leg, order, confirmingAgencies) {
  const known = organisations(...new Set([...(order.agencies ?? []), ...confirmingAgencies]));
  // Neither a proof nor a node that has pruned the order's block says who ordered it.
  const withUnknown = (transaction) => ["The ordering agency and ", known(transaction)];
  return [
    order.agencies ? known : withUnknown,
    "seized",
    amount(leg),
    "from",
    account(leg.giver),
    "under",
    settlementLink(leg.settlement, "a court order"),
    ",",
    "and paid it to",
    account(leg.to),
  ];
}

/** Describe the charges and caveats that a transaction removed from the titles that it delivered. */
function describeDischargesOf(legs, transaction) {
  const isDischargeOfLeg = ({ type, asset }) =>
    type === "title_discharged" && legs.some((leg) => leg.asset === asset);
  return transaction.events.filter(isDischargeOfLeg).flatMap((event) => {
    if (isDischargedByDelivery(event, transaction))
      return [",", "which discharged the charge of", encumbranceHolder(event)];
    return [",", "and", ...describeDischarge(event, transaction)];
  });
}

function describeDelivery(legs, transaction) {
  const [first] = legs;
  const discharges = describeDischargesOf(legs, transaction);
  const transfers = listTransfers(legs, (leg) => describeTransfer(leg, leg.to));
  const delivery = [settlementLink(first.settlement, "A settlement"), "delivered", ...transfers];
  return [...(describePurchase(legs, transaction.decimals) ?? delivery), ...discharges];
}

/**
 * Describe delivered legs as a purchase, or return null unless one buyer pays one seller.
 *
 * A transaction does not say which asset is money, so the price is taken to be in the asset with
 * the most decimal places. The sentence is true whichever side of an exchange is called the price.
 */
function describePurchase(legs, decimals) {
  const divisible = legs.filter((leg) => !isTitle(leg.asset));
  if (!divisible.every((leg) => leg.asset in decimals)) return null;
  const byDecimals = divisible.sort((a, b) => decimals[a.asset] - decimals[b.asset]);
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

const settlementOrOrderLink = (operation) =>
  settlementLink(operation.settlement, "a settlement or an order");

/** For each operation type, a function that returns the words after "alice could not". */
const OPERATION_PHRASES = {
  transfer: (operation) => [
    isTitle(operation.asset) ? "transfer" : "pay",
    amount(operation),
    "to",
    account(operation.to),
  ],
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
  affirm_settlement: (operation) => ["agree to", settlementOrOrderLink(operation)],
  cancel_settlement: (operation) => ["cancel", settlementOrOrderLink(operation)],
  register_organisation: (operation) => ["admit an organisation named", quote(operation.name)],
  grant_licence: (operation) => ["grant a licence to", operation.holder],
  revoke_licence: (operation) => ["revoke a licence of", operation.holder],
  register_title: (operation) => ["register a title in", operation.register],
  charge_title: (operation) => ["register a charge on", assetLink(operation.title)],
  enter_caveat: (operation) => ["enter a caveat on", assetLink(operation.title)],
  discharge_title: (operation) => ["remove a charge or caveat from", assetLink(operation.title)],
  order_hold: (operation) => ["order a hold on", amount(operation), "of", account(operation.owner)],
  freeze_account: (operation) => [
    operation.until_ms === 0 ? "lift the freeze of" : "freeze the account of",
    account(operation.account),
  ],
  recover_account: (operation) => ["order new keys for", account(operation.account)],
  anchor_record: (operation) => ["record the document", quote(operation.reference)],
  attest_document: () => ["attest a document"],
  revoke_document: () => ["revoke the attestation of a document"],
};

function describeOperation(operation, transaction) {
  const describe = OPERATION_PHRASES[operation.type];
  if (describe) return describe(operation);
  const { source, ...ownFields } = operation; // The sentence names the source at its end.
  return ["perform", ...nameAndFields(ownFields, transaction)];
}

/** The words before such a phrase, by transaction status. Any other status gets "could not". */
const AUXILIARY_VERBS = { pending: "is waiting to", finalized: "did" };

/**
 * Describe a transaction by the operation that failed, or else by its first operation. One without
 * operations gives up its idempotency key.
 */
function describeRequest(transaction) {
  const { status, operations, sender } = transaction;
  const operation = operations[transaction.operation_index ?? 0];
  // A leader can include a transaction in any account's name, and a sender can name any source.
  const subject = isProven(sender, transaction)
    ? account(sender)
    : (context) => ["A request in the name of ", account(sender)(context)];
  const key = html`the idempotency key ${quote(transaction.idempotency_key)}`;
  if (!operation && status === "finalized") return [subject, "gave up", key];

  const phrase = operation ? describeOperation(operation, transaction) : ["give up", key];
  const source = actorOf(operation, transaction);
  if (source !== sender)
    phrase.push(isProven(source, transaction) ? "on behalf of" : "in the name of", account(source));
  if (status === "duplicate") {
    const earlier = "an earlier request"; // A proof does not name it.
    const original = transaction.original_id ? html`<a href="tx/${transaction.original_id}">${earlier}</a>` : earlier;
    return [subject, "is a duplicate", "of", original, "to", ...phrase];
  }
  const [verb, ...rest] = phrase;
  return [subject, `${AUXILIARY_VERBS[status] ?? "could not"} ${verb}`, ...rest];
}

// --- Whole transactions --------------------------------------------------------------------------

/** Return the event that best summarizes a transaction, or undefined if it has no events. */
function mainEvent({ events, ended_orders: endedOrders }) {
  const deliveries = events.filter(({ type }) => type === "delivered");
  const delivery = deliveries.find(({ settlement }) => settlement in endedOrders) ?? deliveries[0];
  // What a transaction does with a new asset says more than the asset's creation.
  const event = delivery ?? events.find(({ type }) => type !== "asset_created") ?? events[0];
  if (event?.type !== "freeze_ordered") return event;
  // Only the last order for an account says whether it ends up frozen.
  return withType(events, "freeze_ordered").findLast((order) => order.account === event.account);
}

/** Count the operations that the sentence about `event` omits. One settlement counts as one. */
function countOtherOperations(event, transaction) {
  const { operations } = transaction;
  if (replacesLiftedFreeze(event, transaction)) return operations.length - 2;
  const isAboutOneSettlement =
    event?.type === "delivered" &&
    transaction.events.every(({ settlement }) => !settlement || settlement === event.settlement);
  if (!isAboutOneSettlement) return operations.length - 1;
  const isDelivered = transaction.events.some(({ outcome }) => outcome === "delivered");
  const isTrade = isDelivered && !(event.settlement in transaction.ended_orders);
  const titles = isTrade ? eventsLike(event, transaction).map((leg) => leg.asset) : [];
  const isDescribed = ({ type, title }) =>
    SETTLEMENT_OPERATIONS.includes(type) || (type === "discharge_title" && titles.includes(title));
  return operations.filter((operation) => !isDescribed(operation)).length;
}

/** Render the parts of a sentence. If `href` is given, the verb links to it. */
function renderSentence(parts, transaction, href) {
  return parts.map((part, index) => {
    const content = typeof part === "function" ? part(transaction) : part;
    if (index === 1 && href) return html` <a class="row-link" href=${href}>${content}</a>`;
    return [index === 0 || part === "," ? "" : " ", content];
  });
}

/** Mention the operations that the sentence omits, or return null if there are none. */
function describeOtherOperations(event, transaction) {
  const { operations, operation_index: failedIndex } = transaction;
  if (operations.length > 1 && Number.isInteger(failedIndex))
    return `operation ${failedIndex + 1} of ${operations.length}; none took effect`;
  const count = countOtherOperations(event, transaction);
  return count > 0 ? `and ${formatCount(count, "more operation")}` : null;
}

/**
 * The summary of a transaction. It counts the operations that it omits, so that an amount is not
 * taken for the total. In a list row (`isRow`), the verb links to the transaction.
 *
 * In a history, `pageSubject` is the address of its account, or the id of its asset, title,
 * settlement or order. The summary then says what happened to that subject. An account's history
 * also has transactions that it only sent, such as failed ones, which are summarized as a whole.
 *
 * With one of the transaction's `leadingEvents` as `event`, the sentence describes only that event.
 */
export function Sentence({ transaction, isRow = false, pageSubject = null, event = null }) {
  const href = isRow ? `tx/${transaction.id}` : null;
  const placeholder = renderSentence(["This transaction", "could not be summarized"], transaction, href);
  // The key discards an earlier error when the transaction or its outcome changes.
  return html`<${ErrorBoundary} key="${transaction.id} ${transaction.status}" placeholder=${placeholder}>
    <${Summary} transaction=${transaction} href=${href} pageSubject=${pageSubject} onlyEvent=${event} />
  <//>`;
}

/** Show `placeholder` if the children throw an error, which would otherwise blank the whole page. */
function ErrorBoundary({ placeholder, children }) {
  const [error] = useErrorBoundary((cause) => console.error(cause));
  return error ? placeholder : children;
}

function Summary({ transaction, href, pageSubject, onlyEvent }) {
  const context = { ...transaction, pageSubject };
  if (onlyEvent) return renderSentence(describeEvent(onlyEvent, context), context, href);
  const ownEvents = transaction.events.filter(
    (event) => concerns(event, pageSubject) || isEncumbranceBy(event, pageSubject, transaction),
  );
  const { sentences, note } =
    ownEvents.length > 0 ? summarizeEvents(ownEvents, context) : summarizeWhole(context);
  return [
    sentences.map((parts, index) => [
      index > 0 && html`;<br />`,
      renderSentence(parts, context, index === 0 ? href : null),
    ]),
    note && html` <span class="muted">(${note})</span>`,
  ];
}

function describeEvent(event, transaction) {
  const describe = EVENT_SENTENCES[event.type];
  if (describe) return describe(event, transaction);
  return ["The ledger", "recorded", ...nameAndFields(event, transaction)];
}

function summarizeWhole(transaction) {
  const event = mainEvent(transaction);
  const sentence = event ? describeEvent(event, transaction) : describeRequest(transaction);
  return { sentences: [sentence], note: describeOtherOperations(event, transaction) };
}

// --- Histories -----------------------------------------------------------------------------------

/** Return whether an event names the account, asset or settlement with this address or id. */
function concerns(event, id) {
  // A `reference` is free text, which could imitate any id.
  const namesSubject = ([field, value]) => field !== "reference" && value === id;
  return Boolean(id) && Object.entries(event).some(namesSubject);
}

/** The event of a charge or caveat names only its holder, and not the accounts that signed. */
function isEncumbranceBy(event, address, { operations, proven_accounts: actors }) {
  const isOwner = withType(operations, "charge_title").some(({ owners }) => owners.includes(address));
  const isEncumbrance = ["title_encumbered", "title_discharged"].includes(event.type);
  return isEncumbrance && (isOwner || actors.includes(address));
}

/** Describe some of a transaction's events, and note whether the transaction did more. */
function summarizeEvents(events, transaction) {
  const changes = leadingEvents(transaction, events);
  const shown = isTitle(transaction.pageSubject) ? changes : changes.slice(0, HISTORY_SENTENCES_MAX);
  const sentences = shown.map((event) => describeEvent(event, transaction));
  if (shown.length < changes.length)
    return { sentences, note: `and ${formatCount(changes.length - shown.length, "more change")}` };

  const operationCount = transaction.operations.length;
  const isPart = operationCount > 1 && changes.length < leadingEvents(transaction).length;
  return { sentences, note: isPart && `part of a transaction with ${operationCount} operations` };
}

/** Return the events whose sentences together cover `events`, which are by default all of them. */
export function leadingEvents(transaction, events = transaction.events) {
  return [...new Set(events.map((event) => leadingEvent(event, transaction)))];
}

/** Return the event whose sentence covers `event`. One step of a settlement has many events. */
function leadingEvent(event, transaction) {
  if (isLiftForReplacement(event, transaction)) return nextOrderOf(event, transaction);
  if (event.type === "title_discharged") return saleOf(event.asset, transaction) ?? event;
  if (!event.settlement || !(event.type in EVENT_SENTENCES)) return event;

  const ofType = (type) => eventsLike({ type, settlement: event.settlement }, transaction);
  const [start] = [...ofType("hold_ordered"), ...ofType("leg_proposed")];
  const [end] = ofType("settlement_ended");
  if (event.type === "hold_ordered") return event;
  // A lock or an agreement is implied by the end or the start of the settlement.
  if (end || start) return end ?? start;
  if (event.type === "locked") return ofType("locked").find(({ giver }) => giver === event.giver);
  return event;
}

/** Return the end of the exchange that delivered a title. Its sentence includes the discharges. */
function saleOf(title, transaction) {
  const isSale = ({ type, outcome, settlement }) =>
    type === "settlement_ended" &&
    outcome === "delivered" &&
    !(settlement in transaction.ended_orders) &&
    eventsLike({ type: "delivered", settlement }, transaction).some(({ asset }) => asset === title);
  return transaction.events.find(isSale);
}
