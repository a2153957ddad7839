// The small parts that all pages are made of: amounts, ids, times, seats, rows, plots.
import { html } from "./vendor/preact-htm.js";
import { mainEvent, sentence } from "./sentences.js";

// --- Values ---------------------------------------------------------------------------------------

export const number = (value) => Number(value).toLocaleString("en-MY");
export const count = (many, what) => `${many === 0 ? "no" : number(many)} ${what}${Number(many) === 1 ? "" : "s"}`;
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const asSentence = (text) => capital(text ?? "").replace(/\.?$/, text ? "." : "");

/** Whole minor units as people write them, with all decimals; never through a float. */
export function units(amount, decimals) {
  const digits = String(amount).padStart(decimals + 1, "0");
  const whole = BigInt(digits.slice(0, digits.length - decimals)).toLocaleString("en-MY");
  return decimals ? `${whole}.${digits.slice(-decimals)}` : whole;
}

/** What was added to a balance, or taken from it, with its sign. */
export const change = (amount, decimals = 0) =>
  `${amount.startsWith("-") ? "−" : "+"}${units(amount.replace("-", ""), decimals)}`;

/** What people call an asset or a title: the end of its id. */
export const codeOf = (asset) => asset.split(/[/:]/).at(-1);

export const isTitle = (asset) => asset.includes(":");
/** Classes of assets that have titles instead of amounts. */
export const REGISTERS = ["land", "property", "receivable", "goods"];

/** An amount with its code; `assets` are the decimals that come with each answer. Titles have shares. */
export const Amount = ({ amount, asset, assets }) => html`<span class="amount">
  <abbr title=${asset}>${codeOf(asset)}</abbr>${" "}
  ${isTitle(asset) ? count(amount, "share") : units(amount, assets[asset] ?? 0)}</span>`;

/** The amount that a transaction is about, if there is one. */
export function MainAmount({ item }) {
  const aside = item.events.find((one) => one.type === "locked");
  const moved = [mainEvent(item), aside, ...item.operations].find((one) => one?.amount !== undefined && one.asset);
  return moved && html`<${Amount} ...${moved} assets=${item.decimals}/>`;
}

export const when = (ms) => new Date(ms).toLocaleTimeString("en-GB");
export const exactly = (ms) => `${when(ms)}.${String(ms % 1000).padStart(3, "0")}`;
const DAY = { day: "numeric", month: "short", year: "numeric" };
export const day = (ms) => new Date(ms).toLocaleDateString("en-GB", DAY);

/** A length of time in the one or two units that matter. */
export function span(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  const seconds = Math.round(ms / 1000);
  const parts = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];
  const first = parts.findIndex(([, size]) => seconds >= size);
  const [[big, size], next] = [parts[first], parts[first + 1]];
  const rest = next && Math.floor((seconds % size) / next[1]);
  return `${Math.floor(seconds / size)} ${big}${rest ? ` ${rest} ${next[0]}` : ""}`;
}

export const ago = (ms) => (Date.now() - ms < 1000 ? "now" : span(Date.now() - ms).split(" ").slice(0, 2).join(" "));

/** An end, with a note if it is near. */
export function Until({ ms }) {
  if (ms === null || ms > 8e15) return "no end";
  const days = Math.ceil((ms - Date.now()) / 86400000);
  if (days <= 0) return html`ended ${day(ms)}`;
  return html`${day(ms)}${days <= 60 && html` <span class="soon">in ${span(ms - Date.now())}</span>`}`;
}

/** An id that is cut, and a button that copies all of it. */
export function Id({ value, what = "id", whole = false }) {
  const text = whole || value.length <= 18 ? value : `${value.slice(0, 8)}…${value.slice(-6)}`;
  return html`<span class="id">${text}</span><${Copy} text=${value} what=${what}/>`;
}

export const Copy = ({ text, what }) =>
  html`<button class="copy" type="button" data-copy=${text} aria-label="Copy ${what}"></button>`;

/** A line to paste; it is never broken within an option. */
export function Command({ children }) {
  const text = [children].flat().join("");
  const pieces = text.split(/(--\S+)/).map((piece, at) => (at % 2 ? html`<span>${piece}</span>` : piece));
  return html`<p class="command"><code>${pieces}</code><${Copy} text=${text} what="command"/></p>`;
}

