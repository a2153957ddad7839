// The page of one transaction: its status, its progress, its effects and its proof.
import { html, useRef } from "../vendor/preact-htm.js";
import { ActOutcomes, actsThatCanEnd } from "../act-outcomes.js";
import { request, useResource } from "../api.js";
import {
  Account,
  AssetLink,
  Basis,
  BlockLink,
  Facts,
  Id,
  Name,
  Organisations,
  Quote,
  Section,
  SponsoredAccount,
  StatusLabel,
  Table,
  Time,
  WHOLE_ID_LENGTH_MAX,
} from "../components.js";
import { FailedParty } from "../failed-party.js";
import { Operations } from "../fields.js";
import {
  asSentence,
  endingLabel,
  formatChange,
  formatCommandTime,
  formatDate,
  formatDuration,
  formatNumber,
  formatPreciseTime,
} from "../format.js";
import { isLiftForReplacement } from "../freezes.js";
import { live, useLive, useRefreshKey } from "../live.js";
import { MissingObject } from "../missing-object.js";
import { OrderOutcomes, hasOrders } from "../order-outcomes.js";
import { Sentence, actorOf, isProven } from "../sentences.js";
import { TransactionProof } from "../transaction-proof.js";
import { UnknownTransaction } from "../unknown-transaction.js";
import { SignerSeats } from "../validators.js";

/** The label and the CSS class (`tone`) for each transaction status. */
const STATUSES = {
  finalized: { tone: "good", label: "Final" },
  pending: { tone: "", label: "Pending" },
  duplicate: { tone: "", label: "Duplicate" },
  failed: { tone: "bad", label: "Failed" },
  expired: { tone: "bad", label: "Expired" },
  rejected: { tone: "bad", label: "Rejected" },
};

const UNPROVEN_SENDER =
  "The ledger has not recorded that this account signed, so this does not prove who sent it.";

const MAY_BE_BEHIND = "This node is not ready, so it may not know of a later change.";

const canEnd = (transaction) => hasOrders(transaction) || actsThatCanEnd(transaction).length > 0;

