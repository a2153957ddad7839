// Small components that most pages use: amounts, identifiers, account links, sections and tables.
import { html, useState } from "./vendor/preact-htm.js";
import { useResource } from "./api.js";
import { nowMs } from "./clock.js";
import {
  asSentence,
  assetPath,
  formatAmount,
  formatCommandTime,
  formatCount,
  formatDateTime,
  formatDuration,
  formatNumber,
  isNever,
  isTitle,
  shortAddress,
} from "./format.js";
import { useLive } from "./live.js";

// --- Values and links ----------------------------------------------------------------------------

/**
 * An amount with the whole id of its asset, such as "1,000.00 issuer/MYR". For a title (unique
 * property), the amount is a number of shares. `decimals` maps asset ids to their decimal places,
 * and `titleShares` maps title ids to their total numbers of shares, as in API responses.
 */
export function Amount({ amount, asset, decimals, titleShares = {} }) {
  if (titleShares[asset] === amount) return html`<span>the title <${AssetLink} id=${asset} /></span>`;
  // Without the decimal places, a plain "700" could be taken for 700.00 when it means 7.00.
  const hasDecimals = !isTitle(asset) && asset in decimals;
  const number = formatAmount(amount, hasDecimals ? decimals[asset] : 0);
  const unit = !hasDecimals && `${isTitle(asset) ? "share" : "minor unit"}${number === "1" ? "" : "s"} of `;
  return html`<span class="amount"><span>${number}</span> ${unit}<${AssetLink} id=${asset} /></span>`;
}

/** An amount from a proof: in the node's decimal places if it has supplied them, and as it is proven. */
export function ProvenAmount({ amount, asset, decimals }) {
  const labelled = html`<${Amount} amount=${amount} asset=${asset} decimals=${decimals} />`;
  if (isTitle(asset) || !(asset in decimals)) return labelled;
  return html`${labelled} <span class="muted">(proven amount: ${formatCount(amount, "minor unit")})</span>`;
}

/** A link to an asset or a title. It shows the whole id, with the issuer's part in quieter type. */
export function AssetLink({ id }) {
  const end = id.indexOf(isTitle(id) ? ":" : "/") + 1;
  const issuer = html`<span class="issuer">${id.slice(0, end)}</span>`;
  return html`<a class="asset" href=${assetPath(id)}>${issuer}${id.slice(end)}</a>`;
}

/** Text that differs on paper, where nothing can be clicked and "3 s" does not stay true. */
export function ScreenOrPaper({ screen, paper }) {
  return html`<span class="screen-only">${screen}</span><span class="paper-only">${paper}</span>`;
}

/**
 * Text that a user chose, such as a memo. It can contain quotation marks, so its style also marks
 * where it ends, and it cannot pass for a statement of the ledger.
 */
export function Quote({ text }) {
  return html`<span class="quote">“<bdi>${text}</bdi>”</span>`;
}

/**
 * A display name in a sentence, where no link sets it apart. Its owner could choose words that
 * continue the sentence, so it is framed like a quotation, unless it is one word in ASCII.
 */
export function Name({ text }) {
  return /^[!-~]+$/.test(text) ? text : html`<q class="quote"><bdi>${text}</bdi></q>`;
}

/** The legal basis of an order, which an agency can leave empty. */
export function Basis({ text }) {
  return text ? html`<${Quote} text=${text} />` : "none stated";
}

/** A short label that follows a heading. `tone` is "good", "bad" or "", and also sets its marker. */
export function StatusLabel({ tone = "", children }) {
  return html`<span class="state label ${tone}">${children}</span>`;
}

/** A time in the browser's zone, and below it as the `mbi` command prints it. */
export function Time({ ms }) {
  if (isNever(ms)) return "never";
  return html`${formatDateTime(ms)} <span class="memo">${formatCommandTime(ms)}</span>`;
}

const DAY_MS = 86_400_000;
const EXPIRY_NOTICE_MS = 60 * DAY_MS;

/** The `past` of `Expiry` for a settlement or a hold, whose deadline releases nothing. */
export const STILL_LOCKED = "passed; the assets stay locked until someone cancels it";

