// The list of all transactions in final blocks.
import { html } from "../vendor/preact-htm.js";
import { usePagedList } from "../api.js";
import { ListEnd, LoadingOrError, PauseButton, Section } from "../components.js";
import { TransactionList } from "../lists.js";
import { useRefreshKey } from "../live.js";

export default function TransactionsPage() {
  const list = usePagedList("/v1/transactions?limit=25", useRefreshKey());
  if (!list.items) return html`<${LoadingOrError} error=${list.error} />`;
  // The node searches a limited number of blocks for one page, and an idle network's are empty.
  const emptyText = list.loadMore
    ? "The latest blocks have no transactions."
    : "No transactions were found.";
  return html`
    <h1>Transactions</h1>
    <p class="lead">Every transaction in a final block is listed, including failures and duplicates.</p>
    <${Section} title="Newest first" note=${html`<${PauseButton} list=${list} />`}>
      <${TransactionList} transactions=${list.items} />
      ${list.items.length === 0 && html`<p>${emptyText}</p>`}
      <${ListEnd} list=${list} label="Show earlier" isHistory />
    <//>`;
}
