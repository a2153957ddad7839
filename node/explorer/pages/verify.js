// The page on which anyone can check a document, such as a degree. It shows which organisations
// have attested the file (declared it genuine), and whether their attestations are still valid.
// A proof file is checked instead, and the page says what it proves.
import { html, useLayoutEffect, useRef } from "../vendor/preact-htm.js";
import { NODE_URL, useResource } from "../api.js";
import { PROOF_AGE_MS_MAX, verifyDocument } from "../client/attestations.js";
import { Client, hashFile } from "../client/mbi.js";
import { nowMs, useTicks } from "../clock.js";
import { BlockLink, Command, Expiry, Facts, Id, Name, OrganisationId, Quote, Section, Time } from "../components.js";
import { FileButton, useFileCheck } from "../file-check.js";
import { TIME_ZONE, asSentence, formatCount, formatDateTime } from "../format.js";
import { useLive } from "../live.js";
import { loadLabels } from "../proof-labels.js";
import { ProofVerdict } from "../proof-verdicts.js";
import { checkProof, isProofFile, loadTrusted } from "../proofs.js";

const client = new Client(NODE_URL);
const SAMPLE_PATH = "explorer/sample-certificate.txt";
/** A text editor can add its own extension when it saves a proof. */
const PROOF_FILE_NAME = /\.proof(\.txt)?$/i;
/** The error for a state that no block certifies yet, as on a chain that has only its genesis. */
const NOT_PROVABLE_CODE = "not_provable_yet";
/** The errors of the page's own requests and of the client's that a later check may not meet. */
const TEMPORARY_CODES = ["unreachable", "unexpected_response", "not_ready", "rate_limited", NOT_PROVABLE_CODE];
/** The shortest time between two repeats of a failed check, so that its error can be read. */
const REPEAT_INTERVAL_MS = 5000;

/** Verify a proof file (`proof`), or else the proofs of the file's `attestations`. */
async function checkFile(hash, file) {
  const trusted = await loadTrusted();
  const result = (await isProofFile(file, trusted))
    ? await checkAndLabelProof(file, trusted)
    : await checkDocument(hash, file, trusted);
  return { hash, chainId: trusted.chainId, checkedMs: nowMs(), ...result };
}

/** Only its name shows that a file was a proof, once an editor or a failed download has changed it. */
async function checkDocument(hash, file, trusted) {
  const result = await verifyDocument(client, hash, trusted);
  if (result.attestations.length > 0 || !PROOF_FILE_NAME.test(file.name ?? "")) return result;
  const reason = file.size === 0 ? "The file is empty." : "The file does not begin like a proof. An editor may have saved it again.";
  return { proof: { flaw: "damaged", reason } };
}

/**
 * Return whether a document's verdict rests on proofs that a new check would no longer accept. The
 * verdict on a proof file does not age, because it speaks only of that proof's block.
 */
function isOutdated(result) {
  return Boolean(result?.attestations) && nowMs() - result.timeMs > PROOF_AGE_MS_MAX;
}

/** Repeat a check that has failed for a temporary reason, once a poll finds the node ready. */
function useRecovery(attempt, start) {
  const { status, updatedMs } = useLive();
  const repeatedMs = useRef(-Infinity);
  useLayoutEffect(() => {
    const isDue = performance.now() - repeatedMs.current >= REPEAT_INTERVAL_MS;
    if (!TEMPORARY_CODES.includes(attempt?.error?.code) || !status?.ready || !isDue) return;
    if (attempt.error.code === NOT_PROVABLE_CODE && status.height === 0) return;
    repeatedMs.current = performance.now();
    start([attempt.file]);
  }, [updatedMs]);
}

