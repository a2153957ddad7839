// Says on the page of a transaction what has become of its acts that can end, such as a charge.
// Freezes and holds are in order-outcomes.js.
//
// A charge or a licence can end and be made again with the same terms, so its history is read. The
// other acts are compared with the state, and their sentences speak only of the present. Either
// way, the last words are about today, because a reader takes them for the present state.
import { html, useRef, useState } from "./vendor/preact-htm.js";
import { request, requestAll, requestEach, requestSince, useResource } from "./api.js";
import { nowMs } from "./clock.js";
import { Account, AssetLink, EncumbranceHolder, Expiry, Id, Organisations, STILL_LOCKED } from "./components.js";
import { formatClass, formatCount, formatDateTime, isNever } from "./format.js";
import { isLiftForReplacement } from "./freezes.js";
import { useRefreshKey } from "./live.js";
import { isEqual } from "./proven-transaction.js";
import { encumbranceOperation } from "./sentences.js";
import { EndTime } from "./settlement-end.js";

/** Each act can cost a request after every block, and a transaction can have a thousand. */
const ACTS_PER_LOAD = 10;
const UNKNOWN = "This node did not say what has become of an act in this transaction. Ask another node.";

// --- Parts of sentences --------------------------------------------------------------------------

const account = (address, { parties }) => html`<${Account} address=${address} parties=${parties} />`;
const organisation = (id, { organisations }) => html`<${Organisations} ids=${[id]} names=${organisations} showsIds />`;
const asset = (id) => html`<${AssetLink} id=${id} />`;
const hasPassed = (untilMs) => !isNever(untilMs) && untilMs < nowMs();
const differs = (event, record, fields) => fields.some((field) => !isEqual(event[field], record[field]));

/** The time of a step of `laterSteps`, with a link to its transaction. */
function when({ transaction: { id, time_ms: timeMs } }) {
  return html`on ${formatDateTime(timeMs)} by <a href="tx/${id}">a later transaction</a>`;
}

/** The words for an act that nobody has ended. `untilMs` is null if it has no expiry. */
function describeTerm(untilMs, state = "in force") {
  if (isNever(untilMs)) return `is ${state}`;
  if (hasPassed(untilMs)) return `expired on ${formatDateTime(untilMs)}`;
  return html`is ${state} until <${Expiry} ms=${untilMs} />`;
}

/** Return the steps of a history that follow an event. A step is an `event` with its `transaction`. */
function laterSteps(event, transaction, history) {
  const steps = history.toReversed().flatMap((item) => item.events.map((each) => ({ event: each, transaction: item })));
  const start = steps.findIndex((step) => step.transaction.id === transaction.id);
  return steps.slice(start + transaction.events.indexOf(event) + 1);
}

/** Return whether a step came before an act expired by itself. */
const isInTerm = (step, untilMs) => Boolean(step) && step.transaction.time_ms <= (untilMs ?? Infinity);

// --- Acts ----------------------------------------------------------------------------------------

function describeAttestation(event, transaction, { items }) {
  const attestation = items.find((item) => item.organisation === event.organisation);
  if (!attestation) return UNKNOWN;
  const { revoked_ms: revokedMs, until_ms: untilMs, is_licensed: isLicensed } = attestation;
  const isOnlyOne = transaction.events.filter(({ type }) => type === event.type).length === 1;
  const subject = isOnlyOne ? "This attestation" : html`The attestation of <${Id} value=${event.document} label="document hash" />`;
  // The heading names the original expiry, so the end must stand out.
  const warn = (words) => html`<span class="bad">${subject} ${words}.</span>`;
  if (revokedMs !== null) return warn(`was revoked on ${formatDateTime(revokedMs)}`);
  if (hasPassed(untilMs)) return warn(describeTerm(untilMs));
  return html`${subject} ${describeTerm(untilMs, "valid")}.${!isLicensed && " Its organisation's licence has ended."}`;
}

