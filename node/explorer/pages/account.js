// The page of one account: its balances, its statement and its keys.
import { html } from "../vendor/preact-htm.js";
import { usePagedList, useResource } from "../api.js";
import {
  Amount,
  AssetLink,
  BlockLink,
  Expiry,
  Facts,
  Id,
  ListEnd,
  OrganisationId,
  Quote,
  STILL_LOCKED,
  Section,
} from "../components.js";
import { formatCount, formatNumber, isTitle, shortAddress } from "../format.js";
import { useLive, useRefreshKey } from "../live.js";
import { MissingObject } from "../missing-object.js";
import { Statement } from "../statement.js";

export default function AccountPage({ id }) {
  const { status } = useLive();
  const { data, error } = useResource(`/v1/accounts/${encodeURIComponent(id)}`, useRefreshKey());
  // The account's own response has only the start of a long list, which is then loaded separately.
  const useLongList = (isLong, path) =>
    usePagedList(isLong ? `/v1/accounts/${id}/${path}` : null, data?.height).unheld;
  const balanceList = useLongList(data?.has_more_balances, "balances?type=fungible&limit=100");
  const titleList = useLongList(data?.has_more_balances, "balances?type=title&limit=20");
  const lockedList = useLongList(data?.has_more_locked, "locked?limit=20");
  if (!data || !status) return html`<${MissingObject} noun="account" id=${id} error=${error} />`;

  const { account, height } = data;
  const balances = (balanceList.items ?? data.balances)
    .filter((balance) => !isTitle(balance.asset))
    .sort((a, b) => inAssetUnits(b) - inAssetUnits(a));
  // The API lists the shares in a title, such as a plot of land, among the balances.
  const titles = (data.has_more_balances ? (titleList.items ?? []) : data.balances).filter(
    (balance) => isTitle(balance.asset) && (balance.amount !== "0" || balance.locked !== "0"),
  );
  const lockedAmounts = data.has_more_locked ? (lockedList.items ?? []) : data.locked;
  // The largest balance is shown at the top, and the rest at the side.
  const [mainBalance, ...otherBalances] = balances;
  // A long list is read at a block of its own, and stays at that block after "Show more".
  const balanceHeight = balanceList.firstPage?.height ?? height;
  const mayHaveBalance = data.has_more_balances && (!balanceList.items || balanceList.loadMore);
  const isSuspended = account.status === "suspended";

  return html`
    <div class="halves">
      <div>
        <h1>${data.name ?? `Account ${shortAddress(id)}`}</h1>
        <p class="address"><${Id} value=${id} label="address" showAll /></p>
        ${isSuspended && html`<p class="state bad">Suspended by its organisation</p>`}
        ${data.is_frozen && html`<${FreezeNotice} account=${account} />`}
      </div>
      <dl class="figures">
        ${mainBalance && html`<${BalanceFigures} balance=${mainBalance} height=${balanceHeight} />`}
        ${!mainBalance && !mayHaveBalance && html`<div><dt>Balance</dt><dd>No funds</dd></div>`}
      </dl>
    </div>
    <div class="columns">
      <${Statement} address=${id} height=${height} balances=${balances} status=${status} />
      <aside>
        <${SideList} title="Locked amounts" list=${lockedList} isEmpty=${!lockedAmounts.length}>
          ${lockedAmounts.map(renderLockedAmount)}
        <//>
        <${SideList} title="Other balances" list=${balanceList} isEmpty=${!otherBalances.length}>
          ${otherBalances.map(renderBalance)}
        <//>
        <${SideList} title="Titles" list=${titleList} isEmpty=${!titles.length}>
          ${titles.map(renderTitle)}
        <//>
        <${Keys} account=${account} />
        <${Section} title="Sponsoring organisation">
          <p><a href="organisations#${account.organisation}">${data.organisation_name}</a> <${OrganisationId} id=${account.organisation} /></p>
          <${Registration} height=${account.created_height} />
        <//>
      </aside>
    </div>`;
}

/** An export gives every account the height 0, whenever the old chain registered it. */
function Registration({ height }) {
  if (height === 0) return html`<p>This account already existed when this chain began.</p>`;
  return html`<p>Account registered in <${BlockLink} height=${height} /></p>`;
}

function FreezeNotice({ account }) {
  const agencies = account.is_freeze_joint ? "two agencies" : "an agency";
  return html`<p class="state bad">
    <span>
      Frozen by <a href="orders">order of ${agencies}</a> until${" "}
      <${Expiry} ms=${account.frozen_until_ms} />. It cannot send assets. The freeze does not
      stop it from receiving them.
    </span>
  </p>`;
}

/** Render a balance or a locked amount. Both carry the decimal places of their asset. */
function renderAmount({ amount, asset, decimals }) {
  return html`<${Amount} amount=${amount} asset=${asset} decimals=${{ [asset]: decimals }} />`;
}

/** The approximate value of a balance, which is good enough for sorting. */
const inAssetUnits = ({ amount, decimals }) => Number(amount) / 10 ** decimals;

function BalanceFigures({ balance, height }) {
  const lockedFigure = html`<div>
    <dt>Locked</dt>
    <dd><strong>${renderAmount({ ...balance, amount: balance.locked })}</strong></dd>
    <dd>in addition to the balance</dd>
  </div>`;
  return html`
    <div>
      <dt><${Quote} text=${balance.name} /></dt>
      <dd><strong>${renderAmount(balance)}</strong></dd>
      <dd>balance at block ${formatNumber(height)}</dd>
    </div>
    ${balance.locked !== "0" && lockedFigure}`;
}

/** A section that is shown if it has entries, or if its paged `list` is not known to have none. */
function SideList({ title, list, isEmpty, children }) {
  if (isEmpty && !list.loadMore && !list.error) return null;
  return html`<${Section} title=${title}>
    ${children}
    <${ListEnd} list=${list} label="Show more ${title.toLowerCase()}" />
  <//>`;
}

function renderBalance(balance) {
  const name = html`<span class="memo"><${Quote} text=${balance.name} /></span>`;
  return html`<p>${renderAmount(balance)} ${name}</p>`;
}

function renderLockedAmount(locked) {
  const cause = locked.is_order ? "a court order" : "a settlement";
  const link = html`<a href="settlement/${locked.settlement}">${cause}</a>`;
  const expiry = html`<${Expiry} ms=${locked.until_ms} past=${STILL_LOCKED} />`;
  return html`<p>${renderAmount(locked)} by ${link}, expiry ${expiry}</p>`;
}

function renderTitle({ asset, amount, locked }) {
  const shares = formatCount(BigInt(amount) + BigInt(locked), "share");
  const lockedPart = locked === "0" ? "" : ` (${formatNumber(locked)} locked)`;
  return html`<p><${AssetLink} id=${asset} />, ${shares}${lockedPart}</p>`;
}

function Keys({ account }) {
  const rows = account.keys.map((key) => [
    `Weight ${key.weight}`,
    html`<${Id} value=${key.public_key} label="key" />`,
  ]);
  return html`<${Section} title="Signing keys">
    <p>
      A payment needs signatures with a total weight of ${account.transfer_threshold}. A change to
      the account needs a total weight of ${account.admin_threshold}.
    </p>
    <${Facts} rows=${rows} />
  <//>`;
}
