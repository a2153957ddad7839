// The list of all assets and registers, with the first titles of each register.
import { html } from "../vendor/preact-htm.js";
import { usePagedList, useResource } from "../api.js";
import { ListEnd, LoadingOrError, ScreenOrPaper, Section, Table } from "../components.js";
import { REGISTER_CLASSES, assetPath, formatAmount, formatClass, titleReference } from "../format.js";
import { useRefreshKey } from "../live.js";

const COLUMNS = ["Name", "Class", "Total supply or titles"];
const PREVIEW_TITLES = 3;
/** Each register on the page takes a request, so the page is reloaded slowly. */
const RELOAD_INTERVAL_MS = 10_000;

export default function AssetsPage() {
  const refreshKey = useRefreshKey(RELOAD_INTERVAL_MS);
  const list = usePagedList("/v1/assets?titles=exclude&limit=20", refreshKey);
  if (!list.items) return html`<${LoadingOrError} error=${list.error} />`;

  function assetRow({ id, name, asset_class: assetClass, supply, decimals }) {
    const isRegister = REGISTER_CLASSES.includes(assetClass);
    return {
      key: id,
      cells: [
        html`<span><a href=${assetPath(id)}>${name}</a> <span class="asset memo">${id}</span></span>`,
        isRegister ? `register (${assetClass})` : formatClass(assetClass),
        isRegister
          ? html`<${FirstTitles} register=${id} refreshKey=${refreshKey} />`
          : formatAmount(supply, decimals),
      ],
    };
  }
  return html`
    <h1>Assets</h1>
    <p class="lead">
      An asset, such as money or a bond, is counted in units. A register lists titles to unique
      things, such as plots of land. Every id starts with the organisation that is responsible.
    </p>
    <${Section} title="Assets and registers" note="ordered by id">
      <${Table} columns=${COLUMNS} rows=${list.items.map(assetRow)} />
      <${ListEnd} list=${list} />
    <//>`;
}

function FirstTitles({ register, refreshKey }) {
  const path = `/v1/registers/${encodeURIComponent(register)}/titles?limit=${PREVIEW_TITLES}`;
  const { data: page } = useResource(path, refreshKey);
  if (!page) return null;
  if (page.items.length === 0) return "no titles";
  const more = html`<${ScreenOrPaper} screen="All titles" paper="and more titles" />`;
  return html`<ul>
    ${page.items.map(({ id }) => html`<li><a href=${assetPath(id)}>${titleReference(id)}</a></li>`)}
    ${page.next_cursor && html`<li><a class="muted" href=${assetPath(register)}>${more}</a></li>`}
  </ul>`;
}