const isRemoval = (step, title) => step.event.type === "burned" && step.event.asset === title;

const encumbranceKind = (event) => (event.is_charge ? "charge" : "caveat");
const isSameEncumbrance = (a, b) => a.asset === b.asset && a.document === b.document;

/** The words for what has become of one registration of a charge or caveat. */
function describeEncumbranceEnd({ event, transaction }, history) {
  const { until_ms: untilMs = null } = encumbranceOperation(event, transaction);
  const isDischarge = ({ event: later }) => later.type === "title_discharged" && isSameEncumbrance(later, event);
  const end = laterSteps(event, transaction, history).find((step) => isDischarge(step) || isRemoval(step, event.asset));
  if (!isInTerm(end, untilMs)) return describeTerm(untilMs);
  return isDischarge(end) ? html`was discharged ${when(end)}` : html`ended when the title was removed ${when(end)}`;
}

function describeEncumbrance(event, transaction, history) {
  const holder = html`<${EncumbranceHolder} address=${event.holder} parties=${transaction.parties} />`;
  const end = describeEncumbranceEnd({ event, transaction }, history);
  const sentence = html`This ${encumbranceKind(event)} on ${asset(event.asset)} in favour of ${holder} ${end}.`;
  const latest = laterSteps(event, transaction, history).findLast(
    ({ event: later }) => later.type === event.type && isSameEncumbrance(later, event),
  );
  if (!latest) return sentence;
  const latestEnd = describeEncumbranceEnd(latest, history);
  return html`${sentence} Its document was registered again ${when(latest)}, and that ${encumbranceKind(latest.event)} ${latestEnd}.`;
}

function describeTitle(event, transaction, history) {
  const removal = laterSteps(event, transaction, history).find((step) => isRemoval(step, event.asset));
  return removal && html`The title ${asset(event.asset)} was removed from the register ${when(removal)}.`;
}

const isRevocation = (step) => step.event.until_ms < step.transaction.time_ms;

/** Say what some later steps did to a licence: its latest grant, and a revocation that followed it. */
function describeLicenceChanges(subject, steps) {
  const latest = steps.at(-1);
  if (!latest) return null;
  const grant = steps.findLast((step) => !isRevocation(step));
  if (!grant) return html`${subject} was then revoked ${when(latest)}. `;
  return html`${subject} was granted again ${when(grant)}${grant !== latest && html`, and revoked ${when(latest)}`}. `;
}

function describeLicenceToday(subject, latest) {
  const untilMs = latest.event.until_ms;
  if (isRevocation(latest)) return html`Today ${subject} is not in force.`;
  if (hasPassed(untilMs)) return html`Today ${subject} is not in force, because it ${describeTerm(untilMs)}.`;
  return html`Today ${subject} ${describeTerm(untilMs)}.`;
}

function describeLicence(event, transaction, history) {
  const own = { event, transaction };
  const steps = laterSteps(event, transaction, history).filter(
    ({ event: later }) =>
      later.type === event.type && later.organisation === event.organisation && later.licence_class === event.licence_class,
  );
  const licence = html`licence (${formatClass(event.licence_class)}) of ${organisation(event.organisation, transaction)}`;
  const subject = html`This ${licence}`;
  const [next] = steps;
  if (!next) return isRevocation(own) ? describeLicenceToday(html`this ${licence}`, own) : html`${subject} ${describeTerm(event.until_ms)}.`;

  const today = describeLicenceToday("the licence", steps.at(-1));
  if (isRevocation(own)) return [describeLicenceChanges(subject, steps), today];
  const wasEnded = isInTerm(next, event.until_ms);
  const end = wasEnded ? html`was ${isRevocation(next) ? "revoked" : "replaced"} ${when(next)}` : describeTerm(event.until_ms);
  return [html`${subject} ${end}. `, describeLicenceChanges("It", wasEnded ? steps.slice(1) : steps), today];
}

