// Tests the sentence of every event type, and that every operation has one when it fails.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { closeBrowser, nodeUrl, openPage } from "./browser.js";

after(closeBrowser);

const schema = await (await fetch(`${nodeUrl}/v1/schema`)).json();
const page = await openPage(nodeUrl);

/** The value of each field of an event or operation. Any other text field holds its own name. */
const VALUES = { asset: "bank/MYR", amount: "100000", licence_class: "land", outcome: "cancelled" };
const SENTENCES = {
  account_registered: "admin opened an account for account",
  keys_changed: "account got new keys",
  status_changed: "admin suspended account",
  asset_created: "admin created bank/MYR",
  asset_changed: "admin updated and paused bank/MYR",
  minted: "issuer issued 1,000.00 bank/MYR to to",
  burned: "issuer burned 1,000.00 bank/MYR",
  transferred: "source paid 1,000.00 bank/MYR to to",
  holder_authorised: "issuer authorised holder to hold bank/MYR",
  network_changed: "The validators scheduled a change to the network",
  organisation_changed: "The validators updated organisation",
  document_attested: "admin attested a document",
  document_revoked: "admin revoked its attestation of a document",
  leg_proposed: "source proposed a settlement of 1,000.00 bank/MYR from giver to receiver",
  witnessed: "witness agreed to a settlement",
  locked: "giver locked 1,000.00 bank/MYR for a settlement",
  delivered: "to received 1,000.00 bank/MYR from giver in a settlement",
  settlement_ended: "sender cancelled a settlement",
  freeze_ordered: "agency and second froze the account of account",
  account_recovered: "agency and second ordered new keys for account",
  organisation_registered: "regulator admitted admin",
  licence_set: "regulator granted a licence (land) to organisation",
  title_registered: "registrar registered bank/MYR",
  title_encumbered: "holder took a charge on bank/MYR with the consent of all its owners",
  title_discharged: "sender removed the caveat of holder on bank/MYR",
  anchored: "account recorded the document “reference”",
  hold_ordered: "agency ordered a hold on assets of owner",
};

function example(kind, type) {
  const fields = schema[kind][type].fields.map(({ name }) => [name, VALUES[name] ?? name]);
  return { ...Object.fromEntries(fields), type };
}

/** Render the summary of a transaction in the browser. Every account is named by its address. */
function summarize(events, operation = "propose_settlement", overrides = {}) {
  const operations = [example("operations", operation)];
  const decimals = { "bank/MYR": 2, "bank/BOND": 0 };
  const status = events.length > 0 ? "finalized" : "failed";
  // A delivery never comes without the end of its settlement.
  if (events.some(({ type }) => type === "delivered"))
    events.unshift({ ...example("events", "settlement_ended"), outcome: "delivered" });
  const defaults = { sender: "sender", second_agencies: [], title_shares: {}, ended_orders: {} };
  return page.evaluate(async (transaction) => {
    const { html, render } = await import("/explorer/vendor/preact-htm.js");
    const { Sentence } = await import("/explorer/sentences.js");
    transaction.parties = new Proxy({}, { get: (_, name) => ({ name }) });
    const element = document.createElement("p");
    render(html`<${Sentence} transaction=${transaction} pageSubject=${transaction.page} />`, element);
    return element.textContent;
  }, { ...defaults, status, operations, events, decimals, ...overrides });
}

test("every event type has its sentence", async () => {
  for (const type of Object.keys(schema.events))
    assert.equal(await summarize([example("events", type)]), SENTENCES[type]);
});

test("every operation has a sentence when it fails", async () => {
  for (const type of Object.keys(schema.operations))
    assert.match(await summarize([], type), /^sender could not (?!.*undefined).* in the name of source$/);
});

test("a sale names the charge that its delivery removed", async () => {
  const title = { asset: "gov/LAND:1", amount: "1" };
  const sale = { ...example("events", "delivered"), ...title, giver: "alice", to: "bob" };
  const discharge = { ...example("events", "title_discharged"), ...title, holder: "bank" };
  assert.equal(
    await summarize([discharge, sale]),
    "bob received 1 share of the title gov/LAND:1 from alice in a settlement, which discharged the charge of bank",
  );
});

test("a leading anchor is not hidden", async () => {
  const events = [example("events", "anchored"), example("events", "transferred")];
  assert.equal(await summarize(events), SENTENCES.anchored);
});

test("a sale names the buyer and the price, whichever leg comes first", async () => {
  const payment = { ...example("events", "delivered"), giver: "alice", to: "bob" };
  const bonds = { ...payment, giver: "bob", to: "alice", asset: "bank/BOND", amount: "10" };
  const sentence = "alice bought 10 bank/BOND from bob for 1,000.00 bank/MYR";
  assert.equal(await summarize([bonds, payment]), sentence);
  assert.equal(await summarize([payment, bonds]), sentence);
});

test("a history names the proposer of its own settlement", async () => {
  const first = example("events", "leg_proposed");
  const proposal = example("operations", "propose_settlement");
  const overrides = { page: "own", operations: [proposal, { ...proposal, source: "bob" }] };
  const events = [first, { ...first, settlement: "own" }];
  assert.match(await summarize(events, undefined, overrides), /^bob proposed/);
});

test("the history of a hold's beneficiary does not say that the owner locked the assets", async () => {
  const events = [example("events", "hold_ordered"), example("events", "locked")];
  assert.match(await summarize(events, "order_hold", { page: "receiver" }), /ordered a hold on 1,000/);
});
