// An asset or a title: what it is, who has it, what binds it, and what happened to it.
import { html, useState } from "../vendor/preact-htm.js";
import { useAnswer, useList, useLive, useSecond } from "../live.js";
import { hashFile, hex } from "../client/mbi.js";
import {
  Account, Facts, Id, Missing, More, Part, Proof, REGISTERS, Table, Transactions, Until, capital, codeOf, day, number, units,
} from "../components.js";

export function asset({ id }) {
  const second = useSecond(useLive().blocks[0]?.height);
  const { data: found, error } = useAnswer(`/v1/assets/${id}`, second);
  const history = useList(`/v1/history/asset/${encodeURIComponent(id)}?limit=20`, second);
  const holders = useList(`/v1/assets/${encodeURIComponent(id)}/holders?limit=20`, second);
  if (!found || !holders.items) return html`<${Missing} error=${error}/>`;
  const { asset, parties } = found;
  const isTitle = asset.document !== null;
  const bindings = asset.encumbrances.filter((one) => one.until_ms === null || one.until_ms >= Date.now());
  const isRegister = !isTitle && REGISTERS.includes(asset.asset_class);
  const lead = isTitle ? `A title in “${asset.name}”, registered by`
    : isRegister ? "A register of titles, kept by" : `${capital(asset.asset_class.replace("_", "-"))}, issued by`;
  return html`
    ${isTitle && html`<${Verdict} supply=${asset.supply} bindings=${bindings} holders=${holders}/>`}
    <h1>${isTitle ? codeOf(id) : asset.name}</h1>
    <p class="lead">${lead} <${Account} address=${asset.issuer} parties=${parties}/>.</p>
    <div class="columns"><div>
      ${isRegister && html`<${Titles} register=${id} when=${second}/>`}
      <${Holders} id=${id} asset=${asset} isTitle=${isTitle} ...${holders}/>
      ${bindings.length > 0 && html`<${Part} title="Charges and caveats" note="in the order in which they rank">
        <ol class="ranks">
        ${bindings.map((one) => html`<li class=${one.is_charge ? "" : "stops"}>
          <h3>${one.is_charge ? "Charge" : "Caveat"}</h3>
          <p><${Account} address=${one.holder} parties=${parties}/> must sign before it changes hands.</p>
          <p class="soft small">until ${one.until_ms ? html`<${Until} ms=${one.until_ms}/>` : "it is discharged"}</p></li>`)}</ol><//>`}
      <${Part} title="History">
        <${Transactions} items=${history.items ?? []}
          last=${(item) => html`<time class="date">${day(item.time_ms)}</time>`}/>
        ${history.items?.length === 0 && html`<p>${isRegister ? "Each title has its own." : "Nothing yet."}</p>`}
        <${More} onClick=${history.more}>Earlier<//><//>
    </div><aside>
      ${isTitle && html`<${Proof} href="/v1/state/${hex(new TextEncoder().encode(`\x03${id}`))}/proof" name=${codeOf(id)}>
        Shows all charges and caveats, and that there is no other, to whoever has the network's${" "}
        <a href="/v1/genesis" download="genesis.json">genesis file</a>.<//>`}
      ${isTitle && html`<${Compare} document=${asset.document}/>`}
      <${Part} title="Details"><${Facts} rows=${isTitle ? [
        ["Id", html`<${Id} value=${id} what="title id" whole=${true}/>`],
        ["Shares", number(asset.supply)],
        ["Document", html`<${Id} value=${asset.document} what="document hash"/>`],
      ] : [
        ["Id", html`<${Id} value=${id} what="asset id" whole=${true}/>`],
        !isRegister && ["In all", units(asset.supply, asset.decimals)],
        !isRegister && ["Decimals", asset.decimals],
        ...rulesOf(asset),
      ]}/><//>
    </aside></div>`;
}

/** The first few titles of a register: whoever looks for one knows its number, and searches. */
function Titles({ register, when }) {
  const titles = useAnswer(`/v1/search?q=${encodeURIComponent(`${register}:`)}`, when).data?.items ?? [];
  return html`<${Part} title="Titles" note="search finds each by the beginning of its id">
    <${Facts} rows=${titles.map((one) => ["Title", html`<a href=${one.page}>${codeOf(one.name)}</a>`])}/>
    ${!titles.length && html`<p>None yet.</p>`}<//>`;
}

