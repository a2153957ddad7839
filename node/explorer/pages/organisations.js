// Who decides, who may do what, and how that changed.
import { html, useEffect } from "../vendor/preact-htm.js";
import { useAnswer, useLive } from "../live.js";
import {
  CHAMBERS, Part, RECORD, REGISTERS, Table, Until, Validators, codeOf, count, day, isTitle, membersOf, number, units,
} from "../components.js";

const words = (names) => names.map((name) => name.replaceAll("_", "-")).join(", ");
/** Eleven words that say "everything" would hide who may do less. */
const powersOf = ({ powers }) => (powers.includes("enforcement") && powers.length > 9
  ? "all licences, and holds" : words(powers));

export function organisations() {
  const { network, blocks } = useLive();
  const members = useAnswer("/v1/organisations?limit=100").data?.items;
  const licences = useAnswer("/v1/licences?limit=100").data?.items;
  const epochs = useAnswer("/v1/epochs?order=desc").data?.items;
  const assets = useAnswer("/v1/assets?limit=100").data?.items;
  const isReady = network && members && licences && epochs && assets;
  useEffect(() => {
    if (isReady) document.getElementById(location.hash.slice(1))?.scrollIntoView();
  }, [Boolean(isReady)]);
  if (!isReady) return null;
  const { quorum, validators } = network;
  const nameOf = (id) => members.find((one) => one.id === id)?.name ?? id;
  return html`
    <h1>${count(validators.length, "validator")} decide together</h1>
    <p class="lead">A block is final when ${quorum.all.needed} of them sign it,
      among them at least ${quorum.government.needed}
      ${` government and ${quorum.commercial.needed} commercial. `}Neither chamber can act alone.</p>
    <${Part} title="Validators" note=${html`<span class="wide">${RECORD}</span>`}><${Validators} blocks=${blocks}
      chambers=${CHAMBERS.map((chamber) => [chamber, membersOf(validators, chamber)])}/><//>
    <div class="columns"><div>
      <${Part} title="Organisations"><${Table} head=${["Name", "Grants or orders", "Chamber"]}
        rows=${members.map((one) => ({
        id: one.id,
        cells: [html`<span><a href="/account/${one.admin}">${one.name}</a> <span class="soft">${one.id}</span></span>`,
          powersOf(one), one.kind],
      }))}/><//>
      <${Part} title="Licences"><${Table} head=${["Organisation", "May do", "Until"]}
        rows=${grouped(licences).map((one) => ({
        cells: [nameOf(one.holder),
          html`<span>${words(one.classes)}${one.sandbox && ", in a sandbox"}<span class="memo">${one.scope === "genesis"
            ? "since the network began" : `${one.scope && `${one.scope}, `}licensed by ${nameOf(one.regulator)}`}</span></span>`,
          html`<${Until} ms=${one.until_ms}/>`],
      }))}/><//>
      <${Part} title="Assets and registers"><${Table} head=${["Name", "Issued by", "In all"]}
        rows=${assets.filter((one) => !isTitle(one.id)).map((one) => ({
        cells: [html`<span><a href="/asset/${one.id}">${one.name}</a> <span class="soft">${codeOf(one.id)}</span></span>`,
          nameOf(one.id.split("/")[0]), REGISTERS.includes(one.asset_class) ? "titles" : units(one.supply, one.decimals)],
      }))}/><//>
    </div><aside><${Part} title="How it changed"><ol class="history">${epochs.map((epoch) => html`
      <li><time>${day(epoch.time_ms)}</time><h3>${epoch.epoch ? "The validators changed" : "The network began"}</h3>
        <p class="soft">${epoch.validators.map((one) => one.name).sort().join(", ")},${" "}
          since <a href="/block/${epoch.height}">block ${number(epoch.height)}</a></p></li>`)}</ol><//></aside></div>`;
}

/** One row for all classes that an organisation has in the same way. */
function grouped(licences) {
  const found = new Map();
  for (const { licence_class: kind, ...rest } of licences) {
    const key = JSON.stringify([rest.holder, rest.regulator, rest.scope, rest.until_ms, rest.sandbox]);
    found.set(key, { ...rest, classes: [...(found.get(key)?.classes ?? []), kind] });
  }
  return [...found.values()];
}
