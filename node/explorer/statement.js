// The statement on an account's page: its debits and credits, with filters and a CSV download.
import { html, useMemo, useRef, useState } from "./vendor/preact-htm.js";
import { usePagedList } from "./api.js";
import { Account, HistoryStart, ListEnd, Quote, Section, Shortened, useHistoryStartMs } from "./components.js";
import {
  TIME_ZONE,
  formatAmount,
  formatChange,
  formatDate,
  formatDateTime,
  formatNumber,
} from "./format.js";
import { TransactionList, dateColumn } from "./lists.js";
import { LineTotals } from "./statement-totals.js";
import { useVisitState } from "./visit.js";

const ALL_DATES = { value: "", label: "All dates" };
const ALL_ASSETS = "";
/** The choice that lists transactions instead, including those that failed or moved nothing. */
const ALL_TRANSACTIONS = "transactions";
/** The first page is reloaded after each block, and a whole transaction is much larger than a line. */
const TRANSACTIONS_PER_PAGE = 20;
/** The node sends no more than this. */
const LINES_PER_PAGE = 100;
/** One press of "Show earlier" loads this many pages. */
const PAGES_PER_LOAD = 5;
const MONTH_PATTERN = /^2\d{3}-(0[1-9]|1[0-2])$/;
const PARTIAL_NOTE = "No final block has reached the end of this month yet, so more lines may follow.";
const STATEMENT_NOTE = "It lists only debits and credits, so failed payments are not in it.";

/** A transfer needs no label, and the node describes the lines of settlements and court orders. */
const KIND_LABELS = { mint: "Issued", burn: "Burned" };

/**
 * The statement of an account, newest first. The node computes the lines and the CSV file.
 * A change of `height` refreshes the list. `status` is the response of /v1/status.
 *
 * The filters are in the page's URL, as in `?asset=issuer/MYR&month=2027-01`.
 */
export function Statement({ address, height, balances, status }) {
  // The default stays the same even if another balance becomes the largest.
  const [defaultChoice] = useVisitState("asset", balances[0]?.asset ?? ALL_TRANSACTIONS);
  const [filters, setFilters] = useUrlQuery({ asset: defaultChoice, month: ALL_DATES.value });
  const assetOptions = [
    ...balances.map((balance) => ({ value: balance.asset, label: balance.asset })),
    { value: ALL_ASSETS, label: "All assets" },
    { value: ALL_TRANSACTIONS, label: "All activity" },
  ];
  const periodOptions = [ALL_DATES, ...useMonthsOfHistory(status, filters.month)];
  const period = periodOptions.find(({ value }) => value === filters.month);
  // The URL can also name a title or an asset that is not listed. The node reports an unknown one.
  const assetLabel = assetOptions.find(({ value }) => value === filters.asset)?.label ?? filters.asset;

  const showsTransactions = filters.asset === ALL_TRANSACTIONS;
  const statementAsset = showsTransactions ? ALL_ASSETS : filters.asset;
  const query = period && buildQuery(statementAsset, period);
  const route = showsTransactions ? "transactions" : "statement";
  const pageSize = showsTransactions ? TRANSACTIONS_PER_PAGE : LINES_PER_PAGE;
  const path = period ? `/v1/accounts/${address}/${route}?limit=${pageSize}&${query}` : null;
  const list = usePagedList(path, height, PAGES_PER_LOAD);

  const label = fileLabel(statementAsset, filters.month);
  const downloadLink = html`
    <a class="button quiet" href="v1/accounts/${address}/statement.csv?${query}&label=${label}" download>
      ${showsTransactions ? "Download statement (CSV)" : "Download CSV"}
    </a>`;
  const rows = showsTransactions
    ? html`<${TransactionList} transactions=${list.items} lastColumn=${dateColumn} pageSubject=${address} />`
    : html`<${Lines} lines=${list.items ?? []} namesAssets=${filters.asset === ALL_ASSETS} />`;
  const isEmpty = list.items?.length === 0 && !list.loadMore;
  const emptyText = filters.month ? "Nothing was found in this month." : "Nothing was found.";
  // Later blocks can change a month that has ended only by ending one of its settlements.
  const hasMonthEnded = period !== ALL_DATES && list.firstPage?.is_partial === false;
  if (hasMonthEnded && list.items.every((line) => line.outcome !== "open")) list.refresh = null;
  const content = html`
    <p>
      <b class="asset">${assetLabel}</b>. Period: ${period?.label}. Time zone: ${TIME_ZONE}.${" "}
      <span class="muted">The CSV file has times in UTC.${showsTransactions && ` ${STATEMENT_NOTE}`}</span>
    </p>
    <${Coverage} period=${period} list=${list} />
    ${!showsTransactions && html`<${LineTotals} key="totals ${path}" list=${list} showsBalances=${!hasBalances(list)} />`}
    ${rows}
    ${isEmpty && html`<p>${emptyText}</p>`}`;
  // The warning above the rows is not repeated below them, unless a later page has changed it.
  const firstHeight = list.firstPage?.first_height;
  const hasWarned = firstHeight > 0 && firstHeight === list.lastPage.first_height;
  const endsWithNote = period === ALL_DATES && !hasWarned;
  const isMonthPruned = period !== ALL_DATES && list.error?.code === "pruned";
  const ending = isMonthPruned
    ? html`<${PrunedMonth} period=${period} error=${list.error} />`
    : html`<${ListEnd} key=${path} list=${list} label="Show earlier" isHistory=${endsWithNote} />`;

  return html`<${Section} title="Statement" note=${list.items && downloadLink}>
    <form class="filters">
      <${Select}
        label="Asset"
        options=${assetOptions}
        value=${filters.asset}
        onSelect=${(asset) => setFilters({ ...filters, asset })}
      />
      <${Select}
        label="Period"
        options=${periodOptions}
        value=${filters.month}
        onSelect=${(month) => setFilters({ ...filters, month })}
      />
    </form>
    ${!period && html`<${UnknownMonth} text=${filters.month} status=${status} />`}
    ${list.items && content}
    ${ending}
  <//>`;
}