/** Plain HTTP has no navigator.clipboard, except on localhost. */
export async function copyText(button) {
  const text = button.dataset.copy;
  let copied = Boolean(navigator.clipboard) && await navigator.clipboard.writeText(text).then(() => true, () => false);
  if (!copied) {
    const area = Object.assign(document.createElement("textarea"), { value: text, className: "hidden" });
    document.body.append(area);
    area.select();
    copied = document.execCommand("copy");
    area.remove();
    button.focus();
  }
  const label = button.getAttribute("aria-label");
  button.classList.toggle("done", copied);
  button.setAttribute("aria-label", copied ? "Copied" : "Not copied");
  setTimeout(() => { button.classList.remove("done"); button.setAttribute("aria-label", label); }, 1500);
}

// --- Parties --------------------------------------------------------------------------------------

export const shortAddress = (address) => `${address.slice(0, 9)}…${address.slice(-4)}`;

/** An account by the best name there is; `parties` come with each answer. */
export function Account({ address, parties }) {
  const party = parties?.[address];
  const title = `${address}${party ? ` of ${party.organisation_name}` : ""}`;
  return html`<a href="/account/${address}" title=${title}>${party?.name ?? shortAddress(address)}</a>`;
}

// --- Seats: one for each validator, government square, commercial round ---------------------------

export const CHAMBERS = ["government", "commercial"];
export const SEATS_MAX = 12; // more than these are a count
const BY_NAME = new Intl.Collator("en", { numeric: true });

/** The validators of a chamber, in the order of their names. */
export const membersOf = (validators, chamber) => validators.filter((one) => one.chamber === chamber)
  .sort((a, b) => BY_NAME.compare(a.name, b.name));

/** Whose signatures are in a certificate, in fixed places. It is full as soon as they are a quorum. */
export function Seats({ validators, signers }) {
  const chambers = CHAMBERS.map((chamber) => [chamber, membersOf(validators, chamber)]).filter(([, all]) => all.length);
  const signed = (all) => all.filter((one) => signers.includes(one.name)).length;
  const told = chambers.map(([chamber, all]) => `${signed(all)} of ${all.length} ${chamber}`);
  return html`<span class="seats" role="img" aria-label="Signatures of ${told.join(" and ")} validators">
    ${chambers.map(([chamber, all]) => html`<span class=${chamber}>${all.length > SEATS_MAX
      ? html`<i></i> ${signed(all)}`
      : all.map((one) => html`<i class=${signers.includes(one.name) ? "" : "no"}></i>`)}</span>`)}</span>`;
}

/** How many are there, and the mark where it is enough. */
export function Meter({ chamber, present, total, needed }) {
  if (total > SEATS_MAX) return null; // the words beside it say the same
  const seats = Array.from({ length: total }, (_, at) => html`<i class=${at < present ? "" : "no"}></i>`);
  seats.splice(needed, 0, html`<b></b>`);
  return html`<span class="seats" role="img" aria-label="${present} of ${total} online, ${needed} needed">
    <span class=${chamber}>${seats}</span></span>`;
}

export const RECORD = "tall: proposed, short: among the first to sign";

/** One validator in the last blocks. A dot is no fault: a certificate is full with the first signatures. */
export function Record({ name, blocks }) {
  const path = [...blocks].reverse().map((block, at) => {
    const height = block.proposer === name ? 14 : block.signers.includes(name) ? 7 : 2;
    return `M${4 * at + 1} ${14 - height}v${height}`;
  }).join("");
  return html`<svg class="record" viewBox="0 0 158 14" preserveAspectRatio="xMinYMid" aria-hidden="true">
    <path d=${path}/></svg>`;
}

