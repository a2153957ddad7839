// Says on the page of an asset what its organisation's licence allows (protocol section 4.4).
import { html } from "./vendor/preact-htm.js";
import { requestAll, useResource } from "./api.js";
import { nowMs } from "./clock.js";
import { Expiry, Facts, Section } from "./components.js";
import { REGISTER_CLASSES, formatAmount, formatClass, formatDateTime, formatNumber, isSandboxFor } from "./format.js";
import { useRefreshKey } from "./live.js";

/** Licences change rarely and can take many requests, so they are reloaded slowly. */
const RELOAD_INTERVAL_MS = 10_000;

/** Return the licence for an asset's class of the organisation in its id, once both are loaded. */
export function useAssetLicence(asset) {
  const { data } = useResource("/v1/licences?limit=100", useRefreshKey(RELOAD_INTERVAL_MS), requestAll);
  const isForAsset = ({ holder, licence_class: licenceClass }) =>
    licenceClass === asset.asset_class && asset.id.startsWith(`${holder}/`);
  return asset && data?.items.find(isForAsset);
}

/** Says that the licence has been revoked or has expired, and what no longer works. */
export function EndedLicence({ asset, licence }) {
  if (!licence || licence.until_ms >= nowMs()) return null;
  return html`<p class="lead">
    <b class="bad">The licence (${formatClass(licence.licence_class)}) of ${licence.holder} ended on ${formatDateTime(licence.until_ms)}.</b>
    ${" "}${describeEffect(asset, licence)}
  </p>`;
}

function describeEffect({ asset_class: assetClass, policy }, { sandbox }) {
  if (REGISTER_CLASSES.includes(assetClass))
    return "It can register no new titles and enter no caveats. This does not stop owners from transferring their titles.";
  if (sandbox && policy.holder_authorisation) return "No more units can be issued, and the asset can only be returned to its issuer.";
  const stopped = policy.holder_authorisation ? "No more units can be issued, and no more holders authorised." : "No more units can be issued.";
  return `${stopped} This does not stop holders from transferring the existing units.`;
}

/** The limits of the trial licence for an asset. Every asset on trial has authorised holders. */
export function SandboxLimits({ asset, licence }) {
  if (!licence || !asset.policy.holder_authorisation || !isSandboxFor(licence, asset)) return null;

  const { supply_max: supplyMax, holders_max: holdersMax } = licence.sandbox;
  const rows = [
    ["Supply", `at most ${formatAmount(supplyMax, asset.decimals)} ${asset.id}`],
    ["Holders", `at most ${formatNumber(holdersMax)} authorisations, ${formatNumber(asset.authorisations)} used`],
    ["Trial ends", html`<${Expiry} ms=${licence.until_ms} past="ended" />`],
  ];
  return html`<${Section} title="Regulatory sandbox">
    <${Facts} rows=${rows} />
    <p class="muted small">After the trial ends, the asset can only be returned to its issuer.</p>
  <//>`;
}