/** Like `useState` for an object of strings, which are also kept in the query of the page's URL. */
function useUrlQuery(defaults) {
  const [values, setValues] = useState({
    ...defaults,
    ...Object.fromEntries(new URLSearchParams(location.search)),
  });
  function setQuery(newValues) {
    history.replaceState(history.state, "", `${location.pathname}?${new URLSearchParams(newValues)}`);
    setValues(newValues);
  }
  return [values, setQuery];
}

/** Build the query for the node. An empty `asset` stands for all assets. */
function buildQuery(asset, period) {
  const query = new URLSearchParams();
  if (asset) query.set("asset", asset);
  if (period === ALL_DATES) return query;
  query.set("from", period.startMs);
  query.set("to", period.endMs);
  return query;
}

/** Return the end of the CSV file's name, such as "issuer-MYR-2027-01". */
function fileLabel(asset, month) {
  return `${asset || "all-assets"}-${month || "all-dates"}`.replace(/[^A-Za-z0-9]+/g, "-");
}

/** Return the option for the month that contains a time, in the browser's zone. */
function monthAt(timeMs) {
  const date = new Date(timeMs);
  const year = date.getFullYear();
  const month = date.getMonth();
  return {
    value: `${year}-${String(month + 1).padStart(2, "0")}`,
    label: date.toLocaleDateString("en-GB", { month: "long", year: "numeric" }),
    startMs: new Date(year, month).getTime(),
    endMs: new Date(year, month + 1).getTime(),
  };
}

/**
 * Return an option for each month of the node's history, newest first. The `chosen` month is included
 * even if that node has pruned it, because the statement may come from another node.
 */
function useMonthsOfHistory(status, chosen) {
  // The next status may be from a node with a shorter history, and must not change an open list.
  const earliestMs = useRef(Infinity);
  earliestMs.current = Math.min(earliestMs.current, status.first_time_ms);
  const first = monthAt(earliestMs.current);
  const latestMs = Math.max(status.now_ms, status.time_ms);
  const months = [];
  for (let month = first; month.startMs <= latestMs; month = monthAt(month.endMs)) months.unshift(month);
  const isChosenPruned = status.first_height > 0 && MONTH_PATTERN.test(chosen) && chosen < first.value;
  if (isChosenPruned) months.push(monthAt(Date.parse(`${chosen}-01T12:00`)));
  return months;
}

function UnknownMonth({ text, status }) {
  return html`
    <p class="bad" role="alert">
      The address asks for the month <${Quote} text=${text} />, which is not a month of this node's
      history. Choose a period from the list.
    </p>
    <${HistoryStart} page=${status} />`;
}

