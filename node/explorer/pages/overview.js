// The first page: that the network lives, who runs it, and what happens on it, in ten seconds.
import { html, useRef, useState } from "../vendor/preact-htm.js";
import { useAnswer, useLive, useSecond } from "../live.js";
import {
  Blocks, CHAMBERS, Command, Meter, Part, Plot, RECORD, Record, SEATS_MAX, Transactions, Validators,
    asSentence, capital, count, membersOf, number,
} from "../components.js";

const LIST = 9; // rows that fit beside each other on a laptop

export function overview() {
  const { network, blocks, status } = useLive();
  const isHalted = network?.state === "halted";
  // New transactions are asked for with new blocks, but never more than once a second.
  const second = useSecond(isHalted ? Math.floor(Date.now() / 1000) : blocks[0]?.height);
  const transactions = useAnswer(isHalted ? "/v1/mempool/transactions" : `/v1/transactions?limit=${LIST}`,
    second).data?.items;
  const stats = useAnswer("/v1/stats", Math.floor(Date.now() / 5000)).data;
  const [isPaused, setPaused] = useState(false);
  if (!network || !status || !transactions) return null;
  const isEmpty = !transactions.length && !isHalted;
  const who = html`<${WhoRunsIt} network=${network} blocks=${blocks}/>`;
  return html`
    <section class="now">
      <${Headline} network=${network} status=${status} isEmpty=${isEmpty} height=${blocks[0]?.height}/>
      ${!isEmpty && stats && html`<${Figures} stats=${stats} isHalted=${isHalted}/>`}
    </section>
    ${isEmpty ? html`<${First} isDevelopment=${status.dev}/>${who}` : html`${who}
    <div class="lists">
      <section class="part">
        <header><h2>${isHalted ? "Waiting" : "Transactions"}</h2>
          <button class="button quiet" type="button" aria-pressed=${isPaused} onClick=${() => setPaused(!isPaused)}>
            ${isPaused ? "Continue" : "Pause"}</button></header>
        <${Still} isPaused=${isPaused}><${Transactions} items=${transactions.slice(0, LIST)}/>
          ${!transactions.length && html`<p>Nothing waits.</p>`}<//>
      </section>
      <${Part} title=${isHalted ? "Last blocks" : "Blocks"} note="filled: among the first to sign">
        <${Still} isPaused=${isPaused}><${Blocks} items=${blocks.slice(0, LIST)} validators=${network.validators}/><//>
      <//>
    </div>`}`;
}

/** A list that stands still while it is paused, under the pointer, or focused. */
function Still({ isPaused, children }) {
  const [isHeld, setHeld] = useState(false);
  const shown = useRef(children);
  if (!isPaused && !isHeld) shown.current = children;
  return html`<div onMouseEnter=${() => setHeld(true)} onMouseLeave=${() => setHeld(false)}
    onFocusIn=${() => setHeld(true)} onFocusOut=${() => setHeld(false)}>${shown.current}</div>`;
}

function Headline({ network, status, isEmpty, height }) {
  const online = network.validators.filter((one) => one.connected).length;
  const organisations = new Set(network.validators.map((one) => one.organisation)).size;
  const [title, lead] = {
    halted: [`${status.network} is halted`,
      "Nothing becomes final until enough of the missing validators are back. What is final stays final."],
    clock_wrong: [`${status.network} waits for the clock`, asSentence(network.reason)],
    catching_up: ["This node is catching up", asSentence(network.reason)],
  }[network.state] ?? (isEmpty
    ? ["Your network is ready", `${count(online, "validator")} wait for work. A network without work makes no blocks.`]
    : [`${status.network} is running`, `${count(organisations, "organisation")} run it together. `
      + `What stands in block ${number(height ?? 0)} cannot be changed any more.`]);
  return html`<div><h1>${title}</h1><p class="lead">${lead}</p>
    ${status.dev && !isEmpty && network.state !== "halted" && html`<p class="more"><${TestPayment} kind=""/></p>`}</div>`;
}

