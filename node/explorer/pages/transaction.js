// One transaction: what it says in one sentence, how far it has come, what changed, and the proof.
import { html } from "../vendor/preact-htm.js";
import { useAnswer, useLive, useSecond } from "../live.js";
import {
  Account, Facts, Id, MainAmount, Missing, Part, Proof, Seats, Table,
    asSentence, capital, change, day, exactly, number, span, when,
} from "../components.js";
import { fields, sentence } from "../sentences.js";

const VERDICTS = {
  finalized: ["good", "Final"], pending: ["", "Pending"], failed: ["bad", "Failed"], expired: ["bad", "Expired"],
  rejected: ["bad", "Refused"],
};

export function transaction({ id }) {
  const { blocks, network, status } = useLive();
  const { data, error } = useAnswer(`/v1/transactions/${id}`, useSecond(blocks[0]?.height));
  const block = useAnswer(data?.height == null ? null : `/v1/blocks/${data.height}`).data;
  const problem = useAnswer(data?.code ? `/v1/problems/${data.code}` : null).data;
  if (!data || !network || !status) return html`<${Missing} error=${error}/>`;
  if (data.status === "unknown") return html`
    <p class="verdict">Unknown</p>
    <h1>This node has not seen this transaction</h1>
    <p class="lead">It may be on its way, or it was never sent. Nothing with this id is final.</p>`;
  const [kind, word] = VERDICTS[data.status];
  return html`
    <p class="verdict ${kind}">${word}</p>
    <h1>${data.sender ? sentence(data, { isHeading: true }) : "Nothing came of this transaction"}${" "}
      <${MainAmount} item=${data}/></h1>
    <p class="lead">${leadOf(data, problem, network)}</p>
    ${(data.height !== null || data.status === "pending") && html`<section class="part">
      <h2 class="hidden">How far it has come</h2>
      <${Lifeline} item=${data} block=${block} network=${network} node=${status.name}/></section>`}
    <div class="columns"><div>
      ${data.changes.length > 0 && html`<${Part} title="What changed"><${Table} head=${["Account", "Asset", "Change"]}
        rows=${data.changes.map((one) => ({ cells: [
          html`<${Account} address=${one.account} parties=${data.parties}/>`,
          html`<a href="/asset/${one.asset}">${one.asset}</a>`,
          html`<b>${change(one.amount, data.decimals[one.asset])}</b>`,
        ] }))}/><//>`}
      ${data.operations.length > 0 && html`<${Part} title="Operations"><ol class="operations">
        ${data.operations.map((one) => html`<li><details><summary>${capital(one.type.replaceAll("_", " "))}</summary>
          <${Facts} rows=${fields(one, data)}/></details></li>`)}</ol><//>`}
    </div><aside>
      ${data.height !== null && html`<${Proof} href="/v1/transactions/${id}/proof" name=${id.slice(0, 8)}>
        Whoever has the network's <a href="/v1/genesis" download="genesis.json">genesis file</a> can check this
        offline, without trusting this page.<//>`}
      <${Part} title="Details"><${Facts} rows=${[
        ["Id", html`<${Id} value=${id} what="transaction id"/>`],
        data.height !== null && block && ["Place",
          `${number(data.index + 1)} of ${number(block.transaction_count)} in its block`],
        data.code && ["Reason", html`<a href="/problems/${data.code}">${data.code}</a>`],
        data.until_ms && ["Valid until", when(data.until_ms)],
        data.wire && ["Size", `${number(data.wire.length / 2)} bytes`],
      ]}/><//>
    </aside></div>`;
}

function leadOf(item, problem, network) {
  const what = asSentence(item.detail ?? problem?.title);
  return {
    finalized: item.memo ? `“${item.memo}”` : "Nobody can change it any more.",
    pending: `${asSentence(network.reason)} It becomes final with the next block, `
      + `or expires at ${when(item.until_ms)}. `
      + "Do not pay again before this page says “Expired”: both payments could go through.",
    failed: `${what} Nothing moved. It cannot be tried again: mend the reason, then sign a new one.`,
    expired: "It was in no block before its time was over. Nothing moved, and it is dead: you can sign a new one.",
    rejected: `${what} Nothing moved. ${problem?.advice ?? ""}`,
  }[item.status];
}

/** Four steps, and the time between them. */
function Lifeline({ item, block, network, node }) {
  const { received_ms, proposed_ms, finalized_ms, executed_ms } = item.times;
  const isFinal = item.height !== null;
  const validators = block?.certificate?.validators ?? network.validators;
  const certified = block?.signers.length
    ? html`<${Seats} validators=${validators} signers=${block.signers}/>${" "}
      ${block.signers.length} of ${validators.length}`
    : "with a later block";
  const steps = [
    ["Received", received_ms, received_ms ? `by ${node}` : "by another node"],
    ["Proposed", proposed_ms, block && `by ${block.proposer}`],
    ["Certified", finalized_ms, block && certified],
    [item.status === "failed" ? "Refused" : "Executed", executed_ms,
      isFinal && html`in block <a href="/block/${item.height}">${number(item.height)}</a>`],
  ];
  return html`<ol class="lifeline">${steps.map(([name, ms, what], at) => {
    const next = steps[at + 1]?.[1];
    const isDone = isFinal || at === 0;
    const state = at === 3 && item.status === "failed" ? "stop" : isDone ? "done" : at === 1 ? "now-here" : "";
    return html`<li class=${state}><h3>${name}</h3>${ms && next && html`<span class="gap">${span(next - ms)}</span>`}
      <p>${isDone ? what : "not yet"}</p>
        <p class="soft small">${ms && (at ? exactly(ms) : `${day(ms)}, ${exactly(ms)}`)}</p></li>`;
  })}</ol>`;
}