function PrunedMonth({ period, error }) {
  return html`
    <p class="bad" role="alert">
      This node cannot show ${period.label}, because its history does not reach back to the start of
      that month. Choose “All dates” to see all lines that this node has.
    </p>
    <${HistoryStart} page=${error} />`;
}

/**
 * Return whether the node's opening and closing balances fit all lines. It gives them for a single
 * asset, and a later page can come from a node whose history begins at another block.
 */
function hasBalances({ firstPage, lastPage }) {
  return Boolean(firstPage?.opening_balance) && firstPage.from_height === lastPage.from_height;
}

/** The balances of the period, and what the statement lacks. `list` is from `usePagedList`. */
function Coverage({ period, list }) {
  const { firstPage: page, lastPage } = list;
  const isMonth = period !== ALL_DATES;
  const historyStartMs = useHistoryStartMs(lastPage);
  // A node refuses a month whose start it has pruned, so only the start of the chain cuts one short.
  const lacksStart = isMonth ? period.startMs < historyStartMs : lastPage.first_height > 0;
  const isPartOfMonth = isMonth && lacksStart && historyStartMs < period.endMs;
  return html`
    ${isPartOfMonth && html`<p>This statement covers only part of the month.</p>`}
    ${lacksStart && html`<${HistoryStart} page=${lastPage} />`}
    ${hasBalances(list) && html`<${Balances} page=${page} />`}
    ${page.is_partial && html`<p class="muted">${PARTIAL_NOTE}</p>`}`;
}

/** Return [date, lines] pairs, keeping the order of the lines. */
function groupByDate(lines) {
  const groups = new Map();
  for (const line of lines) {
    const day = new Date(line.time_ms).toDateString(); // `formatDate` is too slow for every line.
    if (!groups.has(day)) groups.set(day, []);
    groups.get(day).push(line);
  }
  return [...groups.values()].map((linesOfDay) => [formatDate(linesOfDay[0].time_ms), linesOfDay]);
}

/** A list of options. A `value` that is not among them is shown too, but cannot be chosen. */
function Select({ label, options, value, onSelect }) {
  const isListed = options.some((option) => option.value === value);
  const onChange = (event) => onSelect(event.target.value);
  // At each redraw, Preact rewrites an option that has children. Firefox then forgets the keyboard's
  // place in the open list. The property `text` is written only when it changes.
  return html`<select class="field" aria-label=${label} value=${value} onChange=${onChange}>
    ${!isListed && html`<option value=${value} text=${value} disabled />`}
    ${options.map((option) => html`<option value=${option.value} text=${option.label} />`)}
  </select>`;
}

function Balances({ page }) {
  const opening = formatAmount(page.opening_balance, page.decimals);
  const closing = formatAmount(page.closing_balance, page.decimals);
  const note = page.is_partial ? ` so far, at block ${formatNumber(page.to_height)}` : "";
  const began = page.chain_began_ms;
  let when = began ? ` when this chain began (${formatDateTime(began)})` : "";
  if (page.omits_pruned_blocks) when = ` before block ${formatNumber(page.from_height)}`;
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
  // The page is redrawn at each poll, and "Show totals" can load thousands of lines.
  const days = useMemo(() => groupByDate(lines).map(renderDay), [lines[0], lines.at(-1), namesAssets]);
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
    ${days}
  </table>`;
}

/** A row is drawn only once, however many lines are loaded after it. */
function Line({ line, namesAsset }) {
  return useMemo(() => renderRow(line, namesAsset), [line, namesAsset]);
}

function renderRow(line, namesAsset) {
  const { counterparty, decimals } = line;
  const hoursAndMinutes = new Date(line.time_ms).toTimeString().slice(0, 5);
  const amount = formatChange(line.amount, decimals);
  const isDebit = line.amount.startsWith("-");
  const parties = { [counterparty]: { name: line.counterparty_name } };
  const label = line.settlement
    ? html`<a href="settlement/${line.settlement}">${line.description}</a>`
    : KIND_LABELS[line.kind];
  const memo = line.memo && html`Memo: <${Quote} text=${line.memo} />`;
  const shortKey = html`<span class="whole-if-wide" title=${line.idempotency_key}><${Shortened} value=${line.idempotency_key} /></span>`;
  const key = line.idempotency_key && html`Idempotency key: <${Quote} text=${shortKey} />`;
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
