// A settlement: everything moves at once when all have agreed, or goes back.
import { html } from "../vendor/preact-htm.js";
import { useAnswer, useList, useLive, useSecond } from "../live.js";
import { Account, Amount, Facts, Id, Missing, Part, Transactions, Until, day } from "../components.js";
import { ordersOf } from "./orders.js";

const ENDS = {
  delivered: ["good", "Delivered", "All parts moved at once."],
  cancelled: ["bad", "Cancelled", "Everything went back to who gave it."],
};

export function settlement({ id }) {
  const second = useSecond(useLive().blocks[0]?.height);
  const { data, error } = useAnswer(`/v1/settlements/${id}`, second);
  const history = useList(`/v1/history/settlement/${id}?order=asc&limit=100`, second).items;
  if (!data) return html`<${Missing} error=${error}/>`;
  const { settlement, parties, decimals } = data;
  const { legs, waiting, witnesses, until_ms: until } = settlement;
  const isOpen = settlement.outcome === "open";
  const givers = settlement.is_order ? [] : legs.map((leg) => leg.giver); // nobody asks the owner then
  const people = [...new Set([...givers, ...witnesses, ...waiting])];
  const others = settlement.is_order ? "agency" : "witness";
  const roleOf = (who) => (givers.includes(who) ? "gives" : others);
  const last = history?.at(-1); // what has ended keeps no legs: they are in its last transaction
  const moved = last?.events.filter((one) => one.type === "delivered" && one.settlement === id)
    .map((one) => ({ ...one, receiver: one.to }));
  const order = history?.flatMap(ordersOf).find((one) => one.settlement === id);
  const [kind, verdict, lead] = ENDS[settlement.outcome] ?? ["",
    until < Date.now() ? "Ended: anybody may return it" : `${waiting.length} of ${people.length} still to agree`,
    settlement.is_order ? "It is held until a second agency pays it out. Otherwise it goes back to its owner."
      : "All of it happens at once, when everyone has agreed. Otherwise everything goes back."];
  return html`
    <p class="verdict ${kind}">${verdict}</p>
    <h1>${settlement.is_order ? "Court order" : "Settlement"}</h1>
    <p class="lead">${lead}</p>
    <div class="columns"><div>
      ${isOpen && html`<${Part} title="What moves" note="solid line: put aside, ready to go">
        <${Legs} legs=${legs} waiting=${waiting} parties=${parties} decimals=${decimals}/><//>`}
      ${settlement.outcome === "delivered" && moved?.length > 0 && html`<${Part} title="What moved">
        <${Legs} legs=${moved} waiting=${[]} parties=${last.parties} decimals=${last.decimals}/><//>`}
      <${Part} title="History">
        <${Transactions} items=${history ?? []}
          last=${(item) => html`<time class="date">${day(item.time_ms)}</time>`}/><//>
    </div><aside>
      ${isOpen && html`<${Part} title="Who has agreed"><ul class="agreed">${people.map((who) => html`
        <li class=${waiting.includes(who) ? "" : "yes"}><${Account} address=${who} parties=${parties}/>
          <span class="soft">${waiting.includes(who) ? "not yet" : "agreed"}</span>
          <span class="role">${roleOf(who)}</span></li>`)}</ul><//>`}
      <${Part} title="Details"><${Facts} rows=${[
        ["Id", html`<${Id} value=${id} what="settlement id"/>`],
        order?.basis && ["Legal basis", order.basis],
        isOpen && ["Ends", html`<${Until} ms=${until}/>`],
        settlement.lock && ["Lock", "opens with a secret"],
      ]}/><//>
    </aside></div>`;
}

const Legs = ({ legs, waiting, parties, decimals }) => html`<ol class="legs">${legs.map((leg) => html`
  <li class=${waiting.includes(leg.giver) ? "open" : ""}><${Account} address=${leg.giver} parties=${parties}/>
    <span class="what"><${Amount} ...${leg} assets=${decimals}/></span>
    <span class="to"><${Account} address=${leg.receiver} parties=${parties}/></span></li>`)}</ol>`;
