// The page of a settlement: a set of transfers (legs) that happen together or not at all. The ledger
// stores a court order as a settlement too, so this page also shows orders.
import { html } from "../vendor/preact-htm.js";
import { requestAll, useResource } from "../api.js";
import { nowMs } from "../clock.js";
import {
  Account,
  Amount,
  Basis,
  Expiry,
  Facts,
  HistoryStart,
  Id,
  Organisations,
  Section,
  StatusLabel,
  Time,
} from "../components.js";
import { endingLabel } from "../format.js";
import { TransactionList, dateColumn } from "../lists.js";
import { useLive, useRefreshKey } from "../live.js";
import { MissingObject } from "../missing-object.js";
import { findEndMs } from "../settlement-end.js";

const TRANSFER_TITLES = {
  open: "Planned transfers",
  expired: "Planned transfers",
  delivered: "Completed transfers",
  cancelled: "Cancelled transfers",
};

export default function SettlementPage({ id }) {
  const refreshKey = useRefreshKey();
  const [latestBlock] = useLive().blocks;
  const encodedId = encodeURIComponent(id);
  const { data, error } = useResource(`/v1/settlements/${encodedId}`, refreshKey);
  const historyPath = `/v1/history/settlement/${encodedId}?limit=100`;
  const { data: newestFirst } = useResource(historyPath, refreshKey, requestAll);
  const history = newestFirst?.items.toReversed() ?? [];
  if (!data) return html`<${MissingObject} noun="settlement" id=${id} error=${error} />`;

  const { settlement, parties, organisations, decimals } = data;
  const isOpen = ["open", "expired"].includes(settlement.outcome);
  const isExpired = settlement.outcome === "expired" || (isOpen && settlement.until_ms < nowMs());
  // A block is dated before it is final, so the clock alone does not rule out a delivery.
  const isExpiryFinal = isExpired && latestBlock?.time_ms > settlement.until_ms;
  const expiry = isExpiryFinal ? EXPIRED : EXPIRY_NOT_FINAL;
  const describe = settlement.is_order ? describeOrder : describeExchange;
  const { tone, status, lead } = isExpired ? expiry : describe(settlement);
  const endMs = findEndMs(settlement.id, history);
  // Null for an exchange, and for an order that has ended and whose block this node lacks.
  const order = settlement.is_order ? (settlement.hold ?? settlement.terms) : null;
  const named = (ids) => html`<${Organisations} ids=${ids} names=${organisations} showsIds />`;
  const { ordered_by: orderedBy, ended_by: endedBy, hold } = settlement;
  const confirmer = hold && named(settlement.agencies.slice(1));
  const details = [
    ["Id", html`<${Id} value=${id} label="settlement id" />`],
    orderedBy?.length > 0 && ["Ordered by", named(orderedBy)],
    endedBy?.length > 0 && [endingLabel(settlement.outcome, settlement.is_order), named(endedBy)],
    !isExpired && hold?.is_joint && ["Payout needs", html`the confirmation of ${confirmer}`],
    hold && !hold.is_joint && ["Named to confirm", html`${confirmer}, which has not signed`],
    order && ["Legal basis", html`<${Basis} text=${order.basis} />`],
    !isExpired && hold && ["Lifting needs", hold.is_joint ? "both agencies" : "one agency"],
    isOpen && ["Deadline", html`<${Expiry} ms=${settlement.until_ms} past="passed" />`],
    endMs && ["Ended", html`<${Time} ms=${endMs} />`],
    settlement.lock && ["Hash lock", "delivery requires a secret"],
  ];
  const transfers = html`
    <${Section}
      title=${isExpiryFinal ? "Expired transfers" : TRANSFER_TITLES[settlement.outcome]}
      note=${isOpen ? "dashed line: locked, dotted line: not yet agreed" : undefined}
    >
      <${Legs}
        legs=${settlement.legs}
        outcome=${settlement.outcome}
        waiting=${settlement.waiting}
        parties=${parties}
        decimals=${decimals}
        titleShares=${history[0]?.title_shares}
      />
    <//>`;

  return html`
    <h1>${settlement.is_order ? "Court order" : "Settlement"}</h1>
    <${StatusLabel} tone=${tone}>${status}<//>
    <p class="lead">${lead}</p>
    ${order && html`<${Shortfall} order=${order} leg=${settlement.legs[0]} decimals=${decimals} />`}
    <div class="columns">
      <div>
        ${settlement.legs && transfers}
        <${Section} title="History">
          <${TransactionList} transactions=${history} lastColumn=${dateColumn} pageSubject=${settlement.id} />
          ${newestFirst && html`<${HistoryStart} page=${newestFirst.lastPage} />`}
        <//>
      </div>
      <aside>
        ${isOpen && !hold && html`<${Approvals} settlement=${settlement} parties=${parties} />`}
        <${Section} title="Details"><${Facts} rows=${details} /><//>
      </aside>
    </div>`;
}

