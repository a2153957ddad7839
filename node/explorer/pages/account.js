// The page of one account: its balances, its statement and its keys.
import { html } from "../vendor/preact-htm.js";
import { useResource } from "../api.js";
import { Amount, BlockLink, Expiry, Facts, Id, LoadingOrError, Section } from "../components.js";
import { assetPath, formatCount, formatNumber, isTitle } from "../format.js";
import { useRefreshKey } from "../live.js";
import { Statement } from "../statement.js";

export default function AccountPage({ id }) {
  const { data, error } = useResource(`/v1/accounts/${id}`, useRefreshKey());
  if (!data) return html`<${LoadingOrError} error=${error} />`;

  const { account, height } = data;
  const balances = data.balances
    .filter((balance) => !isTitle(balance.asset))
    .sort((a, b) => b.amount - a.amount);
  // The API lists the shares in a title, such as a plot of land, among the balances.
  const titles = data.balances.filter(
    (balance) => isTitle(balance.asset) && balance.amount !== "0",
  );
  // The largest balance and the first locked amount are shown at the top, and the rest at the side.
  const [mainBalance, ...otherBalances] = balances;
  const [firstLocked, ...otherLocked] = data.locked;
  const isSuspended = account.status === "suspended";

  return html`
    <div class="halves">
      <div>
        <h1>${data.name ?? "Account"}</h1>
        <p class="address"><${Id} value=${id} label="address" showAll /></p>
        ${isSuspended && html`<p class="state bad">Suspended by its organisation</p>`}
        ${data.is_frozen && html`<${FreezeNotice} account=${account} />`}
      </div>
      <dl class="figures">
        <${BalanceFigure} balance=${mainBalance} height=${height} />
        ${firstLocked && html`<${LockedFigure} locked=${firstLocked} />`}
      </dl>
    </div>
    <div class="columns">
      <${Statement} address=${id} height=${height} balances=${balances} />
      <aside>
        ${otherLocked.length > 0 && html`<${OtherLockedAmounts} amounts=${otherLocked} />`}
        ${otherBalances.length > 0 && html`<${OtherBalances} balances=${otherBalances} />`}
        ${titles.length > 0 && html`<${Titles} titles=${titles} />`}
        <${Keys} account=${account} />
        <${Section} title="Sponsoring organisation">
          <p><a href="organisations#${account.organisation}">${data.organisation_name}</a></p>
          <p>Account registered in <${BlockLink} height=${account.created_height} /></p>
        <//>
      </aside>
    </div>`;
}

function FreezeNotice({ account }) {
  const agencies = account.is_freeze_joint ? "two agencies" : "an agency";
  return html`<p class="state bad">
    <span>
      Frozen by <a href="orders">order of ${agencies}</a> until${" "}
      <${Expiry} ms=${account.frozen_until_ms} />. It can receive assets, but cannot send them.
    </span>
  </p>`;
}

/** Render a balance or a locked amount. Both carry the decimal places of their asset. */
function renderAmount({ amount, asset, decimals }) {
  return html`<${Amount} amount=${amount} asset=${asset} decimals=${{ [asset]: decimals }} />`;
}

function renderLockReason(locked) {
  const cause = locked.is_order ? "a court order" : "a settlement";
  const link = html`<a href="settlement/${locked.settlement}">${cause}</a>`;
  return html`by ${link}, expiry <${Expiry} ms=${locked.until_ms} />`;
}

function BalanceFigure({ balance, height }) {
  if (!balance) return html`<div><dt>Balance</dt><dd>No funds</dd></div>`;
  return html`<div>
    <dt>${balance.name}</dt>
    <dd><strong>${renderAmount(balance)}</strong></dd>
    <dd>available at block ${formatNumber(height)}</dd>
  </div>`;
}

function LockedFigure({ locked }) {
  return html`<div>
    <dt>Locked</dt>
    <dd><strong>${renderAmount(locked)}</strong></dd>
    <dd>${renderLockReason(locked)}</dd>
  </div>`;
}

function OtherLockedAmounts({ amounts }) {
  return html`<${Section} title="Other locked amounts">
    ${amounts.map((locked) => html`<p>${renderAmount(locked)} ${renderLockReason(locked)}</p>`)}
  <//>`;
}

function OtherBalances({ balances }) {
  const rows = balances.map((balance) => [balance.name, renderAmount(balance)]);
  return html`<${Section} title="Other balances"><${Facts} rows=${rows} /><//>`;
}

function Titles({ titles }) {
  const rows = titles.map(({ asset, amount }) => [
    "Title",
    html`<a class="asset" href=${assetPath(asset)}>${asset}</a>, ${formatCount(amount, "share")}`,
  ]);
  return html`<${Section} title="Titles"><${Facts} rows=${rows} /><//>`;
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
