// One account: what it has, its statement, and who can sign.
import { html, useState } from "../vendor/preact-htm.js";
import { ask, useAnswer, useList, useLive, useSecond } from "../live.js";
import {
  Account, Amount, Facts, Id, Missing, More, Part, Until, change, codeOf, count, day, isTitle, number, units,
} from "../components.js";
import { sentence } from "../sentences.js";

export function account({ id }) {
  const second = useSecond(useLive().blocks[0]?.height);
  const { data, error } = useAnswer(`/v1/accounts/${id}`, second);
  if (!data) return html`<${Missing} error=${error}/>`;
  const { account, aside, balances } = data;
  const assets = Object.fromEntries([...balances, ...aside].map((one) => [one.asset, one.decimals]));
  const money = balances.filter((balance) => !isTitle(balance.asset)).sort((a, b) => b.amount - a.amount);
  const titles = balances.filter((balance) => isTitle(balance.asset) && balance.amount !== "0");
  const figures = money.slice(0, 1);
  return html`
    <div class="halves"><div>
      <h1>${data.name ?? "Account"}</h1>
      <p class="address"><${Id} value=${id} what="address" whole=${true}/></p>
      ${account.status === "suspended" && html`<p class="state bad">Suspended by its organisation</p>`}
    </div><dl class="figures">
      ${figures.map((balance) => html`<div><dt>${balance.name}</dt>
        <dd><strong><${Amount} ...${balance} assets=${assets}/></strong></dd>
          <dd>available at block ${number(data.height)}</dd></div>`)}
      ${!money.length && html`<div><dt>Balance</dt><dd>Nothing yet</dd></div>`}
      ${aside.slice(0, 1).map((one) => html`<div><dt>Put aside</dt>
        <dd><strong><${Amount} ...${one} assets=${assets}/></strong></dd><dd><${Reason} ...${one}/></dd></div>`)}</dl></div>
    <div class="columns"><${Statement} id=${id} height=${data.height} money=${money}/><aside>
      ${aside.length > 1 && html`<${Part} title="Also put aside">${aside.slice(1).map((one) =>
        html`<p><${Amount} ...${one} assets=${assets}/> <${Reason} ...${one}/></p>`)}<//>`}
      ${money.length > figures.length && html`<${Part} title="Also holds"><${Facts}
        rows=${money.slice(figures.length).map((one) => [one.name, html`<${Amount} ...${one} assets=${assets}/>`])}/><//>`}
      ${titles.length > 0 && html`<${Part} title="Titles"><${Facts} rows=${titles.map((one) =>
        ["Title", html`<a href="/asset/${one.asset}">${codeOf(one.asset)}</a>,${" "}
          ${count(one.amount, "share")}`])}/><//>`}
      <${Part} title="Who can sign">
        <p>Payments need a weight of ${account.transfer_threshold},
          changes of the account ${account.admin_threshold}.</p>
        <${Facts} rows=${account.keys.map((key) => [`Weight ${key.weight}`,
          html`<${Id} value=${key.public_key} what="key"/>`])}/><//>
      <${Part} title="Sponsor">
        <p><a href="/organisations#${account.organisation}">${data.organisation_name}</a></p>
        <p>Registered in block <a href="/block/${account.created_height}">${number(account.created_height)}</a></p><//>
    </aside></div>`;
}

const Reason = ({ settlement, is_order: isOrder, until_ms: until }) => html`
  for <a href="/settlement/${settlement}">${isOrder ? "a court order" : "a settlement"}</a>, until <${Until} ms=${until}/>`;

const MONTHS = 12;

/** Beginnings of the present month and of those before, newest first, as people name them. */
function months() {
  const now = new Date();
  return Array.from({ length: MONTHS }, (_, back) => new Date(now.getFullYear(), now.getMonth() - back, 1));
}

/** Everything that touched the account, or what moved one kind of money, with the balance after each. */
function Statement({ id, height, money }) {
  const [asset, setAsset] = useState(money[0]?.asset ?? "");
  const [month, setMonth] = useState("");
  const query = new URLSearchParams({ limit: 20, ...asset && { asset } });
  if (month) {
    const first = new Date(Number(month));
    query.set("from", month);
    query.set("to", new Date(first.getFullYear(), first.getMonth() + 1, 1).getTime());
  }
  const { items, more } = useList(`/v1/accounts/${id}/transactions?${query}`, height);
  const days = new Map();
  for (const item of items ?? []) days.set(day(item.time_ms), [...(days.get(day(item.time_ms)) ?? []), item]);
  const choice = (label, value, set, options) => html`<select class="field" aria-label=${label} value=${value}
    onChange=${(event) => set(event.target.value)}>
    ${options.map(([name, text]) => html`<option value=${name}>${text}</option>`)}</select>`;
  const save = html`<button class="button quiet" type="button" onClick=${() => download(id, query)}>Download CSV</button>`;
  return html`<${Part} title="Statement" note=${save}><form class="filters">
      ${choice("Asset", asset, setAsset, [...money.map((one) => [one.asset, one.name]), ["", "Everything"]])}
      ${choice("Period", month, setMonth, [["", "Any time"], ...months().map((first) =>
        [first.getTime(), first.toLocaleDateString("en-GB", { month: "long", year: "numeric" })])])}</form>
    <table class="statement">
    <thead><tr><th scope="col">Time</th><th scope="col">With</th><th scope="col" class="number">Out</th>
      <th scope="col" class="number">In</th>${asset && html`<th scope="col" class="number">Balance</th>`}</tr></thead>
    ${[...days].map(([name, entries]) => html`<tbody key=${name}>
      <tr class="group"><th scope="rowgroup" colspan=${asset ? 5 : 4}>${name}</th></tr>
      ${entries.map((item) => html`<${Entry} key=${item.id} item=${item} id=${id} asset=${asset}/>`)}</tbody>`)}</table>
    ${items?.length === 0 && html`<p>Nothing${month ? " in this month" : " yet"}.</p>`}
    <${More} onClick=${more}>Earlier<//><//>`;
}

