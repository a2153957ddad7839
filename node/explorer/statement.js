// The statement on an account's page: a table of its transactions, with filters and a CSV export.
import { html, useState } from "./vendor/preact-htm.js";
import { request, usePagedList } from "./api.js";
import { nowMs } from "./clock.js";
import { Account, LoadMore, Section } from "./components.js";
import { formatAmount, formatChange, formatDate } from "./format.js";
import { Sentence } from "./sentences.js";

const SELECTABLE_MONTHS = 12;
/** The export stops after about this many lines. Selecting a period gives a shorter file. */
const CSV_LINES_MAX = 10_000;

/**
 * The transactions of an account, newest first. When one asset is selected, only the transactions
 * that changed the account's balance of that asset are listed, each with the resulting balance.
 * A change of `height` refreshes the list.
 */
export function Statement({ address, height, balances }) {
  const [asset, setAsset] = useState(balances[0]?.asset ?? "");
  const [monthStartMs, setMonthStartMs] = useState("");
  const query = buildQuery(asset, monthStartMs);
  const { items, loadMore } = usePagedList(`/v1/accounts/${address}/transactions?${query}`, height);

  const assetOptions = [
    ...balances.map((balance) => ({ value: balance.asset, label: balance.asset })),
    { value: "", label: "All activity" },
  ];
  const periodOptions = [{ value: "", label: "All dates" }, ...recentMonths()];
  const emptyText = monthStartMs ? "No transactions in this month." : "No transactions yet.";
  const downloadButton = html`
    <button class="button quiet" type="button" onClick=${() => downloadCsv(address, query)}>
      Download CSV
    </button>`;
  const renderEntry = (entry) =>
    html`<${Entry} key=${entry.id} transaction=${entry} address=${address} asset=${asset} />`;
  const renderDay = ([date, entries]) => html`
    <tbody key=${date}>
      <tr class="group"><th scope="rowgroup" colspan=${asset ? 5 : 4}>${date}</th></tr>
      ${entries.map(renderEntry)}
    </tbody>`;

  return html`<${Section} title="Statement" note=${downloadButton}>
    <form class="filters">
      <${Select} label="Asset" options=${assetOptions} value=${asset} onSelect=${setAsset} />
      <${Select}
        label="Period"
        options=${periodOptions}
        value=${monthStartMs}
        onSelect=${setMonthStartMs}
      />
    </form>
    <table class="statement">
      <thead>
        <tr>
          <th scope="col">Time</th>
          <th scope="col">Counterparty</th>
          <th scope="col" class="number">Out</th>
          <th scope="col" class="number">In</th>
          ${asset && html`<th scope="col" class="number">Balance</th>`}
        </tr>
      </thead>
      ${groupByDate(items ?? []).map(renderDay)}
    </table>
    ${items?.length === 0 && html`<p>${emptyText}</p>`}
    <${LoadMore} onClick=${loadMore} label="Show earlier" />
  <//>`;
}