/** Like `useFileCheck`, but a verdict is withdrawn and renewed as soon as it may no longer be true. */
function useCurrentCheck() {
  const { attempt, start } = useFileCheck(checkFile);
  useRecovery(attempt, start);
  const { unconfirmedPolls } = useLive();
  // A verdict must not outlive its chain, so it is renewed if the chain may have changed unseen.
  // A normal effect would wait for the next frame, and overtake a file that is dropped before then.
  const pollsAtStart = useRef(unconfirmedPolls);
  useLayoutEffect(() => {
    if (attempt?.result && unconfirmedPolls > pollsAtStart.current) start([attempt.file]);
  }, [unconfirmedPolls]);
  const ticks = useTicks();
  const isWithdrawn = isOutdated(attempt?.result);
  useLayoutEffect(() => {
    if (isWithdrawn && !document.hidden) start([attempt.file]);
  }, [ticks]);
  return { attempt: isWithdrawn ? { file: attempt.file } : attempt, start };
}

async function checkAndLabelProof(file, trusted) {
  const proof = await checkProof(file, trusted);
  // With credentials, a members-only proxy would make the browser ask a stranger for a password.
  return { proof, labels: await loadLabels(proof.proven, { credentials: "omit" }) };
}

export default function VerifyPage() {
  const { attempt, start } = useCurrentCheck();
  const resultArea = useRevealedResult(attempt);

  return html`<div>
    <h1>Verify a document or a proof</h1>
    <p class="lead">
      Find out who has attested a degree or a certificate, and whether it is still valid, or
      check a proof file.
    </p>
    <div class="columns">
      <div>
        <div class="drop-zone">
          <p>
            Drop the file here. It stays on your device. The node is sent only a document's hash, or
            the accounts and assets that a proof names.
          </p>
          <${FileButton} label="Choose a file" onChoose=${start} isPrimary />
        </div>
        <${SampleOffer} />
        <div id="result" role="status" ref=${resultArea}>
          ${attempt && html`<${Outcome} ...${attempt} />`}
        </div>
      </div>
      <aside>
        ${attempt?.result && html`<${CheckDetails} ...${attempt.result} />`}
        <${TrustNote} fileName=${attempt?.result?.proof ? "FILE" : "attestation.proof"} />
      </aside>
    </div>
  </div>`;
}

/**
 * Return a ref for the element that shows the outcome of an attempt. On a phone, the verdict would
 * be below the screen, so it is scrolled into view. The renewal of a verdict does not scroll again.
 */
function useRevealedResult(attempt) {
  const element = useRef();
  const revealed = useRef(attempt?.file ?? null);
  useLayoutEffect(() => {
    const hasEnded = attempt?.result || attempt?.error || attempt?.refusal;
    if (!hasEnded || attempt.file === revealed.current) return;
    revealed.current = attempt.file ?? null;
    element.current.scrollIntoView({ block: "nearest" });
  }, [attempt]);
  return element;
}

/** Return whether any organisation has attested the file at a path of this node. */
async function isAttested(path) {
  // This uses proofs, because a members-only proxy lets strangers read nothing else.
  const file = await (await fetch(path)).blob();
  const { attestations } = await checkFile(await hashFile(file), file);
  return attestations.length > 0;
}

/** Offer the certificate of the sample economy, on a development network that has it. */
function SampleOffer() {
  const { status } = useLive();
  const { data: hasSample } = useResource(status?.dev ? SAMPLE_PATH : null, null, isAttested);
  if (!hasSample) return null;
  return html`<p>
    To try this page, <a href=${SAMPLE_PATH} download="">download the sample certificate</a> and
    drop it above. Then change one character of it, and drop it again.
  </p>`;
}

