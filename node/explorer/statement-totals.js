// The number of lines of a statement, and the money that they moved in and out.
import { html, useLayoutEffect, useState } from "./vendor/preact-htm.js";
import { Amount } from "./components.js";
import { asSentence, formatCount, isTitle } from "./format.js";

const RETURNED_NOTE = "An amount that was locked counts as out, and again as in if it was returned.";

/** Add up the credits and the debits of each asset, in minor units. The lines are newest first. */
function sumByAsset(lines) {
  const sums = new Map();
  for (const { asset, decimals, amount, balance } of lines) {
    if (!sums.has(asset)) sums.set(asset, { asset, decimals, credits: 0n, debits: 0n, closing: balance });
    const change = BigInt(amount);
    sums.get(asset).opening = BigInt(balance) - change;
    if (change < 0n) sums.get(asset).debits -= change;
    else sums.get(asset).credits += change;
  }
  return [...sums.values()];
}

/**
 * `list` is from `usePagedList`. A sum of some of its pages could be taken for the total.
 * `showsBalances` adds each asset's balance before its first line and after its last.
 */
export function LineTotals({ list: { items: lines, loadMore, firstPage, lastPage }, showsBalances }) {
  if (loadMore) return html`<${LoadAll} loadMore=${loadMore} lineCount=${lines.length} />`;
  if (lines.length === 0) return null;
  function renderSum({ asset, decimals, credits, debits, opening, closing }) {
    const inAsset = (amount) => html`<${Amount} amount=${amount} asset=${asset} decimals=${{ [asset]: decimals }} />`;
    const balances = html`<span class="memo">Opening balance ${inAsset(opening)}, closing balance ${inAsset(closing)}</span>`;
    return html`<p>
      ${isTitle(asset) ? "Shares" : "Money"} in ${inAsset(credits)}, out ${inAsset(debits)} ${showsBalances && balances}
    </p>`;
  }
  let extent = firstPage.is_partial ? "in this period so far" : "in this period";
  if (lastPage.omits_pruned_blocks) extent = "in the blocks that this node has";
  return html`<div class="totals">
    <p><b>${formatCount(lines.length, "line")}</b> ${extent}</p>
    ${sumByAsset(lines).map(renderSum)}
    ${lines.some(({ kind }) => ["lock", "release"].includes(kind)) && html`<p class="muted">${RETURNED_NOTE}</p>`}
  </div>`;
}

/**
 * The button that calls `loadMore` until the list is whole. A busy account can have more lines than a
 * browser can hold, so the user can stop it. It also stops when it is no longer on the page.
 */
function LoadAll({ loadMore, lineCount }) {
  // Each new `step` that `isLoading` makes one call.
  const [step, setStep] = useState({ isLoading: false });
  const { isLoading, error } = step;
  useLayoutEffect(() => {
    if (!isLoading) return undefined;
    let isStopped = false;
    loadMore()
      .then(() => ({ isLoading: true }), (caught) => ({ isLoading: false, error: caught }))
      .then((next) => isStopped || setStep(next));
    return () => (isStopped = true);
  }, [step]);
  const note = isLoading ? `Loading… ${formatCount(lineCount, "line")} so far.` : "The totals need all earlier lines.";
  return html`
    <p class="actions load-all">
      <button class="button" type="button" onClick=${() => setStep({ isLoading: !isLoading })}>
        ${isLoading ? "Stop" : "Show totals"}
      </button>
      <span class="muted">${note}</span>
    </p>
    ${error && html`<p class="bad" role="alert">${asSentence(error.message)}</p>`}`;
}