function Figures({ stats, isHalted }) {
  const points = stats.points.length > 1 ? stats.points.slice(0, -1) : stats.points; // the last is not over yet
  const series = (name, scale = 1) => points.map((point) => point[name]).filter((one) => one !== null)
    .map((one) => one / scale);
  const figure = (name, unit, values) => {
    const digits = Math.max(...values) < 10 ? 1 : 0;
    const places = { minimumFractionDigits: digits, maximumFractionDigits: digits };
    const shown = (value) => value.toLocaleString("en-MY", places);
    const [low, high] = [shown(Math.min(...values)), shown(Math.max(...values))];
    const range = values.length ? `5 min: ${low === high ? low : `${low} to ${high}`}` : "none in the last 5 min";
    return html`<div>
      <dt>${name}</dt><dd><strong>${values.length ? shown(values.at(-1)) : "–"}</strong> ${unit}</dd>
      <dd><${Plot} values=${values} label="${name} ${unit}, ${range}"/></dd><dd class="small">${range}</dd></div>`;
  };
  return html`<dl class="figures">
    ${figure("Transactions", "per second", series("transactions_per_second"))}
    ${figure("A block every", "seconds", series("block_interval_ms", 1000))}
    ${isHalted ? html`<div><dt>Waiting</dt><dd><strong>${number(stats.pending)}</strong> for a block</dd></div>`
      : figure("Final after", "milliseconds", series("finality_ms"))}</dl>`;
}

function WhoRunsIt({ network, blocks }) {
  const { all } = network.quorum;
  return html`<section class="part">
    <header><h2>Who runs it</h2>
      <span class="small soft">${all.present} of ${all.total} online, ${all.needed} needed</span>
      ${blocks.length > 1 && html`<span class="small soft">last ${blocks.length} blocks, ${RECORD}</span>`}</header>
    ${CHAMBERS.filter((name) => network.quorum[name].total).map((chamber) => {
      const rule = network.quorum[chamber];
      const members = membersOf(network.validators, chamber);
      return html`<section class="chamber ${chamber}" aria-labelledby=${chamber}>
        <header><h3 id=${chamber}>${capital(chamber)}</h3><${Meter} chamber=${chamber} ...${rule}/>
          <p class="small ${rule.present < rule.needed ? "bad" : "soft"}">
            ${rule.present} of ${rule.total} online, ${rule.needed} needed</p></header>
        ${members.length > SEATS_MAX ? html`<${Validators} chambers=${[[chamber, members]]} blocks=${blocks}/>`
          : html`<ol class="tiles">${members.map((one) =>
            html`<${Tile} key=${one.name} one=${one} isLeader=${one.name === network.leader} blocks=${blocks}/>`)}</ol>`}
      </section>`;
    })}
  </section>`;
}

function Tile({ one, isLeader, blocks }) {
  const note = !one.connected ? "missing" : isLeader ? "proposing" : null;
  return html`<li class="tile ${isLeader ? "leader" : ""} ${one.connected ? "" : "gone"}">
    <a href="/organisations#${one.organisation}">${one.organisation_name}</a>
    <p class="small soft"><i class="seat ${one.connected ? "" : "no"}"></i> ${one.name}
      ${note && html`<span class="note">${note}</span>`}</p>
    ${blocks.length > 1 && html`<${Record} name=${one.name} blocks=${blocks}/>`}</li>`;
}

/** Of a development network, as often as one likes: there is always something to see happen. */
function TestPayment({ kind }) {
  const [said, setSaid] = useState(null);
  const pay = async () => {
    setSaid("Paying…");
    await import("../test-payment.js").then(({ sendTestPayment }) => sendTestPayment())
      .then(() => setSaid("Final."), (error) => setSaid(error.message));
  };
  return html`<button class="button ${kind}" type="button" disabled=${said === "Paying…"} onClick=${pay}>
    Send a test payment</button> <span class="small soft" role="status">${said}</span>`;
}

/** What to do first on a network that has nothing to show yet. */
const First = ({ isDevelopment }) => html`<${Part} title="Make the first payment"><div class="first">
  ${isDevelopment && html`
    <p>This browser opens an account, gets a little money and pays bob.
      You will see it here, final, within a second.</p>
    <p><${TestPayment} kind="main"/></p>
    <p class="soft">or in a terminal</p>`}
  <${Command}>mbi tx send --from alice --to bob --asset issuer/MYR --amount 100 --wait<//></div><//>`;
