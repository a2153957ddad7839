// The statement on an account's page: its debits and credits, with filters and a CSV download.
import { html, useState } from "./vendor/preact-htm.js";
import { usePagedList } from "./api.js";
import { nowMs } from "./clock.js";
import { Account, ListEnd, Quote, Section } from "./components.js";
import { formatAmount, formatChange, formatDate, formatDateTime } from "./format.js";
import { TransactionList, dateColumn } from "./lists.js";
import { useLive } from "./live.js";

const SELECTABLE_MONTHS = 12;
const ALL_ASSETS = "";
/** The choice that lists transactions instead, including those that failed or moved nothing. */
const ALL_TRANSACTIONS = "transactions";
const PARTIAL_NOTE = "No final block has reached the end of this month yet, so more lines may follow.";

/** A transfer needs no label, and the node describes the lines of settlements and court orders. */
const KIND_LABELS = { mint: "Issued", burn: "Burned" };

/**
 * The statement of an account, newest first. The node computes the lines and the CSV file.
 * A change of `height` refreshes the list.
 */
export function Statement({ address, height, balances }) {
  const [choice, setChoice] = useState(balances[0]?.asset ?? ALL_TRANSACTIONS);
  const [monthStartMs, setMonthStartMs] = useState("");
  const showsTransactions = choice === ALL_TRANSACTIONS;
  const query = buildQuery(showsTransactions ? ALL_ASSETS : choice, monthStartMs);
  const route = showsTransactions ? "transactions" : "statement";
  const list = usePagedList(`/v1/accounts/${address}/${route}?limit=20&${query}`, height);

  const { status } = useLive();
  const reachesHistoryStart = !monthStartMs || Number(monthStartMs) <= status?.first_time_ms;

  const assetOptions = [
    ...balances.map((balance) => ({ value: balance.asset, label: balance.asset })),
    { value: ALL_ASSETS, label: "All assets" },
    { value: ALL_TRANSACTIONS, label: "All activity" },
  ];
  const periodOptions = [{ value: "", label: "All dates" }, ...recentMonths()];
  const isEmpty = list.items?.length === 0 && !list.loadMore;
  const emptyText = monthStartMs ? "Nothing was found in this month." : "Nothing was found.";
  const downloadLink = html`
    <a class="button quiet" href="v1/accounts/${address}/statement.csv?${query}" download>
      Download CSV
    </a>`;
  const content = showsTransactions
    ? html`<${TransactionList} transactions=${list.items} lastColumn=${dateColumn} pageSubject=${address} />`
    : html`<${Lines} lines=${list.items ?? []} namesAssets=${choice === ALL_ASSETS} />`;

  return html`<${Section} title="Statement" note=${downloadLink}>
    <form class="filters">
      <${Select} label="Asset" options=${assetOptions} value=${choice} onSelect=${setChoice} />
      <${Select}
        label="Period"
        options=${periodOptions}
        value=${monthStartMs}
        onSelect=${setMonthStartMs}
      />
    </form>
    ${monthStartMs && list.firstPage?.opening_balance && html`<${Totals} page=${list.firstPage} />`}
    ${list.firstPage?.is_partial && html`<p class="muted">${PARTIAL_NOTE}</p>`}
    ${content}
    ${isEmpty && html`<p>${emptyText}</p>`}
    <${ListEnd} list=${list} label="Show earlier" isHistory=${reachesHistoryStart} />
  <//>`;
}

/** Build the query for the two filters. An empty string means that a filter is not set. */
function buildQuery(asset, monthStartMs) {
  const query = new URLSearchParams();
  if (asset) query.set("asset", asset);
  if (monthStartMs) {
    const start = new Date(Number(monthStartMs));
    const end = new Date(start.getFullYear(), start.getMonth() + 1, 1);
    query.set("from", start.getTime());
    query.set("to", end.getTime());
  }
  return query;
}