export default function TransactionPage({ id }) {
  const { network, status: nodeStatus } = useLive();
  const { data: transaction, error } = useTransaction(id);
  const isInBlock = Number.isInteger(transaction?.height);
  const block = useResource(isInBlock ? `/v1/blocks/${transaction.height}` : null).data;
  const problem = useResource(transaction?.code ? `/v1/problems/${transaction.code}` : null).data;
  if (!transaction || !network || !nodeStatus) return html`<${MissingObject} noun="transaction" id=${id} error=${error} />`;
  if (transaction.status === "unknown") {
    const { statusBefore } = transaction;
    return statusBefore && html`<${UnknownTransaction} id=${id} transaction=${transaction} status=${statusBefore} />`;
  }

  const { tone, label } = STATUSES[transaction.status];
  // The node keeps only the outcome of a rejected or expired transaction, not its contents.
  const heading = transaction.sender
    ? html`<${Sentence} transaction=${transaction} />`
    : "This transaction was not executed";
  const isSenderUnproven = transaction.sender && !isProven(transaction.sender, transaction);
  // A duplicate is in a final block, but nothing on its page may suggest a new, final payment.
  const isDuplicate = transaction.status === "duplicate";
  const hasError = ["failed", "rejected"].includes(transaction.status);
  const hasTimeline = (isInBlock && !isDuplicate) || transaction.status === "pending";
  const timeline = html`<${Timeline}
    transaction=${transaction}
    block=${block}
    nodeName=${nodeStatus.name}
  />`;
  const contents = html`
    <${Authority} transaction=${transaction} />
    <${BalanceChanges} transaction=${transaction} />
    <${Operations} transaction=${transaction} />`;

  return html`
    <h1>${heading}</h1>
    <${StatusLabel} tone=${tone}>${label}<//>
    ${transaction.status === "finalized" && html`<${Outcomes} transaction=${transaction} isNodeReady=${nodeStatus.ready} />`}
    ${transaction.status === "failed" && html`<${FailedParty} transaction=${transaction} />`}
    <p class="lead">${explainStatus(transaction, problem, network)}</p>
    ${hasError && transaction.detail && html`<p class="lead">The node's explanation: ${transaction.detail}</p>`}
    ${isSenderUnproven && html`<p class="lead">${UNPROVEN_SENDER}</p>`}
    ${transaction.memo && html`<${Memo} text=${transaction.memo} isProven=${!isSenderUnproven} />`}
    ${hasTimeline && timeline}
    <div class="columns">
      <div>
        ${transaction.sender && contents}
      </div>
      <aside>
        ${isInBlock && html`<${TransactionProof} id=${id} transaction=${transaction} />`}
        <${Details} transaction=${transaction} block=${block} />
      </aside>
    </div>`;
}

/**
 * Load a transaction, and reload it after each new block. While it is unknown or pending, its status
 * can change without a block, so it is reloaded after each poll instead. `statusBefore` is the node's
 * status from before the request, or null if the first poll had not ended.
 */
function useTransaction(id) {
  const { updatedMs } = useLive();
  const blockKey = useRefreshKey();
  const isUndecided = useRef(false);
  const path = `/v1/transactions/${encodeURIComponent(id)}`;
  async function load() {
    const statusBefore = live.status;
    return { ...(await request(path)), statusBefore };
  }
  const result = useResource(path, isUndecided.current ? updatedMs : blockKey, load);
  isUndecided.current = ["unknown", "pending"].includes(result.data?.status);
  return result;
}

/** What has become of the acts of a successful transaction. */
function Outcomes({ transaction, isNodeReady }) {
  if (!canEnd(transaction)) return null;
  return html`
    <${OrderOutcomes} transaction=${transaction} />
    <${ActOutcomes} transaction=${transaction} />
    ${!isNodeReady && html`<p class="lead bad">${MAY_BE_BEHIND}</p>`}`;
}

function Memo({ text, isProven: isFromSender }) {
  const label = isFromSender ? "The sender's memo" : "Memo, not proven to be from this account";
  return html`<p class="lead">${label}: <${Quote} text=${text} /></p>`;
}

/** Explain what the status means for the sender, and what to do next. */
function explainStatus(transaction, problem, network) {
  const title = asSentence(problem?.title);
  // An error's title is in the present tense, but a suspension or a freeze may have ended since.
  const pastCause = title && `The error at that time: ${title}`;
  const original = html`<a href="tx/${transaction.original_id}">the original transaction</a>`;
  if (transaction.code === "idempotency_conflict") {
    return html`This transaction moved no assets, because its idempotency key had been used for a
      different request or given up. Inspect ${original} before you use another key, because it may
      be the same payment.`;
  }
  switch (transaction.status) {
    case "finalized":
      if (transaction.operations.length === 0)
        return "No assets moved, and no request of this sender with this key can ever take effect.";
      if (hasOrders(transaction)) return "This record of the order cannot be changed.";
      if (canEnd(transaction)) return "This record of the transaction cannot be changed.";
      return "This transaction cannot be changed or reversed.";
    case "pending":
      return (
        `${asSentence(network.reason)} This transaction is waiting for a block. ` +
        `Its expiry is ${formatCommandTime(transaction.until_ms)} (UTC), but it can become final ` +
        "after that time, in a block that was proposed before it. " +
        "Do not pay again unless this page says “Expired”, or both payments could go through. " +
        "Note the expiry, because you need it if the node restarts and forgets the transaction."
      );
    case "duplicate":
      return html`This request was carried out earlier, by ${original}. Do not sign it again. This
        duplicate in <${BlockLink} height=${transaction.height} /> moved no assets, so it is not a
        new payment.`;
    case "failed":
      if (transaction.idempotency_key) {
        return (
          `${pastCause} This attempt moved no assets, but another one with its idempotency key may ` +
          "have succeeded or may still do so. Repeat the request only with the same key."
        );
      }
      return (
        `${pastCause} No assets moved. This transaction cannot be retried: ` +
        "fix the cause, then sign a new one."
      );
    case "expired":
      return (
        "This transaction expired before a block included it, so it can never be executed. " +
        "No assets moved, and it is safe to sign a new one. If it had an idempotency key, use " +
        "the same key, because another attempt may have succeeded."
      );
    default: // rejected
      return `${title} No assets moved. ${problem?.advice ?? ""}`;
  }
}

/**
 * The stages of a transaction, with the time that passed between them. Only the time of the proposal
 * is on the chain. The others are when this node saw a stage, and it forgets them after a while.
 */
function Timeline({ transaction, block, nodeName }) {
  const { times, height } = transaction;
  const isFinal = height !== null;
  const hasFailed = transaction.status === "failed";
  // A pending transaction has completed the first stage and is waiting for the second.
  const stages = [
    times.received_ms && {
      name: "Received",
      timeMs: times.received_ms,
      state: "done",
      detail: `by ${nodeName}`,
    },
    {
      name: "Proposed",
      timeMs: times.proposed_ms,
      state: isFinal ? "done" : "current",
      detail: block && `by ${block.proposer}`,
    },
    {
      name: "Finalized",
      timeMs: times.finalized_ms,
      state: isFinal ? "done" : "upcoming",
      detail: block && html`<${Certification} block=${block} />`,
    },
    {
      name: "Executed",
      timeMs: times.executed_ms,
      state: isFinal ? "done" : "upcoming",
      detail: html`in <${BlockLink} height=${height} />`,
      ...(hasFailed && { name: "Failed", state: "failed" }),
    },
  ].filter(Boolean);

  function renderStage({ name, timeMs, state, detail }, index) {
    const previousTimeMs = stages[index - 1]?.timeMs;
    const nextTimeMs = stages[index + 1]?.timeMs;
    const duration = timeMs && nextTimeMs && formatDuration(nextTimeMs - timeMs);
    const isSameDay = previousTimeMs && formatDate(previousTimeMs) === formatDate(timeMs);
    const date = isSameDay ? "" : `${formatDate(timeMs)}, `;
    return html`<li class=${state}>
      <h3>${name}</h3>
      ${duration && html`<span class="duration">${duration}</span>`}
      <p>${isFinal || state === "done" ? detail : "not yet"}</p>
      <p class="muted small">${timeMs && date + formatPreciseTime(timeMs)}</p>
    </li>`;
  }

  // A node that was catching up saw these stages long after the network did.
  const ownTimesNote = `The last two times are when ${nodeName} reached these stages.`;
  return html`<section class="section">
    <h2 class="visually-hidden">Progress</h2>
    <ol class="timeline">${stages.map(renderStage)}</ol>
    ${times.finalized_ms && html`<p class="muted small">${ownTimesNote}</p>`}
  </section>`;
}

/** The signers of a block. A block without a certificate became final when a descendant did. */
function Certification({ block }) {
  const { signers } = block;
  if (signers.length === 0) return "together with a later block";
  const { validators } = block.certificate;
  return html`
    <${SignerSeats} validators=${validators} signers=${signers} />${" "}
    ${signers.length} of ${validators.length} signed; a quorum suffices`;
}

/** Who sent and signed a transaction, and the settlements, orders and charges that it concerns. */
function Authority({ transaction }) {
  const { sender, operations, events } = transaction;
  const actors = operations.map((operation) => actorOf(operation, transaction));
  const settlementIds = [...operations, ...events].map((item) => item.settlement).filter(Boolean);
  // Without success, the legal basis is not that of any order.
  const hasSucceeded = transaction.status === "finalized";
  const bases = [...operations, ...Object.values(transaction.ended_orders)]
    .map((order) => order.basis)
    .filter((basis) => hasSucceeded && typeof basis === "string");
  const recordedRows = [...agencyRows(transaction), ...organisationRows(transaction)];
  const rows = [
    ...recordedRows,
    ...[...new Set([sender, ...actors])].map((address) => accountRow(address, transaction)),
    ...[...new Set(settlementIds)].map((id) => settlementRow(id, transaction)),
    ...[...new Set(bases)].map((basis) => ["Legal basis", html`<${Basis} text=${basis} />`]),
    ...events
      .filter(({ type }) => type === "title_discharged")
      .map((event) => ["Discharged", html`<${Encumbrance} discharge=${event} by=${transaction} />`]),
  ];
  return html`<${Section} title="Who acted">
    <${Facts} rows=${rows} />
    <p class="muted small">
      ${recordedRows.length > 0 && "The ledger recorded the ids of the organisations when they acted. "}
      Names and the sponsors of accounts are today's, and may have been different then.
    </p>
  <//>`;
}