/** An expiry, with the remaining time if it is near, or with `past` once it has passed. */
export function Expiry({ ms, past = "expired" }) {
  if (isNever(ms)) return "no expiry";
  const remainingMs = ms - nowMs();
  const time = formatDateTime(ms);
  if (remainingMs <= 0) return `${time} (${past})`;
  if (remainingMs > EXPIRY_NOTICE_MS) return time;
  const remaining = formatDuration(remainingMs);
  return html`${time} <span class="expires-soon">in ${remaining}</span>`;
}

/**
 * A link to an account, showing its name if it has one and a shortened address otherwise.
 * `parties` maps addresses to their descriptions, as in API responses. `showsAddress` adds the whole
 * address, for where a name is not enough. `showsId` adds an organisation's id to its name.
 */
export function Account({ address, parties, showsAddress = false, showsId = false }) {
  const party = parties?.[address];
  if (showsAddress) {
    const link = html`<a class="id" href="account/${address}">${address}</a>`;
    return party?.name ? html`<${Name} text=${party.name} /> (${link})` : link;
  }
  const tooltip = party?.organisation_name ? `${address} (${party.organisation_name})` : address;
  const name = party?.name ?? shortAddress(address);
  const link = html`<a href="account/${address}" title=${tooltip} dir="auto">${name}</a>`;
  const hasOrganisationName = name === party?.organisation_name;
  return showsId && hasOrganisationName ? html`${link} <${OrganisationId} id=${party.organisation} />` : link;
}

/** An account with its organisation. Only the admin account speaks for it, so others say "sponsored". */
export function SponsoredAccount({ address, parties, showsAddress = false }) {
  const party = parties[address];
  const link = html`<${Account} address=${address} parties=${parties} showsAddress=${showsAddress} showsId />`;
  if (!party || party.name === party.organisation_name) return link;
  const sponsor = html`<${Name} text=${party.organisation_name} />, <span class="id">${party.organisation}</span>`;
  return html`${link} <span class="muted">(an account sponsored by ${sponsor})</span>`;
}

/** The holder of a charge or caveat. An address alone would not say which bank that is. */
export function EncumbranceHolder({ address, parties, showsAddress = false }) {
  const party = parties[address];
  const Holder = party?.organisation_name && !party.name ? SponsoredAccount : Account;
  return html`<${Holder} address=${address} parties=${parties} showsAddress=${showsAddress} />`;
}

/**
 * Links to organisations, joined by "and". `names` maps their ids to their names, as the field
 * `organisations` of API responses does. `showsIds` tells apart organisations of the same name.
 */
export function Organisations({ ids, names, showsIds = false }) {
  const nameOf = (id) => (Object.hasOwn(names, id) ? names[id] : id);
  return ids.map((id, index) => [
    index > 0 && " and ",
    html`<a href="organisations#${id}" dir="auto">${nameOf(id)}</a>`,
    showsIds && nameOf(id) !== id && html` <${OrganisationId} id=${id} />`,
  ]);
}

/** The id that follows the name of an organisation, because names can repeat. */
export function OrganisationId({ id }) {
  return html`<span class="muted organisation-id">(<span class="id">${id}</span>)</span>`;
}

export function BlockLink({ height }) {
  return html`<a href="block/${height}">block ${formatNumber(height)}</a>`;
}

// --- Text that can be copied ---------------------------------------------------------------------

const COPY_FEEDBACK_MS = 1500;
/** Shortening would save next to nothing on an identifier up to this length. */
export const WHOLE_ID_LENGTH_MAX = 18;

/** An identifier with a copy button. Long identifiers are shortened unless `showAll` is set. */
export function Id({ value, label = "id", showAll = false }) {
  const shown = showAll ? value : html`<${Shortened} value=${value} />`;
  return html`<span class="id">${shown}</span><${CopyButton} text=${value} label=${label} />`;
}

/** The start and the end of a long identifier. On paper it is whole. */
export function Shortened({ value }) {
  if (value.length <= WHOLE_ID_LENGTH_MAX) return value;
  return html`<${ScreenOrPaper} screen="${value.slice(0, 8)}…${value.slice(-6)}" paper=${value} />`;
}

