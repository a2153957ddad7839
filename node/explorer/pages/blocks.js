// The list of all final blocks.
import { html } from "../vendor/preact-htm.js";
import { usePagedList } from "../api.js";
import { ListEnd, LoadingOrError, PauseButton, Section } from "../components.js";
import { BlockList } from "../lists.js";
import { useLive, useRefreshKey } from "../live.js";
import { CERTIFICATE_LEGEND } from "../validators.js";

export default function BlocksPage() {
  const { network } = useLive();
  const list = usePagedList("/v1/blocks?limit=25", useRefreshKey());
  if (!list.items || !network) return html`<${LoadingOrError} error=${list.error} />`;
  const note = html`${CERTIFICATE_LEGEND} <${PauseButton} list=${list} />`;
  return html`
    <h1>Blocks</h1>
    <p class="lead">
      Every block is final and cannot be changed. An idle network creates only an occasional empty
      block.
    </p>
    <${Section} title="Newest first" note=${note}>
      <${BlockList} blocks=${list.items} network=${network} />
      <${ListEnd} list=${list} label="Show earlier" isHistory />
    <//>`;
}