function namedOrganisations(ids, transaction) {
  return html`<${Organisations} ids=${ids} names=${transaction.organisations} showsIds />`;
}

/** For each event type that has `agencies`, a function that returns their label. */
const AGENCY_LABELS = {
  hold_ordered: () => "Hold ordered by",
  freeze_ordered: (event, transaction) => {
    if (isLiftForReplacement(event, transaction)) return "Earlier freeze replaced by";
    return event.until_ms === 0 ? "Freeze lifted by" : "Freeze ordered by";
  },
  account_recovered: () => "New keys ordered by",
  title_discharged: () => "Removal ordered by",
  settlement_ended: (event, transaction) =>
    endingLabel(event.outcome, event.settlement in transaction.ended_orders),
};

/** Return a row for each act of enforcement, with the organisations that its event names. */
function agencyRows(transaction) {
  const acts = transaction.events.filter((event) => event.agencies?.length > 0);
  return acts.flatMap((event) => {
    const label = AGENCY_LABELS[event.type]?.(event, transaction) ?? "Agencies";
    const sponsor = event.sponsor_organisation;
    return [
      [label, namedOrganisations(event.agencies, transaction)],
      sponsor && ["Signed as sponsor", namedOrganisations([sponsor], transaction)],
    ];
  });
}

/** For each event of a regulator or sponsor, its label and the field that names who acted. */
const ACTING_ORGANISATIONS = {
  organisation_registered: { label: "Admitted by", field: "regulator_organisation" },
  licence_set: { label: "Licence set by", field: "regulator_organisation" },
  account_registered: { label: "Sponsored by", field: "organisation" },
  status_changed: { label: "Status set by", field: "organisation" },
};

