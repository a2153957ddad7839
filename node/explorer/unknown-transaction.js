// The page of a transaction that the node does not know. It gives the advice of `mbi tx wait`.
import { html } from "./vendor/preact-htm.js";
import { Facts, HistoryStart, Id, Section, StatusLabel } from "./components.js";
import { asSentence, formatCommandTime } from "./format.js";

/** No network lets a block include a transaction earlier than this before its expiry. */
const VALIDITY_WINDOW_MS_MAX = 600_000;

const instant = (ms) => html`<span class="instant">${formatCommandTime(ms)}</span>`;

/**
 * `status` must be a response of /v1/status from before the lookup of the transaction, so that the
 * lookup has covered every block up to the time in it.
 */
export function UnknownTransaction({ id, transaction, status }) {
  const mayBePruned = transaction.first_height > 0;
  const rows = [
    ["Id", html`<${Id} value=${id} label="transaction id" showAll />`],
    ["Network", status.network],
    ["Chain id", html`<${Id} value=${status.chain_id} label="chain id" />`],
  ];
  const notReady = `This node is not ready, and may lack the latest blocks. ${asSentence(status.reason)}`;
  return html`
    <h1>This node has no record of this transaction</h1>
    <${StatusLabel}>Unknown<//>
    <p class="lead">
      The transaction is in no block of this node. If it was rejected or is a duplicate, the response to
      its submission had the reason. It may also have expired and been forgotten, be pending at another
      node, or never have been submitted.
      If this is the hash of a document, check the document under <a href="verify">Verify</a> instead.
    </p>
    ${!status.ready && html`<p class="lead bad">${notReady}</p>`}
    <div class="columns">
      <div>
        <${Section} title="If you are the payer">
          <p><b>Do not simply pay again, because both payments could go through.</b></p>
          <p>
            To get a definite answer, submit the same signed file again if you have one (never the
            draft). If the transaction had an idempotency key, you can instead repeat it with that key.
          </p>
          ${mayBePruned ? PRUNED_ADVICE : html`<${ExpiryRule} transaction=${transaction} status=${status} />`}
          <${HistoryStart} page=${transaction} format=${instant} />
        <//>
      </div>
      <aside><${Section} title="Details"><${Facts} rows=${rows} /><//></aside>
    </div>`;
}

const PRUNED_ADVICE = html`<p>
  <b>This node cannot rule out that the transaction succeeded</b>, because it lacks the earlier blocks.
  Do not sign it again without its key on this node's word, even if it has expired.
</p>`;

function ExpiryRule({ transaction, status }) {
  const latestOldExpiryMs = transaction.first_time_ms + VALIDITY_WINDOW_MS_MAX;
  const later = status.ready ? "come back when a block is dated after it" : "ask another node, because this one is not ready";
  const oldChainStep = html`<li>
    Check that the expiry is after <b>${instant(latestOldExpiryMs)}</b>. Otherwise the
    transaction may belong to an old chain that this one continues from an export, and may have paid
    there. Ask the operators to look it up before you sign it again or refund it.
  </li>`;
  return html`
    <p>If you can do neither, or the node rejects the repeat, decide by the transaction's expiry:</p>
    <ol class="steps">
      <li>
        Find the expiry. This page shows it only while a transaction is pending. The error of the
        submission and <code>mbi tx decode</code> print it in UTC, like the times below.
      </li>
      <li>
        Compare it with the time of this node's latest block, <b>${instant(status.time_ms)}</b>.
        If the expiry is not earlier, it may still succeed, so ${later}.
      </li>
      ${!status.dev && oldChainStep}
      <li>Check that the id is exact, and that the transaction was signed for this network.</li>
      <li>
        If it passes all these checks, it has had no effect on this chain and never will. You may then sign
        it again, with the same idempotency key if it had one.
      </li>
    </ol>`;
}