/** A shell command with a copy button. */
export function Command({ text }) {
  // Options are wrapped in spans, so that a line never breaks after their leading dashes.
  const pieces = text
    .split(/(--\S+)/)
    .map((piece) => (piece.startsWith("--") ? html`<span>${piece}</span>` : piece));
  return html`<p class="command">
    <code>${pieces}</code>
    <${CopyButton} text=${text} label="command" />
  </p>`;
}

/** Several lines of code or data, with a copy button. It can be focused, so that keys scroll it. */
export function CodeBlock({ label, text }) {
  return html`<div class="code-block">
    <pre class="id" role="region" aria-label=${label} tabindex="0">${text}</pre>
    <${CopyButton} text=${text} label="code" />
  </div>`;
}

function CopyButton({ text, label }) {
  async function copy({ currentTarget: button }) {
    const isCopied = (await copyWithClipboardApi(text)) || copyWithSelection(text, button);
    button.classList.toggle("done", isCopied);
    button.setAttribute("aria-label", isCopied ? "Copied" : "Not copied");
    setTimeout(() => {
      button.classList.remove("done");
      button.setAttribute("aria-label", `Copy ${label}`);
    }, COPY_FEEDBACK_MS);
  }
  return html`<button class="copy" type="button" aria-label="Copy ${label}" onClick=${copy} />`;
}

async function copyWithClipboardApi(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return false; // On plain HTTP, browsers provide navigator.clipboard only to localhost.
  }
}

function copyWithSelection(text, button) {
  const textarea = document.createElement("textarea");
  textarea.value = text;
  textarea.className = "visually-hidden";
  document.body.append(textarea);
  textarea.select();
  const isCopied = document.execCommand("copy");
  textarea.remove();
  button.focus();
  return isCopied;
}

// --- Layout --------------------------------------------------------------------------------------

/** A section of a page, with a heading and an optional note beside the heading. */
export function Section({ title, note, children }) {
  return html`<section class="section">
    <header>
      <h2>${title}</h2>
      ${note && html`<span class="small muted">${note}</span>`}
    </header>
    ${children}
  </section>`;
}

/**
 * A list of [label, value] rows. Falsy rows are skipped, so a caller can write `condition && row`.
 */