const LINES_MAX = 10000; // of a file; a period makes it shorter

/** The statement as a table for other programs, with one line for each change of a balance. */
async function download(id, query) {
  const lines = [["time", "transaction", "asset", "change", "balance", "with", "name", "memo"]];
  const rest = new URLSearchParams(query);
  rest.set("limit", 100);
  for (let page; lines.length < LINES_MAX && page?.next_cursor !== null; rest.set("cursor", page.next_cursor)) {
    page = await ask(`/v1/accounts/${id}/transactions?${rest}`);
    for (const item of page.items) {
      for (const own of item.changes.filter((one) => one.account === id)) {
        const other = otherOf(item, own);
        const plain = (amount) => amount && units(amount.replace("-", ""), item.decimals[own.asset]).replaceAll(",", "");
        lines.push([new Date(item.time_ms).toISOString(), item.id, own.asset,
          (own.amount.startsWith("-") ? "-" : "") + plain(own.amount), plain(item.balance),
          other, item.parties[other]?.name, item.memo]);
      }
    }
  }
  // A memo that begins like a formula must not become one in a spreadsheet.
  const cell = (value) => `"${String(value ?? "").replaceAll('"', '""').replace(/^[=+@\t\r]|^-(?![\d.]+$)/, "'$&")}"`;
  const file = new Blob([lines.map((line) => line.map(cell).join(",")).join("\r\n")], { type: "text/csv" });
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(file), download: "statement.csv" });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
}

/** With whom a change of a balance was: who got what went out, or gave what came in. */
function otherOf(item, { account, asset, amount }) {
  const moves = item.events.filter((one) => one.asset === asset && ["transferred", "delivered"].includes(one.type))
    .map((one) => ({ from: one.source ?? one.giver, to: one.to }))
    .filter((move) => move.from !== move.to);
  const [own, other] = amount.startsWith("-") ? ["from", "to"] : ["to", "from"];
  return moves.find((move) => move[own] === account)?.[other];
}

function Entry({ item, id, asset }) {
  const own = item.changes.filter((one) => one.account === id && (!asset || one.asset === asset));
  const other = own.length && otherOf(item, own[0]);
  const side = (isOut) => own.filter((one) => one.amount.startsWith("-") === isOut)
    .map((one) => html`<div>${change(one.amount, item.decimals[one.asset])}${!asset && ` ${codeOf(one.asset)}`}</div>`);
  return html`<tr>
    <td><a class="opens" href="/tx/${item.id}">
      <time>${new Date(item.time_ms).toTimeString().slice(0, 5)}</time></a></td>
    <td>${other ? html`<${Account} address=${other} parties=${item.parties}/>`
      : sentence(item, { isHeading: true })}
      ${item.memo && html`<span class="memo">${item.memo}</span>`}
      ${item.status === "failed" && html`<span class="memo bad">failed: ${item.code}</span>`}</td>
    <td class="number">${side(true)}</td><td class="number in">${side(false)}</td>
    ${asset && html`<td class="number balance">${item.balance && units(item.balance, item.decimals[asset])}</td>`}</tr>`;
}