function describeSettlement(event, transaction, { settlement: { id, outcome, until_ms: untilMs } }) {
  let words = html`was ${outcome}<${EndTime} id=${id} />`;
  if (["open", "expired"].includes(outcome))
    words = hasPassed(untilMs) ? `has a deadline that has ${STILL_LOCKED}` : describeTerm(untilMs, "open");
  return html`<a href="settlement/${id}">This settlement</a> ${words}.`;
}

function describeAuthorisation(event, transaction, { items: [{ is_authorised: isAuthorised }] }) {
  let words = isAuthorised ? "is authorised" : "is not authorised";
  if (isAuthorised !== event.is_authorised) words = isAuthorised ? "has since been authorised" : "is no longer authorised";
  return html`The account of ${account(event.holder, transaction)} ${words} to hold ${asset(event.asset)}.`;
}

function describeStatus(event, transaction, { account: { status } }) {
  let words = `is ${status}`;
  if (status !== event.status) words = status === "active" ? "is no longer suspended" : "has since been suspended";
  return html`The account of ${account(event.account, transaction)} ${words}.`;
}

function describeAssetSettings(event, transaction, { asset: record }) {
  const subject = html`The asset ${asset(event.asset)}`;
  const hasOtherSettings = differs(event, record, ["issuer", "policy", "terms"]);
  const settings = hasOtherSettings && html`The settings of ${asset(event.asset)} have since been changed.`;
  if (record.is_paused) return html`${subject} ${event.is_paused ? "is" : "has since been"} paused. ${settings}`;
  return event.is_paused ? html`${subject} is no longer paused. ${settings}` : settings;
}

function describeKeys(event, transaction, { account: record }) {
  const areReplaced = differs(event, record, ["keys", "transfer_threshold", "admin_threshold"]);
  return areReplaced && html`The keys or thresholds of ${account(event.account, transaction)} have since been changed.`;
}

function describeSponsor(event, transaction, { account: record, organisation_name: name }) {
  if (record.organisation === event.organisation) return null;
  const sponsor = organisation(record.organisation, { organisations: { [record.organisation]: name } });
  return html`The account of ${account(event.account, transaction)} has since moved to the sponsor ${sponsor}.`;
}

function describeAppointment(event, transaction, record) {
  if (!differs(event, record, ["admin", "powers", "weight"])) return null;
  return html`The validators have since changed ${organisation(event.organisation, transaction)} again.`;
}

function describeLift(event, transaction, { account: { frozen_until_ms: untilMs } }) {
  if (hasPassed(untilMs)) return html`Today the account of ${account(event.account, transaction)} is not frozen.`;
  return html`The account of ${account(event.account, transaction)} has since been frozen again, until ${formatDateTime(untilMs)}.`;
}

/** Return whether an event is the first about a settlement that its transaction leaves open. */
function isOpenSettlement(event, { events }) {
  const own = events.filter(({ settlement }) => settlement === event.settlement);
  return own[0] === event && !own.some(({ type }) => ["settlement_ended", "hold_ordered"].includes(type));
}

/** Return whether an event lifts a freeze, and its transaction orders no other one in its place. */
function isLift(event, transaction) {
  return event.until_ms === 0 && !isLiftForReplacement(event, transaction);
}

const accountPath = (event) => `/v1/accounts/${event.account}`;
const titleHistory = (event) => `/v1/history/asset/${encodeURIComponent(event.asset)}`;
const SETTLEMENT = {
  path: (event) => `/v1/settlements/${event.settlement}`,
  describe: describeSettlement,
  appliesTo: isOpenSettlement,
};

/**
 * The acts that can end, by the type of their event. `path` returns what to request for an event, and
 * `load` requests it. `describe` takes the event, its transaction and the response. It returns a
 * sentence, or nothing if the act still holds and nobody would doubt that.
 */