/** Build the query for the two filters. An empty string means that a filter is not set. */
function buildQuery(asset, monthStartMs) {
  const query = new URLSearchParams({ limit: 20 });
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

/** Return [date, transactions] pairs, keeping the order of the transactions. */
function groupByDate(transactions) {
  const groups = new Map();
  for (const transaction of transactions) {
    const date = formatDate(transaction.time_ms);
    if (!groups.has(date)) groups.set(date, []);
    groups.get(date).push(transaction);
  }
  return [...groups];
}

function Select({ label, options, value, onSelect }) {
  const onChange = (event) => onSelect(event.target.value);
  return html`<select class="field" aria-label=${label} value=${value} onChange=${onChange}>
    ${options.map((option) => html`<option value=${option.value}>${option.label}</option>`)}
  </select>`;
}

const isDebit = (change) => change.amount.startsWith("-");

/** Return the payee of a debit or the payer of a credit, or undefined if there is none. */
function findCounterparty(transaction, change) {
  for (const event of transaction.events) {
    const isMovement = event.type === "transferred" || event.type === "delivered";
    if (!isMovement || event.asset !== change.asset) continue;
    // A transfer names its payer `source`, and a settlement's delivery names it `giver`.
    const payer = event.source ?? event.giver;
    const payee = event.to;
    if (payer === payee) continue; // A cancelled settlement returns the assets to their owner.
    if (isDebit(change) && payer === change.account) return payee;
    if (!isDebit(change) && payee === change.account) return payer;
  }
  return undefined;
}

/** One row of the statement. `asset` is the selected asset, or "" for all activity. */
function Entry({ transaction, address, asset }) {
  const { decimals, parties } = transaction;
  const changes = transaction.changes.filter(
    (change) => change.account === address && (!asset || change.asset === asset),
  );
  const debits = changes.filter(isDebit);
  const credits = changes.filter((change) => !isDebit(change));
  const counterparty = changes.length > 0 && findCounterparty(transaction, changes[0]);
  const description = counterparty
    ? html`<${Account} address=${counterparty} parties=${parties} />`
    : html`<${Sentence} transaction=${transaction} />`;
  const hoursAndMinutes = new Date(transaction.time_ms).toTimeString().slice(0, 5);
  const balance = transaction.balance && formatAmount(transaction.balance, decimals[asset]);
  const hasFailed = transaction.status === "failed";

  function renderChange(change) {
    const amount = formatChange(change.amount, decimals[change.asset]);
    return html`<div>${asset ? amount : `${amount} ${change.asset}`}</div>`;
  }

  return html`<tr>
    <td><a class="row-link" href="tx/${transaction.id}"><time>${hoursAndMinutes}</time></a></td>
    <td>
      ${description}
      ${transaction.memo && html`<span class="memo">${transaction.memo}</span>`}
      ${hasFailed && html`<span class="memo bad">Failed: ${transaction.code}</span>`}
    </td>
    <td class="number">${debits.map(renderChange)}</td>
    <td class="number credit">${credits.map(renderChange)}</td>
    ${asset && html`<td class="number balance">${balance}</td>`}
  </tr>`;
}

// --- CSV export ----------------------------------------------------------------------------------

const CSV_COLUMNS = ["time", "transaction", "asset", "change", "balance", "with", "name", "memo"];

/** Download the statement with its current filters, with one line per balance change. */
async function downloadCsv(address, filters) {
  const lines = [CSV_COLUMNS];
  const query = new URLSearchParams(filters);
  query.set("limit", 100);
  while (lines.length < CSV_LINES_MAX) {
    const page = await request(`/v1/accounts/${address}/transactions?${query}`);
    for (const transaction of page.items) {
      const changes = transaction.changes.filter((change) => change.account === address);
      lines.push(...changes.map((change) => csvLine(transaction, change)));
    }
    if (page.next_cursor === null) break;
    query.set("cursor", page.next_cursor);
  }

  const text = lines.map((line) => line.map(csvCell).join(",")).join("\r\n");
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type: "text/csv" }));
  link.download = "statement.csv";
  link.click();
  // Give the browser a second to start the download before the data is released.
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
}

/** Return the values of CSV_COLUMNS for one balance change. */
function csvLine(transaction, change) {
  const decimals = transaction.decimals[change.asset];
  const plainAmount = (minorUnits) => formatAmount(minorUnits, decimals).replaceAll(",", "");
  const sign = isDebit(change) ? "-" : "";
  const counterparty = findCounterparty(transaction, change);
  return [
    new Date(transaction.time_ms).toISOString(),
    transaction.id,
    change.asset,
    sign + plainAmount(change.amount.replace("-", "")),
    transaction.balance && plainAmount(transaction.balance),
    counterparty,
    transaction.parties[counterparty]?.name,
    transaction.memo,
  ];
}

/** Matches text that a spreadsheet would run as a formula. A negative number is not a formula. */
const FORMULA_START = /^[=+@\t\r]|^-(?![\d.]+$)/;

/** Quote a value. Prefix a formula with an apostrophe, to prevent CSV injection through a memo. */
function csvCell(value) {
  const text = String(value ?? "").replaceAll('"', '""');
  return FORMULA_START.test(text) ? `"'${text}"` : `"${text}"`;
}