/** Return a row for each kind of these acts, with the organisations that its events name. */
function organisationRows(transaction) {
  return Object.entries(ACTING_ORGANISATIONS).flatMap(([type, { label, field }]) => {
    const ids = transaction.events.filter((event) => event.type === type).map((event) => event[field]);
    return ids.length > 0 ? [[label, namedOrganisations([...new Set(ids)], transaction)]] : [];
  });
}

/** Return the row for the sender or a source. The sponsor's id tells equal names apart. */
function accountRow(address, transaction) {
  const { parties, sender } = transaction;
  const party = parties[address];
  const isAdmin = party?.name === party?.organisation_name;
  const sponsorName = !isAdmin && html`an account at <${Name} text=${party.organisation_name} />, `;
  const sponsor = html`${sponsorName}
    <span class="id">${party?.organisation}</span>`;
  const account = html`<${Account} address=${address} parties=${parties} />
    ${party && html` <span class="muted">(${sponsor})</span>`}`;
  if (isProven(address, transaction)) return [address === sender ? "Sent by" : "Acting for", account];
  if (address === sender) return ["Sent in the name of", account];
  return ["In the name of", html`${account}. This does not prove that the account signed.`];
}

function settlementRow(id, transaction) {
  const link = html`<a class="id" href="settlement/${id}">${id.slice(0, 8)}…${id.slice(-6)}</a>`;
  const ownEvents = transaction.events.filter(({ settlement }) => settlement === id);
  if (ownEvents.length === 0) return ["Settlement or order", link];
  if (ownEvents.some(({ type }) => type === "hold_ordered")) return ["Court order", link];
  const order = transaction.ended_orders[id];
  if (!order) return ["Settlement", link];
  const agencies = order.agencies && namedOrganisations(order.agencies, transaction);
  return ["Court order", html`${link}${agencies && html`, placed by ${agencies}`}`];
}