export function Facts({ rows }) {
  const renderRow = ([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`;
  return html`<dl class="facts">${rows.filter(Boolean).map(renderRow)}</dl>`;
}

/**
 * A table. Each row is `{ cells, id, key }`, where the optional `id` is a target for links. If rows
 * can move, each needs an `id` or a `key`, so that the keyboard focus moves with it.
 * The last `numberColumns` columns are aligned to the right.
 * On a narrow screen the cells are stacked, and each one shows its column name from `data-label`.
 */
export function Table({
  columns,
  rows,
  numberColumns = columns.length > 2 ? 1 : 0,
  emptyText = "There are no entries yet.",
}) {
  const cellClass = (index) => (index >= columns.length - numberColumns ? "number" : "");
  const renderHeading = (name, index) =>
    html`<th scope="col" class=${cellClass(index)}>${name}</th>`;
  const renderCell = (cell, index) =>
    html`<td data-label=${columns[index]} class=${cellClass(index)}>${cell}</td>`;
  const renderRow = ({ id, key = id, cells }) =>
    html`<tr key=${key} id=${id}>${cells.map(renderCell)}</tr>`;
  return html`
    <table class="stacking">
      <thead><tr>${columns.map(renderHeading)}</tr></thead>
      <tbody>${rows.map(renderRow)}</tbody>
    </table>
    ${rows.length === 0 && html`<p>${emptyText}</p>`}`;
}

/** The button that loads the next page of a list. It is hidden when `onClick` is null. */
export function LoadMore({ onClick, label }) {
  const [{ isLoading, error }, setAttempt] = useState({});
  if (!onClick) return null;
  async function load() {
    if (isLoading) return;
    setAttempt({ isLoading: true });
    setAttempt(await onClick().then(() => ({}), (caught) => ({ error: caught })));
  }
  return html`<p class="actions">
    <button class="button" type="button" onClick=${load}>${label}</button>
    ${isLoading && html`<span class="muted">Loading…</span>`}
    <span class="paper-only">This list is incomplete: further pages were not loaded.</span>
    ${error && html`<span class="bad" role="alert">${asSentence(error.message)}</span>`}
  </p>`;
}

/**
 * Ends a list from `usePagedList` by saying what the list lacks: further pages, newer entries, or,
 * for a list that `isHistory` and is ordered newest first, the blocks that its node does not keep.
 */
export function ListEnd({ list, label = "Show more", isHistory = false }) {
  if (list.error) return html`<p class="bad" role="alert">${asSentence(list.error.message)}</p>`;
  return html`
    <${LoadMore} onClick=${list.loadMore} label=${label} />
    ${isHistory && list.items && !list.loadMore && html`<${HistoryStart} page=${list.lastPage} />`}
    <${OutdatedNotice} list=${list} />`;
}

/** Says that a list from `usePagedList` is not current. It stays in view as long as the list does. */
export function OutdatedNotice({ list }) {
  if (!list.refresh) return null;
  return html`<p class="actions outdated">
    <span class="muted">This list does not include the latest blocks.</span>
    <button class="button quiet" type="button" onClick=${list.refresh}>Refresh</button>
  </p>`;
}

/** The button that pauses and resumes a list from `usePagedList`. */
export function PauseButton({ list: { isPaused, togglePause } }) {
  return html`<button class="button quiet" type="button" aria-pressed=${isPaused} onClick=${togglePause}>
    ${isPaused ? "Resume" : "Pause"}
  </button>`;
}

/**
 * Return the time of the block at a response's `first_height`, or undefined while it is unknown.
 * Behind a load balancer, the status may come from a node with another history.
 */
export function useHistoryStartMs(page) {
  const { status } = useLive();
  const statusMs = status?.first_height === page.first_height ? status.first_time_ms : undefined;
  const knownMs = page.first_time_ms ?? page.chain_began_ms ?? statusMs;
  // Every node has the first epoch, which began with block 0.
  const needsFirstEpoch = knownMs === undefined && page.first_height === 0;
  const { data: epochs } = useResource(needsFirstEpoch ? "/v1/epochs?limit=1&order=asc" : null);
  return knownMs ?? epochs?.items[0].time_ms;
}

/**
 * Says where the history of the node that sent `page` begins. That can be any response with a
 * `first_height`. Even block 0 may have a past, if the chain continues an export.
 */
export function HistoryStart({ page, format = formatDateTime }) {
  const startMs = useHistoryStartMs(page);
  const date = startMs === undefined ? null : format(startMs);
  if (page.first_height === 0)
    return date && html`<p class="muted">This chain began on ${date}, and shows nothing earlier.</p>`;
  return html`<p class="muted">
    This node's history begins at <${BlockLink} height=${page.first_height} />${date && html`, on ${date}`}.
    For anything earlier, use an archive, which is a node that keeps all blocks.
  </p>`;
}

/** A link to a proof file, with the command that verifies it. `claim` says what the file proves. */
export function ProofSection({ href, name, claim, children }) {
  // The name appears in a shell command, so it must not contain spaces, slashes or parentheses.
  const fileName = `${name.replace(/[^\w.-]+/g, "-")}.proof`;
  const genesis = html`<a href="v1/genesis" download="genesis.json">genesis file</a>`;
  return html`<${Section} title="Proof">
    <p>
      The proof file shows ${claim}. Anyone who has the network's ${genesis} can verify it offline,
      without trusting this node.
    </p>
    <p><a class="button primary" href=${href} download=${fileName}>Download proof</a></p>
    <${Command} text="mbi audit check ${fileName} --genesis genesis.json" />
    ${children}
  <//>`;
}

/**
 * The placeholder for a page without data. It is empty during loading, and shows the error if
 * loading failed.
 */
export function LoadingOrError({ error }) {
  if (!error) return null;
  const headings = { not_found: "Not found", pruned: "No longer stored on this node" };
  return html`
    <h1>${headings[error.code] ?? "This page could not be loaded"}</h1>
    <p class="lead">${asSentence(error.message)}</p>`;
}