/** Owners have parts of a title; holders have amounts, and what waits in settlements is nobody's. */
function Holders({ id, asset, isTitle, items, more }) {
  if (!items.length) return null;
  const rows = items.map((one) => ({ cells: [
    html`<span><${Account} address=${one.account} parties=${{ [one.account]: one }}/>
      <span class="memo">${one.organisation_name}</span></span>`,
    isTitle ? part(one.amount, asset.supply) : units(one.amount, asset.decimals),
  ] }));
  let left = 0;
  const bars = items.map((one) => {
    const width = Number(10000n * BigInt(one.amount) / BigInt(asset.supply)) / 100;
    left += width;
    return html`<rect x=${left - width} width=${Math.max(width - 0.5, 0.1)} height="8"/>`;
  });
  return html`<${Part} title=${isTitle ? "Owners" : "Holders"}>
    ${isTitle && html`<svg class="shares" viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true">${bars}</svg>`}
    <${Table} head=${[isTitle ? "Owner" : "Account", isTitle ? "Share" : codeOf(id)]} rows=${rows} isRight=${true}/>
    <${More} onClick=${more}>More<//><//>`;
}

/** Shares as a part of the whole: 3/5. */
function part(shares, supply) {
  const divisor = (a, b) => (b ? divisor(b, a % b) : a);
  const [some, all] = [BigInt(shares), BigInt(supply)];
  return some === all ? "all of it" : `${some / divisor(some, all)}/${all / divisor(some, all)}`;
}

function Verdict({ supply, bindings, holders }) {
  if (supply === "0") return html`<p class="verdict bad">No longer in the register</p>`;
  const ends = bindings.filter((one) => !one.is_charge).map((one) => one.until_ms ?? Infinity);
  if (ends.length) return html`<p class="verdict bad">
    Cannot be sold ${Math.max(...ends) < Infinity ? `before ${day(Math.max(...ends))}` : "now"}</p>`;
  const owned = holders.items.reduce((sum, one) => sum + BigInt(one.amount), 0n);
  if (!holders.more && owned < BigInt(supply)) return html`<p class="verdict">
    ${owned ? "Partly put" : "Put"} aside for a settlement or a court order</p>`;
  if (bindings.length) return html`<p class="verdict">Sold only with the word of who holds a charge</p>`;
  return html`<p class="verdict good">Free to be sold</p>`;
}

const rulesOf = ({ policy, decimals }) => [
  policy.holder_authorisation && ["Holders", "only with the issuer's word"],
  policy.transfer_max && ["Per payment", `at most ${units(policy.transfer_max, decimals)}`],
  policy.day_max && ["Per day", `at most ${units(policy.day_max, decimals)}`],
  policy.memo_required && ["Memo", "required"],
];

/** Compare a file with the registered document; it never leaves this machine. */
function Compare({ document }) {
  const [said, setSaid] = useState(null);
  const compare = async (event) => {
    const [file] = event.target.files;
    const isSame = (await hashFile(file)) === document;
    setSaid({ isSame, text: isSame ? "This is the registered document."
      : `${file.name} is not the registered document.` });
  };
  return html`<${Part} title="Document"><p>Is your copy the registered one? The file stays on your machine.</p>
    <p><label class="button" for="file">Compare a file</label>
      <input class="hidden" id="file" type="file" onChange=${compare}/></p>
    <p class=${said && `small state ${said.isSame ? "good" : "bad"}`} role="status">${said?.text}</p><//>`;
}