/** Link to the transaction that registered a discharged charge or caveat, if it is a recent one. */
function Encumbrance({ discharge, by: transaction }) {
  const { asset, document, holder } = discharge;
  const history = useResource(`/v1/history/asset/${encodeURIComponent(asset)}?limit=100`).data;
  const isRegistration = (event) =>
    event.type === "title_encumbered" && event.asset === asset && event.document === document;
  // The same document can be registered again after a discharge.
  const isEarlier = ({ height, index }) =>
    (height - transaction.height || index - transaction.index) <= 0;
  const origin = history?.items.filter(isEarlier).find(({ events }) => events.some(isRegistration));
  const kind = origin?.events.find(isRegistration).is_charge ? "charge" : "caveat";
  const encumbrance = origin
    ? html`<a href="tx/${origin.id}">the ${kind} of ${formatDate(origin.time_ms)}</a>`
    : html`the document <${Id} value=${document} label="document hash" />`;
  return html`${encumbrance}, held by <${SponsoredAccount} address=${holder} parties=${transaction.parties} />`;
}

function BalanceChanges({ transaction }) {
  const { changes, parties, decimals } = transaction;
  if (changes.length === 0) return null;
  const rows = changes.map(({ account, asset, amount }) => ({
    cells: [
      html`<${Account} address=${account} parties=${parties} />`,
      html`<${AssetLink} id=${asset} />`,
      html`<b>${formatChange(amount, decimals[asset])}</b>`,
    ],
  }));
  return html`<${Section} title="Balance changes" note="locked amounts are deducted when they are locked">
    <${Table} columns=${["Account", "Asset", "Change"]} rows=${rows} />
  <//>`;
}

/** Unlike an id, a key can have its meaning in the middle, so it can be unfolded. */
function IdempotencyKey({ value }) {
  const whole = html`<details class="screen-only"><summary>Whole key</summary><span class="id">${value}</span></details>`;
  return html`<${Id} value=${value} label="idempotency key" />${value.length > WHOLE_ID_LENGTH_MAX && whole}`;
}

function Details({ transaction, block }) {
  const { id, index, code, until_ms: untilMs, weight, wire } = transaction;
  const idempotencyKey = transaction.idempotency_key;
  // On a final transaction, "Valid until" would be read as the term of what it did.
  const expiryLabel = transaction.status === "pending" ? "Valid until" : "Deadline for inclusion";
  const isError = code && transaction.status !== "duplicate";
  const rows = [
    ["Id", html`<${Id} value=${id} label="transaction id" />`],
    idempotencyKey && ["Idempotency key", html`<${IdempotencyKey} value=${idempotencyKey} />`],
    transaction.time_ms && ["Block time", html`<${Time} ms=${transaction.time_ms} />`],
    block && [
      "Position",
      `${formatNumber(index + 1)} of ${formatNumber(block.transaction_count)} in its block`,
    ],
    isError && ["Error code", html`<a href="problems/${code}">${code}</a>`],
    untilMs && [expiryLabel, html`<${Time} ms=${untilMs} />`],
    weight && ["Weight", formatNumber(weight)],
    wire && ["Size", `${formatNumber(wire.length / 2)} bytes`], // `wire` is in hex.
  ];
  return html`<${Section} title="Details"><${Facts} rows=${rows} /><//>`;
}
