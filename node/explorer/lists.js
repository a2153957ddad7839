// Lists of transactions and blocks, with one clickable row per item.
import { html } from "./vendor/preact-htm.js";
import { formatAge, formatCount, formatDate, formatNumber } from "./format.js";
import { Sentence } from "./sentences.js";
import { SignerSeats } from "./validators.js";

/** The default `lastColumn` of TransactionList: the age of the block, or the time spent pending. */
function ageColumn(transaction) {
  return html`<time>${formatAge(transaction.time_ms ?? transaction.times?.received_ms)}</time>`;
}

/** An alternative `lastColumn` for TransactionList: the date of the block. */
export function dateColumn(transaction) {
  return html`<time class="date">${formatDate(transaction.time_ms)}</time>`;
}

/** A list of transactions. `lastColumn` is a function that renders the right end of each row. */
export function TransactionList({ transactions = [], lastColumn = ageColumn }) {
  const renderRow = (transaction) => html`
    <li key=${transaction.id}>
      <span><${Sentence} transaction=${transaction} isRow /></span>${" "}
      <span>${lastColumn(transaction)}</span>
    </li>`;
  return html`<ol class="rows transactions">${transactions.map(renderRow)}</ol>`;
}

export function BlockList({ blocks, validators }) {
  const renderRow = (block) => html`
    <li key=${block.height}>
      <a class="row-link" href="block/${block.height}">${formatNumber(block.height)}</a>
      <${SignerSeats} validators=${validators} signers=${block.signers} />
      <span class="muted">${formatCount(block.transaction_count, "transaction")}</span>${" "}
      <time>${formatAge(block.time_ms)}</time>
    </li>`;
  return html`<ol class="rows blocks">${blocks.map(renderRow)}</ol>`;
}
