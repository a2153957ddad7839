// The proof on a transaction's page, which can be downloaded or verified in the browser.
import { html } from "./vendor/preact-htm.js";
import { NODE_URL } from "./api.js";
import { ProofSection } from "./components.js";
import { formatNumber, shortId } from "./format.js";
import { describeTransactionProof } from "./proof-verdicts.js";
import { checkProof, loadTrusted, provenOutcome } from "./proofs.js";
import { Verification } from "./verification.js";

const HINT = "Checks the outcome on your own device.";

/** `id` is from the page's URL, and `transaction` is what the node says about that id. */
export function TransactionProof({ id, transaction }) {
  const path = `v1/transactions/${id}/proof`;
  const claim =
    transaction.status === "duplicate"
      ? "that this transaction is a duplicate"
      : "that this transaction is final, and what its outcome was";

  async function check() {
    // The client has many modules, which would delay this page for all who do not need them.
    const { Client } = await import("./client/mbi.js");
    const bytes = await new Client(NODE_URL).download(`/${path}`);
    return checkProof(new Blob([bytes]), await loadTrusted());
  }
  return html`<${ProofSection} href=${path} name=${id.slice(0, 8)} claim=${claim}>
    <${Verification} check=${check} describe=${(proof) => describe(proof, id, transaction)} hint=${HINT} />
    <p class="muted small">The browser's check trusts this node for its code and the list of validators.</p>
  <//>`;
}

function describe({ facts, flaw }, id, transaction) {
  const refuse = (reason) => ({ tone: "bad", text: `Not verified: ${reason} Use another node.` });
  // The reason is left out, because it can repeat text that the node has put into the file.
  if (flaw === "foreign") return refuse("the node sent a proof of another chain.");
  if (flaw) return refuse(`the node's proof is ${flaw}.`);
  if (facts.id !== id) return refuse("the node's proof is not about this transaction.");

  const { tone, outcome, caution } = describeTransactionProof(facts);
  const statement = `transaction ${shortId(id)} in block ${formatNumber(facts.height)} ${outcome}.`;
  if (!agreesWith(facts, transaction)) return refuse(`this page differs from the proof, in which ${statement}`);
  return { tone, text: `Verified: ${statement} ${caution}` };
}

function agreesWith(facts, transaction) {
  const { status, operationCount } = provenOutcome(facts);
  return (
    transaction.id === facts.id &&
    transaction.wire === facts.tx &&
    transaction.status === status &&
    (transaction.code ?? "ok") === facts.code &&
    transaction.height === facts.height &&
    transaction.time_ms === facts.time_ms &&
    transaction.operations.length === operationCount
  );
}