/** Says so if a hold locked less than was ordered. `order` is an open `hold`, or ended `terms`. */
function Shortfall({ order, leg, decimals }) {
  const ordered = order.requested ?? order.amount;
  if (ordered === leg.amount) return null;
  const inAsset = (amount) => html`<${Amount} amount=${amount} asset=${leg.asset} decimals=${decimals} />`;
  return html`<p class="lead">
    The order was for ${inAsset(ordered)}. It locked ${inAsset(leg.amount)}, which was all that the
    account had available.
  </p>`;
}

const givers = (settlement) => settlement.legs.map((leg) => leg.giver);

/** Return every account that must agree to an exchange, whether or not it has agreed yet. */
const approvers = (settlement) => [...new Set([...givers(settlement), ...settlement.witnesses])];

const EXPIRED = {
  status: "Expired: anyone can now cancel it to return the assets",
  lead: "The deadline has passed. Locked assets return to their owners only after a cancellation.",
};
const EXPIRY_NOT_FINAL = {
  status: "Deadline passed: the outcome is not final yet",
  lead:
    "This node has no final block that is dated after the deadline. Until it has one, the transfers " +
    "can still be made, in a block that was proposed in time.",
};

/** Return the `status` text, its `tone`, and the paragraph below the heading (`lead`). */
function describeExchange(settlement) {
  if (settlement.outcome === "delivered")
    return { tone: "good", status: "Delivered", lead: "All transfers were made together." };
  if (settlement.outcome === "cancelled")
    return {
      tone: "bad",
      status: "Cancelled",
      lead: "All locked assets were returned to their owners.",
    };
  const progress = `${settlement.waiting.length} of ${approvers(settlement).length} still to agree`;
  const condition = settlement.lock
    ? "the settlement is claimed with the secret"
    : "every giver and witness agrees";
  return {
    status: settlement.lock ? "Waiting for the secret" : progress,
    lead:
      `The transfers are made only if ${condition} by the deadline. A cancellation, a freeze, an ` +
      "asset's issuer or a caveat can still prevent them. If the settlement is cancelled, the " +
      "locked assets return to their owners.",
  };
}

/** Return the same for a court order. */
function describeOrder(order) {
  if (order.outcome === "delivered")
    return {
      status: "Seized and paid out",
      lead: "The second agency approved the payout. It did not need the owner's consent.",
    };
  if (order.outcome === "cancelled")
    return {
      status: order.ended_by?.length > 0 ? "Hold lifted" : "Hold ended",
      lead: "The assets were returned to their owner.",
    };
  return {
    status: "Assets on hold",
    lead: "The assets are locked until a second agency approves the payout or the hold is lifted.",
  };
}

/**
 * One arrow per leg. Its style shows the settlement's `outcome`, and whether the giver has not agreed
 * yet (is listed in `waiting`).
 */
function Legs({ legs, outcome, waiting = [], parties, decimals, titleShares }) {
  const renderLeg = (leg) => html`
    <li class=${waiting.includes(leg.giver) ? "waiting" : outcome}>
      <${Account} address=${leg.giver} parties=${parties} />
      <span class="leg-amount">
        <${Amount} ...${leg} decimals=${decimals} titleShares=${titleShares} />
        <span class="arrow"></span>
      </span>
      <${Account} address=${leg.receiver} parties=${parties} />
    </li>`;
  return html`<ol class="legs">${legs.map(renderLeg)}</ol>`;
}

function Approvals({ settlement, parties }) {
  function renderApprover(address) {
    const hasAgreed = !settlement.waiting.includes(address);
    return html`<li class=${hasAgreed ? "agreed" : ""}>
      <${Account} address=${address} parties=${parties} />
      <span class="muted">${hasAgreed ? "agreed" : "not yet"}</span>
      <span class="role">${givers(settlement).includes(address) ? "gives assets" : "witness"}</span>
    </li>`;
  }
  return html`<${Section} title="Approvals">
    <ul class="approvals">${approvers(settlement).map(renderApprover)}</ul>
  <//>`;
}