/** Validators as rows, those that are missing first: for organisations, and for a chamber too large for tiles. */
export const Validators = ({ chambers, blocks }) => html`<table>
  <thead><tr><th scope="col">Organisation</th><th scope="col" class="wide">Validator</th>
    <th scope="col" class="wide">Last ${blocks.length} blocks</th></tr></thead>
  ${chambers.map(([chamber, members]) => html`<tbody class=${chamber}>
    ${chambers.length > 1 && html`<tr class="group"><th scope="rowgroup" colspan="3">${capital(chamber)}</th></tr>`}
    ${[...members].sort((a, b) => a.connected - b.connected).map((one) => html`<tr key=${one.name}>
      <th scope="row"><i class="seat ${one.connected ? "" : "no"}"></i> ${one.organisation_name}
        ${!one.connected && html` <span class="soft">missing</span>`}</th>
      <td class="soft wide">${one.name}</td>
      <td class="wide"><${Record} name=${one.name} blocks=${blocks}/></td></tr>`)}</tbody>`)}</table>`;

/** A line over time, without axes: the words beside it say the range. */
export function Plot({ values, label }) {
  if (values.length < 2) return null;
  const top = Math.max(...values, 1e-9);
  const place = (value, at) => `${(300 * at / (values.length - 1)).toFixed(1)} ${(42 - 38 * value / top).toFixed(1)}`;
  const line = `M${values.map(place).join("L")}`;
  return html`<svg class="plot" viewBox="0 0 300 44" preserveAspectRatio="none" role="img" aria-label=${label}>
    <path class="area" d="${line}L300 44L0 44Z"/><path d=${line}/></svg>`;
}

// --- Lists ----------------------------------------------------------------------------------------

const Age = ({ item }) => html`<time>${ago(item.time_ms ?? item.times?.received_ms)}</time>`;

/** Transactions as sentences: names open accounts, the verb opens the transaction. */
export const Transactions = ({ items, last = (item) => html`<${Age} item=${item}/>` }) => html`
  <ol class="rows transactions">${items.map((item) => html`
    <li key=${item.id}><span>${sentence(item)}</span> <span><${MainAmount} item=${item}/></span>
      <span>${last(item)}</span></li>`)}</ol>`;

export const Blocks = ({ items, validators }) => html`
  <ol class="rows blocks">${items.map((block) => html`
    <li key=${block.height}><a class="opens" href="/block/${block.height}">${number(block.height)}</a>
      <${Seats} validators=${validators} signers=${block.signers}/>
      <span class="soft">${count(block.transaction_count, "transaction")}</span> <${Age} item=${block}/></li>`)}</ol>`;

export const More = ({ onClick, children }) =>
  onClick && html`<p class="more"><button class="button" type="button" onClick=${onClick}>${children}</button></p>`;

export const Facts = ({ rows }) => html`<dl class="facts">${rows.filter(Boolean).map(([name, value]) =>
  html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;

export const Part = ({ title, note, children }) => html`<section class="part">
  <header><h2>${title}</h2>${note && html`<span class="small soft">${note}</span>`}</header>${children}</section>`;

/** A table that folds on a phone, so cells carry their column's name. The last of three or more stands right. */
export function Table({ head, rows, isRight = head.length > 2 }) {
  const kind = (at) => (isRight && at === head.length - 1 ? "number" : "");
  return html`<table class="stack">
    <thead><tr>${head.map((name, at) => html`<th scope="col" class=${kind(at)}>${name}</th>`)}</tr></thead>
    <tbody>${rows.map(({ id, cells }) => html`<tr id=${id}>${cells.map((cell, at) =>
      html`<td data-label=${head[at]} class=${kind(at)}>${cell}</td>`)}</tr>`)}</tbody></table>
    ${!rows.length && html`<p>None yet.</p>`}`;
}

/** A file that proves what this page says, and the line that checks it. */
export const Proof = ({ href, name, children }) => html`<${Part} title="Proof"><p>${children}</p>
  <p><a class="button main" href=${href} download="${name}.proof">Download proof</a></p>
  <${Command}>mbi audit check ${name}.proof --genesis genesis.json<//><//>`;

/** What stands where nothing can be shown yet: a refusal in words, or nothing for the first moment. */
export const Missing = ({ error }) => error
  && html`<h1>${error.status === 404 ? "Nothing here" : "This cannot be shown"}</h1>
    <p class="lead">${asSentence(error.detail)}</p>`;
