// Lists of transactions and blocks, with one clickable row per item.
import { html } from "./vendor/preact-htm.js";
import { ScreenOrPaper, StatusLabel } from "./components.js";
import { formatAge, formatCount, formatDate, formatDateTime, formatNumber, shortId } from "./format.js";
import { Sentence, isProven } from "./sentences.js";
import { SignerSeats } from "./validators.js";

function Age({ ms }) {
  return html`<time><${ScreenOrPaper} screen=${formatAge(ms)} paper=${formatDateTime(ms)} /></time>`;
}

/** The default `lastColumn` of TransactionList: the age of the block, or the time spent pending. */
function ageColumn(transaction) {
  return html`<${Age} ms=${transaction.time_ms ?? transaction.times?.received_ms} />`;
}

/** An alternative `lastColumn` for TransactionList: the date of the block. */
export function dateColumn(transaction) {
  return html`<time class="date">${formatDate(transaction.time_ms)}</time>`;
}

/** The labels of the transactions that are in a final block, but had no effect. */
const ROW_LABELS = {
  failed: () => html`<${StatusLabel} tone="bad">Failed<//>`,
  duplicate: () => html`<${StatusLabel}>Duplicate<//>`,
};

/**
 * A list of transactions. `lastColumn` is a function that renders the right end of each row, and
 * `pageSubject` is the address or id of the account, asset or settlement whose history this is.
 */
export function TransactionList({ transactions = [], lastColumn = ageColumn, pageSubject }) {
  const renderRow = (transaction) => html`
    <li key=${transaction.id}>
      <span>
        ${ROW_LABELS[transaction.status]?.()}${" "}
        <${Sentence} transaction=${transaction} pageSubject=${pageSubject} isRow />
        ${!isProven(transaction.sender, transaction) &&
        html` <span class="memo">This does not prove who sent it.</span>`}
      </span>${" "}
      <span><span class="id">${shortId(transaction.id)}</span> ${lastColumn(transaction)}</span>
    </li>`;
  return html`<ol class="rows transactions">${transactions.map(renderRow)}</ol>`;
}

/** A list of blocks. `network` is the response of /v1/consensus. */
export function BlockList({ blocks, network }) {
  function renderSigners({ epoch, signers }) {
    if (signers.length === 0) return html`<span class="small">no certificate of its own</span>`;
    // The seats are those of today's validators, and another epoch may have had others.
    if (epoch !== network.epoch)
      return html`<span class="small">${formatCount(signers.length, "signature")}</span>`;
    return html`<${SignerSeats} validators=${network.validators} signers=${signers} />`;
  }
  const renderRow = (block) => html`
    <li key=${block.height}>
      <a class="row-link" href="block/${block.height}">${formatNumber(block.height)}</a>
      ${renderSigners(block)}
      <span class="muted">${formatCount(block.transaction_count, "transaction")}</span>${" "}
      <${Age} ms=${block.time_ms} />
    </li>`;
  return html`<ol class="rows blocks">${blocks.map(renderRow)}</ol>`;
}