function Outcome({ file, result, error, refusal }) {
  let content = html`<p>Checking the proofs…</p>`;
  if (error?.code === NOT_PROVABLE_CODE) {
    content = html`
      <h3 class="verdict">No verdict yet</h3>
      <p>The answer can be proven only after the network's next block. This page will then check the file again.</p>`;
  } else if (error || refusal) {
    content = html`
      <h3 class="verdict">No verdict</h3>
      <p>${refusal ?? `${asSentence(error.message)} Try again, or use another node.`}</p>`;
  } else if (result?.proof) {
    content = html`<${ProofVerdict} key=${result.hash} proof=${result.proof} labels=${result.labels} />`;
  } else if (result?.attestations.length === 0) {
    content = html`
      <h3 class="verdict bad">Unknown document</h3>
      <${CheckTime} ms=${result.checkedMs} />
      <p>
        No organisation has attested exactly this file. A scan, a photo or an edited copy is a
        different file, so ask for the original.
      </p>`;
  } else if (result) {
    // Revoked and expired attestations come first, so that valid attestations from unrelated
    // organisations cannot push a warning out of sight.
    const attestations = ["revoked", "expired", "valid"].flatMap((status) =>
      result.attestations.map(withCurrentStatus).filter((attestation) => attestation.status === status),
    );
    // Preact reserves the property `key`, so an attestation's key is passed as `stateKey`.
    content = html`
      <p>
        ${formatCount(attestations.length, "organisation")} attested this file. Any member can
        attest any file, so rely only on the organisation that should have issued it.
      </p>
      <ul class="attestations">
        ${attestations.map((each) => html`<${Attestation} ...${each} stateKey=${each.key} checkedMs=${result.checkedMs} />`)}
      </ul>`;
  }
  const fileName = file && html`<${Quote} text=${file.name} />`;
  return html`<${Section} title="Result" note=${fileName}>${content}<//>`;
}

function CheckTime({ ms }) {
  return html`<p class="muted">Checked on ${formatDateTime(ms)} (time zone: ${TIME_ZONE})</p>`;
}

/** An attestation can expire while the page is open. */
function withCurrentStatus(attestation) {
  const { status, untilMs } = attestation;
  const hasExpired = status === "valid" && untilMs !== null && untilMs <= nowMs();
  return hasExpired ? { ...attestation, status: "expired" } : attestation;
}

/** The heading for each attestation status. The attesting organisation's name is appended to it. */
const VERDICTS = {
  valid: "Valid: attested by",
  expired: "Expired: was attested by",
  revoked: "Revoked by",
};

function Attestation(attestation) {
  const { organisation, name, kind, status, isLicensed, revokedMs, stateKey, checkedMs } = attestation;
  // `tone` is the CSS class that colours the heading. The empty string is neutral.
  let tone = "bad";
  if (status === "valid") tone = isLicensed ? "good" : "";
  const link = html`<a href="organisations#${organisation}">${organisation}</a>`;
  const proofPath = `v1/state/${stateKey}/proof`;
  const rows = [
    ["Organisation", html`${link}, a ${kind} member`],
    ["Attested", formatDateTime(attestation.timeMs)],
    revokedMs === null
      ? ["Valid until", html`<${Expiry} ms=${attestation.untilMs} />`]
      : ["Revoked", formatDateTime(revokedMs)],
    ["Proof", html`<a href=${proofPath} download="attestation.proof">Download</a>`],
  ];
  return html`<li>
    <h3 class="verdict ${tone}">${VERDICTS[status]} <${Name} text=${name} /> <${OrganisationId} id=${organisation} /></h3>
    <${CheckTime} ms=${checkedMs} />
    ${!isLicensed && html`<p class="state bad">This organisation's licence has ended.</p>`}
    <${Facts} rows=${rows} />
  </li>`;
}

function CheckDetails({ hash, chainId, proof, height, timeMs }) {
  const rows = [
    !proof && ["Proof time", html`<${Time} ms=${timeMs} />`],
    !proof && ["State after", html`<${BlockLink} height=${height} />`],
    ["Chain id", html`<${Id} value=${chainId} label="chain id" showAll />`],
    ["File hash", html`<${Id} value=${hash} label="file hash" showAll />`],
  ];
  return html`<${Section} title="Details of the check"><${Facts} rows=${rows} /><//>`;
}

function TrustNote({ fileName }) {
  return html`<${Section} title="Checking offline">
    <p>
      This page trusts the node that serves it, because that node supplies the page's code and the
      list of validators. To avoid that, download a proof and check it against a genesis file from a
      source that you trust.
    </p>
    <${Command} text="mbi audit check ${fileName} --genesis genesis.json" />
  <//>`;
}
