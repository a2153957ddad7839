// The page of one block: its signatures, which the browser can verify, and its transactions.
import { html } from "../vendor/preact-htm.js";
import { ApiError, request, usePagedList, useResource } from "../api.js";
import { verifyBlock } from "../client/verify.js";
import { BlockLink, Facts, Id, ListEnd, OrganisationId, Section } from "../components.js";
import { capitalize, formatCount, formatDate, formatNumber, formatTime } from "../format.js";
import { TransactionList } from "../lists.js";
import { useLive } from "../live.js";
import { MissingObject } from "../missing-object.js";
import { CHAMBERS, Seat, chamberMembers } from "../validators.js";
import { Verification } from "../verification.js";

export default function BlockPage({ id }) {
  const latestHeight = useLive().blocks[0]?.height;
  // A block that does not exist yet is requested again with each new block, until it has appeared.
  const isInThePast = Number(id) < latestHeight;
  const path = `/v1/blocks/${encodeURIComponent(id)}`;
  const { data: block, error } = useResource(path, isInThePast ? null : latestHeight);
  if (!block) return html`<${MissingObject} noun="block" id=${id} error=${error} />`;

  const hashRow = (name, value) => [
    name,
    html`<${Id} value=${value} label="${name} hash" showAll />`,
  ];
  const hashes = [
    hashRow("Block", block.hash),
    hashRow("Parent", block.header.parent_hash),
    hashRow("State root", block.state_root),
  ];
  return html`
    <${Navigation} height=${block.height} latestHeight=${latestHeight} />
    <h1>Block ${formatNumber(block.height)}</h1>
    <p class="lead">${summarize(block)}</p>
    ${block.certificate && html`<${Signatures} block=${block} />`}
    ${block.transaction_count > 0 && html`<${BlockTransactions} block=${block} />`}
    <section class="section">
      <details>
        <summary>Hashes</summary>
        <${Facts} rows=${hashes} />
      </details>
    </section>`;
}

function Navigation({ height, latestHeight }) {
  const previous = html`
    <a class="button quiet" rel="prev" href="block/${height - 1}" aria-keyshortcuts="ArrowLeft">
      ← ${formatNumber(height - 1)}
    </a>`;
  const next = html`
    <a class="button quiet" rel="next" href="block/${height + 1}" aria-keyshortcuts="ArrowRight">
      ${formatNumber(height + 1)} →
    </a>`;
  return html`<nav class="block-navigation" aria-label="Blocks">
    ${height > 0 && previous}
    ${height < latestHeight && next}
  </nav>`;
}

function summarize(block) {
  if (block.height === 0) {
    return "The genesis block. It holds the initial state that the founding members agreed on.";
  }
  const time = `${formatDate(block.time_ms)} at ${formatTime(block.time_ms)}`;
  const contents = formatCount(block.transaction_count, "transaction");
  return `Proposed by ${block.proposer} on ${time}, with ${contents}.`;
}

/**
 * The signatures in the block's certificate. A certificate is complete as soon as it has a quorum,
 * so a validator that is not in it may simply have signed later.
 */
function Signatures({ block }) {
  const { height, validators } = block.certificate;
  const signerCount = validators.filter((validator) => validator.signature).length;
  const title = `Final with ${signerCount} of ${validators.length} signatures`;
  const note =
    height === block.height
      ? "a quorum suffices: more than two thirds overall, and at least half of each chamber"
      : html`a quorum suffices; it signed <${BlockLink} height=${height} />, which builds on this block`;
  const renderChamber = (chamber) =>
    html`<${ChamberSigners}
      chamber=${chamber}
      validators=${validators}
      proposer=${block.proposer}
    />`;
  return html`<${Section} title=${title} note=${note}>
    <div class="halves">${CHAMBERS.map(renderChamber)}</div>
    <${Verification}
      key=${block.hash}
      check=${() => checkCertificate(block)}
      describe=${(verdict) => verdict}
      hint="Checks every signature and the quorum on your own device."
    />
  <//>`;
}

function ChamberSigners({ chamber, validators, proposer }) {
  const members = chamberMembers(validators, chamber);
  if (members.length === 0) return null;
  const signerCount = members.filter((member) => member.signature).length;

  function describeRole(member) {
    const roles = [];
    if (member.name === proposer) roles.push("proposer");
    if (!member.signature) roles.push("not in this certificate");
    return roles.join(", ");
  }
  const renderMember = (member) => html`
    <li>
      <${Seat} isFilled=${Boolean(member.signature)} />
      <a href="organisations#${member.organisation}">${member.organisation_name} <${OrganisationId} id=${member.organisation} /></a>
      <span class="muted">${describeRole(member)}</span>
    </li>`;

  return html`<section class=${chamber}>
    <header>
      <h3>${capitalize(chamber)}</h3>
      <span class="muted">${signerCount} of ${members.length}</span>
    </header>
    <ul class="signers">${members.map(renderMember)}</ul>
  </section>`;
}

/**
 * Verify the certificate, and return the verdict. The check still trusts the node for the list of
 * validators. To verify that list against the genesis, the user needs a proof file.
 */
async function checkCertificate(block) {
  const status = await request("/v1/status");
  const fetchBlock = (height) => request(`/v1/blocks/${height}`);
  try {
    const { government, commercial } = await verifyBlock(block, status.chain_id, fetchBlock);
    const signatures = `${government} government and ${commercial} commercial signatures`;
    return { tone: "good", text: `Verified: ${signatures} are valid and form a quorum.` };
  } catch (error) {
    if (error instanceof ApiError) throw error; // A failed request says nothing about the block.
    return { tone: "bad", text: error.message };
  }
}

function BlockTransactions({ block }) {
  const list = usePagedList(`/v1/blocks/${block.height}/transactions?order=asc&limit=20`);
  list.refresh = null; // A final block's transactions never change.
  const positionColumn = (transaction) => formatNumber(transaction.index + 1);
  return html`<${Section} title=${formatCount(block.transaction_count, "transaction")}>
    <${TransactionList} transactions=${list.items} lastColumn=${positionColumn} />
    <${ListEnd} list=${list} />
  <//>`;
}
