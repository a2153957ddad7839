// One block: who signed it, what is in it, and a check that needs no trust in this node.
import { html, useState } from "../vendor/preact-htm.js";
import { ask, useAnswer, useList, useLive } from "../live.js";
import {
  CHAMBERS, Facts, Id, Missing, More, Part, Transactions, capital, count, day, membersOf, number, when,
} from "../components.js";

export function block({ id }) {
  const { blocks } = useLive();
  const latest = blocks[0]?.height;
  const { data, error } = useAnswer(`/v1/blocks/${id}`, id === "latest" ? latest : null);
  if (!data) return html`<${Missing} error=${error}/>`;
  const step = (height, rel, key, text) =>
    html`<a class="button quiet" rel=${rel} href="/block/${height}" aria-keyshortcuts=${key}>${text}</a>`;
  const hash = (name, value) => [name, html`<${Id} value=${value} what="${name} hash" whole=${true}/>`];
  return html`
    <nav class="steps" aria-label="Blocks">
      ${data.height > 0 && step(data.height - 1, "prev", "ArrowLeft", `← ${number(data.height - 1)}`)}
      ${data.height < latest && step(data.height + 1, "next", "ArrowRight", `${number(data.height + 1)} →`)}</nav>
    <h1>Block ${number(data.height)}</h1>
    <p class="lead">${leadOf(data)}</p>
    ${data.certificate && html`<${Signatures} block=${data}/>`}
    ${data.transaction_count > 0 && html`<${Inside} block=${data}/>`}
    <section class="part"><details><summary>Hashes</summary><${Facts} rows=${[
      hash("Block", data.hash), hash("Parent", data.header.parent_hash), hash("State after", data.state_root),
    ]}/></details></section>`;
}

function leadOf({ height, proposer, time_ms: time, transaction_count: transactions }) {
  if (height === 0) return "The first block: what all members agreed on before the network began.";
  return `Proposed by ${proposer} on ${day(time)} at ${when(time)}, with ${count(transactions, "transaction")}.`;
}

/** The certificate is full as soon as there is a quorum; who came later has signed too, but is not in it. */
function Signatures({ block }) {
  const { height, validators } = block.certificate;
  const signed = validators.filter((one) => one.signature);
  const note = height === block.height ? "enough: more than two thirds, and half of each chamber"
    : html`in <a href="/block/${height}">block ${number(height)}</a>, which builds on this one`;
  return html`<${Part} title="Final with ${signed.length} of ${validators.length} signatures" note=${note}>
    <div class="halves">${CHAMBERS.map((chamber) => {
      const members = membersOf(validators, chamber);
      return members.length > 0 && html`<section class=${chamber}>
        <header><h3>${capital(chamber)}</h3>
          <span class="soft">${members.filter((one) => one.signature).length} of ${members.length}</span></header>
        <ul class="signers">${members.map((one) => html`<li><i class="seat ${one.signature ? "" : "no"}"></i>
          <a href="/organisations#${one.organisation}">${one.organisation_name}</a>
          <span class="soft">${one.name === block.proposer ? "proposed" : one.signature ? "" : "not needed"}
            </span></li>`)}</ul>
      </section>`;
    })}</div>
    <${Verify} key=${block.hash} block=${block}/><//>`;
}

/** Who the validators are is the node's word; a proof file needs not even that. */
function Verify({ block }) {
  const [said, setSaid] = useState(null);
  const verify = async () => {
    setSaid({ text: "Checking each signature…" });
    try {
      const { verifyBlock } = await import("../client/verify.js");
      const blockAt = (height) => ask(`/v1/blocks/${height}`);
      const { government, commercial } = await verifyBlock(block, (await ask("/v1/status")).chain_id, blockAt);
      const text = `Verified here: ${government} government and ${commercial} commercial signatures are genuine.`;
      setSaid({ kind: "state good", text: `${text} That is a quorum of both chambers.` });
    } catch (error) {
      setSaid({ kind: "state bad", text: error.message });
    }
  };
  return html`<div class="verify">
    ${!said?.kind && html`<button class="button main" type="button" disabled=${said !== null} onClick=${verify}>
      Verify in this browser</button>`}
    <p class=${said?.kind ?? "soft"} role="status">
      ${said?.text ?? "Checks every signature and both rules here, on your machine."}</p></div>`;
}

function Inside({ block }) {
  const { items, more } = useList(`/v1/blocks/${block.height}/transactions?order=asc&limit=20`);
  return html`<${Part} title=${capital(count(block.transaction_count, "transaction"))}>
    <${Transactions} items=${items ?? []} last=${(item) => number(item.index + 1)}/>
    <${More} onClick=${more}>Next<//><//>`;
}