/** Return options for the current month and the months before it, newest first. */
function recentMonths() {
  const now = new Date(nowMs());
  return Array.from({ length: SELECTABLE_MONTHS }, (_, monthsAgo) => {
    const start = new Date(now.getFullYear(), now.getMonth() - monthsAgo, 1);
    const label = start.toLocaleDateString("en-GB", { month: "long", year: "numeric" });
    return { value: start.getTime(), label };
  });
}

/** Return [date, lines] pairs, keeping the order of the lines. */
function groupByDate(lines) {
  const groups = new Map();
  for (const line of lines) {
    const date = formatDate(line.time_ms);
    if (!groups.has(date)) groups.set(date, []);
    groups.get(date).push(line);
  }
  return [...groups];
}

function Select({ label, options, value, onSelect }) {
  const onChange = (event) => onSelect(event.target.value);
  return html`<select class="field" aria-label=${label} value=${value} onChange=${onChange}>
    ${options.map((option) => html`<option value=${option.value}>${option.label}</option>`)}
  </select>`;
}

function Totals({ page }) {
  const opening = formatAmount(page.opening_balance, page.decimals);
  const closing = formatAmount(page.closing_balance, page.decimals);
  const note = page.is_partial ? " so far" : "";
  const began = page.chain_began_ms;
  const when = began ? ` when this chain began (${formatDateTime(began)})` : "";
  return html`<p class="muted">Opening balance ${opening}${when}, closing balance ${closing}${note}</p>`;
}

/** The table of lines. If it has several assets, `namesAssets` must be set. */
function Lines({ lines, namesAssets }) {
  function renderLine(line) {
    const key = `${line.height}-${line.index}-${line.line}`;
    return html`<${Line} key=${key} line=${line} namesAsset=${namesAssets} />`;
  }
  const renderDay = ([date, linesOfDay]) => html`
    <tbody key=${date}>
      <tr class="group"><th scope="rowgroup" colspan="5">${date}</th></tr>
      ${linesOfDay.map(renderLine)}
    </tbody>`;
  return html`<table class="statement">
    <thead>
      <tr>
        <th scope="col">Time</th>
        <th scope="col">Counterparty</th>
        <th scope="col" class="number">Out</th>
        <th scope="col" class="number">In</th>
        <th scope="col" class="number">Balance</th>
      </tr>
    </thead>
    ${groupByDate(lines).map(renderDay)}
  </table>`;
}

function Line({ line, namesAsset }) {
  const { counterparty, decimals } = line;
  const hoursAndMinutes = new Date(line.time_ms).toTimeString().slice(0, 5);
  const amount = formatChange(line.amount, decimals);
  const isDebit = line.amount.startsWith("-");
  const parties = { [counterparty]: { name: line.counterparty_name } };
  const label = line.settlement
    ? html`<a href="settlement/${line.settlement}">${line.description}</a>`
    : KIND_LABELS[line.kind];
  const memo = line.memo && html`Memo: <${Quote} text=${line.memo} />`;
  const key = line.idempotency_key && html`Idempotency key: <${Quote} text=${line.idempotency_key} />`;
  const orderedBy = line.ordered_by?.length > 0 && `Ordered by ${line.ordered_by.join(" and ")}`;
  const verb = line.outcome === "delivered" ? "Confirmed" : "Cancelled";
  const endedBy = line.ended_by?.length > 0 && `${verb} by ${line.ended_by.join(" and ")}`;
  const notes = [namesAsset && line.asset, counterparty && label, orderedBy, endedBy, memo, key].filter(Boolean);

  return html`<tr>
    <td><a class="row-link" href="tx/${line.transaction_id}"><time>${hoursAndMinutes}</time></a></td>
    <td>
      ${counterparty ? html`<${Account} address=${counterparty} parties=${parties} />` : label}
      ${notes.map((note) => html`<span class="memo">${note}</span>`)}
    </td>
    <td class="number">${isDebit && amount}</td>
    <td class="number credit">${!isDebit && amount}</td>
    <td class="number balance">${formatAmount(line.balance, decimals)}</td>
  </tr>`;
}