const ACTS = {
  document_attested: {
    path: (event) => `/v1/attestations/${event.document}?limit=100`,
    load: (path) => requestAll(path),
    describe: describeAttestation,
  },
  title_encumbered: { path: titleHistory, load: loadHistory, describe: describeEncumbrance },
  title_registered: { path: titleHistory, load: loadHistory, describe: describeTitle },
  licence_set: { path: () => "/v1/history/event/licence_set", load: loadHistory, describe: describeLicence },
  leg_proposed: SETTLEMENT,
  locked: SETTLEMENT,
  witnessed: SETTLEMENT,
  holder_authorised: {
    path: (event) => `/v1/accounts/${event.holder}/balances?asset=${encodeURIComponent(event.asset)}`,
    describe: describeAuthorisation,
  },
  status_changed: { path: accountPath, describe: describeStatus },
  keys_changed: { path: accountPath, describe: describeKeys },
  account_registered: { path: accountPath, describe: describeSponsor },
  freeze_ordered: { path: accountPath, describe: describeLift, appliesTo: isLift },
  asset_changed: { path: (event) => `/v1/assets/${encodeURIComponent(event.asset)}`, describe: describeAssetSettings },
  organisation_changed: { path: (event) => `/v1/organisations/${event.organisation}`, describe: describeAppointment },
};

/** Return the events of a transaction that `ActOutcomes` follows. */
export function actsThatCanEnd(transaction) {
  const canEnd = (event) => event.type in ACTS && (ACTS[event.type].appliesTo?.(event, transaction) ?? true);
  return transaction.events.filter(canEnd);
}

// --- Loading -------------------------------------------------------------------------------------
// Behind a load balancer, a response can come from a node that lacks the transaction. It then counts
// as null, which means that the outcome is not known.

async function loadRecord(path, transaction) {
  const response = await request(path);
  return response.height < transaction.height ? null : response;
}

/** A history can be long, so the `known` one is read again only when it has grown. */
async function loadHistory(path, transaction, known) {
  if (known && known[0].id === (await request(`${path}?limit=1`)).items[0]?.id) return known;
  const history = await requestSince(path, transaction.height);
  return history?.some(({ id }) => id === transaction.id) ? history : null;
}

/** Map the path of each act to its response. `known` is the previous result. */
async function loadResponses(acts, transaction, known) {
  const loaders = new Map(acts.map((event) => [ACTS[event.type].path(event), ACTS[event.type].load ?? loadRecord]));
  async function loadEntry([path, load]) {
    try {
      return [path, await load(path, transaction, known?.get(path))];
    } catch (error) {
      if (error.isTemporary) throw error;
      return [path, null];
    }
  }
  return new Map(await requestEach([...loaders], loadEntry));
}

export function ActOutcomes({ transaction }) {
  const [count, setCount] = useState(ACTS_PER_LOAD);
  const acts = actsThatCanEnd(transaction);
  const shown = acts.slice(0, count);
  const responses = useRef();
  const load = () => loadResponses(shown, transaction, responses.current);
  responses.current = useResource(acts.length > 0 ? transaction.id : null, `${useRefreshKey()} ${count}`, load).data;

  function renderAct(event) {
    const { path, describe } = ACTS[event.type];
    const response = responses.current?.get(path(event));
    if (response === undefined) return null;
    const sentence = response === null ? UNKNOWN : describe(event, transaction, response);
    return sentence && html`<p class="lead"><b>${sentence}</b></p>`;
  }
  const isLoading = shown.some((event) => !responses.current?.has(ACTS[event.type].path(event)));
  const remainder = html`<p class="actions">
    <span>${formatCount(acts.length - shown.length, "more act")} in this transaction may have ended.</span>
    <button class="button" type="button" onClick=${() => setCount(count + ACTS_PER_LOAD)}>Check more</button>
  </p>`;
  return html`
    ${shown.map(renderAct)}
    ${isLoading && html`<p class="lead">Looking for later changes, which may have ended what this transaction did…</p>`}
    ${shown.length < acts.length && remainder}`;
}
