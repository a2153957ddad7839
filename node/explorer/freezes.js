// Works out how each freeze ended (protocol sections 4.7 and 4.9).
//
// The account's current expiry cannot tell, because a later freeze may have the same one. A freeze
// ends with the next event about its account's freeze, unless its time runs out first.
import { html } from "./vendor/preact-htm.js";
import { requestSince, useResource } from "./api.js";
import { nowMs } from "./clock.js";
import { Expiry } from "./components.js";
import { formatDateTime } from "./format.js";
import { useRefreshKey } from "./live.js";

const ORDERS_PATH = "/v1/history/event/freeze_ordered";
const APPOINTMENTS_PATH = "/v1/history/event/organisation_changed";

/** Return whether an event freezes an account, as opposed to lifting a freeze. */
export const isFreeze = ({ type, until_ms: untilMs }) => type === "freeze_ordered" && untilMs > 0;

/** Return the order that follows a `freeze_ordered` event for the same account and transaction. */
export function nextOrderOf(event, { events }) {
  const later = events.slice(events.indexOf(event) + 1);
  return later.find(({ type, account }) => type === "freeze_ordered" && account === event.account);
}

/** Return whether an event lifts a freeze only so that its transaction can order a shorter one. */
export function isLiftForReplacement(event, transaction) {
  if (event.type !== "freeze_ordered" || event.until_ms > 0) return false;
  return isFreeze(lastOrderOf(event, transaction));
}

/** Return the order of a transaction that decides whether the account of an event ends up frozen. */
function lastOrderOf(event, { events }) {
  return events.findLast(({ type, account }) => type === "freeze_ordered" && account === event.account);
}

/** Return the account whose freeze an event sets or lifts. An admin with powers is never frozen. */
function accountOf(event) {
  if (event.type === "freeze_ordered") return event.account;
  return event.type === "organisation_changed" && event.powers.length > 0 ? event.admin : null;
}

/** Map each account to its steps since a height, in order. A step is an `event` with its `transaction`. */
async function loadSteps(height) {
  const histories = await Promise.all([ORDERS_PATH, APPOINTMENTS_PATH].map((path) => requestSince(path, height)));
  const steps = new Map();
  if (histories.includes(null)) return steps;
  for (const transaction of histories.flat().sort((a, b) => a.height - b.height || a.index - b.index)) {
    for (const [eventIndex, event] of transaction.events.entries()) {
      const account = accountOf(event);
      if (account) steps.set(account, [...(steps.get(account) ?? []), { event, eventIndex, transaction }]);
    }
  }
  return steps;
}

/**
 * Return how a freeze ended, given the later steps of its account.
 * @returns {{outcome: string, timeMs: number, later: ?object}} `outcome` is "running", "expired",
 *   "lifted" or "replaced", and `timeMs` is the time of that end. `later` is the step that ended it, or
 *   the next order after it expired. A freeze that was ended early also has its own term, `untilMs`, and
 *   a replaced one has that of its replacement, `newUntilMs`. If the account was frozen again,
 *   `latest` is the end of its last freeze.
 */
function findEnd(freeze, laterSteps) {
  const [next] = laterSteps;
  const lastIndex = laterSteps.findLastIndex(({ event }) => isFreeze(event));
  const latest = lastIndex < 0 ? null : findEnd(laterSteps[lastIndex].event, laterSteps.slice(lastIndex + 1));
  if (next?.transaction.time_ms <= freeze.until_ms) {
    const end = { timeMs: next.transaction.time_ms, later: next, latest, untilMs: freeze.until_ms };
    const isLiftedFirst = isLiftForReplacement(next.event, next.transaction);
    const order = isLiftedFirst ? lastOrderOf(next.event, next.transaction) : next.event;
    if (!isFreeze(order)) return { ...end, outcome: "lifted" };
    return { ...end, outcome: "replaced", newUntilMs: order.until_ms };
  }
  const outcome = next || freeze.until_ms < nowMs() ? "expired" : "running";
  return { outcome, timeMs: freeze.until_ms, later: laterSteps.find(({ event }) => isFreeze(event)), latest };
}

/**
 * Follow the freezes that some final transactions ordered.
 * @returns {{isLoading: boolean, endOf: Function}} `endOf` takes an event and its transaction. It
 *   returns the result of `findEnd`, or null while that is not known.
 */
export function useFreezeEnds(transactions) {
  const heights = transactions.filter(({ events }) => events?.some(isFreeze)).map(({ height }) => height);
  const hasFreezes = heights.length > 0;
  const firstHeight = Math.min(...heights);
  // The histories can be long, so they are read again only when one of them has grown.
  const refreshKey = useRefreshKey();
  const latestOrder = useResource(hasFreezes ? `${ORDERS_PATH}?limit=1` : null, refreshKey);
  const latestAppointment = useResource(hasFreezes ? `${APPOINTMENTS_PATH}?limit=1` : null, refreshKey);
  const latest = [latestOrder, latestAppointment];
  const version = [firstHeight, ...latest.map(({ data }) => data?.items[0]?.id)].join(" ");
  const canLoad = latest.every(({ data }) => data);
  const steps = useResource(canLoad ? ORDERS_PATH : null, version, () => loadSteps(firstHeight));

  function endOf(event, { id, events }) {
    const ofAccount = steps.data?.get(event.account) ?? [];
    const position = ofAccount.findIndex((step) => step.transaction.id === id && events[step.eventIndex] === event);
    return position < 0 ? null : findEnd(event, ofAccount.slice(position + 1));
  }
  const hasFailed = [...latest, steps].some(({ error }) => error);
  return { isLoading: hasFreezes && !steps.data && !hasFailed, endOf };
}

/**
 * The words for a result of `endOf`, such as "lifted on 3 Jan 2027, 14:05:09 by a later order". If they name a
 * later order, they end with today's state of the account. They have no final full stop.
 */
export function FreezeEnd({ end }) {
  if (!end) return "not known yet";
  const { outcome, timeMs, later } = end;
  if (outcome === "running") return html`in force until <${Expiry} ms=${timeMs} />`;
  const words = `${outcome} on ${formatDateTime(timeMs)}`;
  if (!later) return words;
  const cause = later.event.type === "freeze_ordered" ? "a later order" : "a change of the network";
  const link = html`<a href="tx/${later.transaction.id}">${cause}</a>`;
  const today = describeToday(end.latest);
  if (outcome === "expired") return html`${words}; frozen again by ${link}. ${today}`;
  return html`${words} by ${link}, ${describeChangeOfTerm(end)}. ${today}`;
}

function describeToday(latest) {
  if (!latest) return "Today the account is not frozen";
  const time = formatDateTime(latest.timeMs);
  if (latest.outcome === "running") return `Today the account is frozen until ${time}`;
  return `Today the account is not frozen, because its last freeze ${latest.outcome === "lifted" ? "was lifted" : "expired"} on ${time}`;
}

function describeChangeOfTerm({ outcome, untilMs, newUntilMs }) {
  if (outcome === "lifted") return `before the end of its term on ${formatDateTime(untilMs)}`;
  if (newUntilMs === untilMs) return `which kept the end of its term, ${formatDateTime(untilMs)}`;
  const verb = newUntilMs > untilMs ? "extended" : "shortened";
  return `which ${verb} its term from ${formatDateTime(untilMs)} to ${formatDateTime(newUntilMs)}`;
}
