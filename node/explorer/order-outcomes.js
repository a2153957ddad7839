// Says on the page of a transaction what has become of the freezes and holds that it ordered.
import { html } from "./vendor/preact-htm.js";
import { request, requestEach, useResource } from "./api.js";
import { nowMs } from "./clock.js";
import { Account, STILL_LOCKED } from "./components.js";
import { FreezeEnd, isFreeze, useFreezeEnds } from "./freezes.js";
import { useRefreshKey } from "./live.js";
import { EndTime } from "./settlement-end.js";

/** Return what has become of a hold, in a word or two, or null while it has not ended. */
export function holdOutcome({ outcome, ended_by: endedBy }) {
  if (outcome === "delivered") return "paid out";
  if (outcome !== "cancelled") return null;
  return endedBy?.length > 0 ? "lifted" : "ended";
}

export const hasOrders = ({ events }) => events.some(({ type }) => ["freeze_ordered", "hold_ordered"].includes(type));

export function OrderOutcomes({ transaction }) {
  const { id, events, parties } = transaction;
  const { endOf } = useFreezeEnds([transaction]);
  const holds = events.filter(({ type }) => type === "hold_ordered");
  const loadHolds = () => requestEach(holds, ({ settlement }) => request(`/v1/settlements/${settlement}`));
  const { data: states = [] } = useResource(holds.length > 0 ? id : null, useRefreshKey(), loadHolds);
  const account = (address) => html`<${Account} address=${address} parties=${parties} />`;

  function renderFreeze(event) {
    const end = endOf(event, transaction);
    if (!end) return html`<p class="lead">Looking for later orders, which may have ended this freeze…</p>`;
    const verb = { running: "is", lifted: "was", replaced: "was" }[end.outcome];
    return html`<p class="lead">
      <b>This freeze of ${account(event.account)} ${verb} <${FreezeEnd} end=${end} />.</b>
    </p>`;
  }
  function renderHold({ settlement }, index) {
    const outcome = holdOutcome(settlement);
    const hasExpired = settlement.outcome === "expired" || settlement.until_ms < nowMs();
    let words = hasExpired ? `has an expiry that has ${STILL_LOCKED}` : "is in force";
    if (outcome) words = html`${outcome === "ended" ? outcome : `was ${outcome}`}<${EndTime} id=${settlement.id} />`;
    return html`<p class="lead">
      <b><a href="settlement/${settlement.id}">This hold</a> on assets of ${account(holds[index].owner)} ${words}.</b>
    </p>`;
  }
  return [events.filter(isFreeze).map(renderFreeze), states.map(renderHold)];
}
