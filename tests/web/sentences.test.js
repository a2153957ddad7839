// Tests the sentence of every event type, and that every operation has one when it fails.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { closeBrowser, nodeUrl, openPage } from "./browser.js";

after(closeBrowser);

const schema = await (await fetch(`${nodeUrl}/v1/schema`)).json();
const page = await openPage(nodeUrl);

/** The value of each field of an event or operation. Any other text field holds its own name. */
const VALUES = {
  asset: "bank/MYR",
  amount: "100000",
  licence_class: "land",
  outcome: "cancelled",
  agencies: ["police", "court"],
  owners: ["owner", "owner"],
};
/** The operations whose fields the sentence of an event needs. */
const OPERATIONS = { title_encumbered: "charge_title" };
const SENTENCES = {
  account_registered: "organisation opened an account for account",
  keys_changed: "account got new keys",
  status_changed: "organisation suspended account",
  asset_created: "admin created bank/MYR",
  asset_changed: "admin updated and paused bank/MYR",
  minted: "issuer issued 1,000.00 bank/MYR to to",
  burned: "issuer burned 1,000.00 bank/MYR",
  transferred: "source paid 1,000.00 bank/MYR to to",
  holder_authorised: "issuer authorised holder to hold bank/MYR",
  network_changed: "The validators scheduled a change to the network",
  organisation_changed: "The validators updated organisation",
  document_attested: "organisation attested a document",
  document_revoked: "organisation revoked its attestation of a document",
  leg_proposed: "source proposed a settlement of 1,000.00 bank/MYR from giver to receiver",
  witnessed: "witness agreed to a settlement",
  locked: "giver locked 1,000.00 bank/MYR for a settlement",
  delivered: "A settlement delivered 1,000.00 bank/MYR from giver to to",
  settlement_ended: "police and court cancelled a settlement of a frozen account",
  freeze_ordered: "police and court froze the account of account",
  account_recovered: "police and court ordered new keys for account",
  organisation_registered: "regulator_organisation admitted organisation",
  licence_set: "regulator_organisation granted a licence (land) to organisation",
  title_registered: "registrar registered bank/MYR",
  title_encumbered: "owner granted a charge on bank/MYR to holder",
  title_discharged: "police and court ordered the removal of the charge or caveat of holder on bank/MYR",
  anchored: "account recorded the document “reference”",
  hold_ordered: "police and court ordered a hold on assets of owner",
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
  const deliveryIndex = events.findIndex(({ type }) => type === "delivered");
  const end = { ...example("events", "settlement_ended"), outcome: "delivered", agencies: [] };
  if (deliveryIndex >= 0) events.splice(deliveryIndex, 0, end);
  const defaults = { sender: "sender", proven_accounts: ["sender"], title_shares: {}, ended_orders: {} };
  return page.evaluate(async (transaction) => {
    const { html, render } = await import("/explorer/vendor/preact-htm.js");
    const { Sentence } = await import("/explorer/sentences.js");
    transaction.parties = new Proxy({}, { get: (_, name) => ({ name }) });
    transaction.organisations = new Proxy({}, { get: (_, id) => id });
    const element = document.createElement("p");
    render(html`<${Sentence} transaction=${transaction} pageSubject=${transaction.page} />`, element);
    return element.textContent;
  }, { ...defaults, status, operations, events, decimals, ...overrides });
}

test("every event type has its sentence", async () => {
  for (const type of Object.keys(schema.events)) {
    const sentence = await summarize([example("events", type)], OPERATIONS[type]);
    const advice = `add ${type} to EVENT_SENTENCES in node/explorer/sentences.js`;
    assert.doesNotMatch(sentence, /^The ledger recorded/, advice);
    assert.doesNotMatch(sentence, /^$|undefined|NaN|\[object/, `the sentence of ${type} is "${sentence}"`);
    if (type in SENTENCES) assert.equal(sentence, SENTENCES[type]);
  }
});

test("every operation has a sentence when it fails", async () => {
  for (const type of Object.keys(schema.operations)) {
    const sentence = await summarize([], type);
    const advice = `add ${type} to OPERATION_PHRASES in node/explorer/sentences.js`;
    assert.ok(!sentence.includes(`perform ${type}`), advice);
    assert.match(sentence, /^sender could not (?!.*undefined).* in the name of source$/);
  }
});

test("an operation or event without wording is shown by its name and fields", async () => {
  const fields = { text: "Hi", unset: null, sizes: [1, 2], asset: "bank/MYR", amount: "700" };
  const words = "with text “Hi”, sizes “[1,2]”, asset “bank/MYR”, amount 7.00 bank/MYR";
  const operations = [{ type: "do_new", source: null, ...fields }];
  assert.equal(await summarize([], undefined, { operations }), `sender could not perform do_new ${words}`);
  assert.equal(await summarize([{ type: "new_done", ...fields }]), `The ledger recorded new_done ${words}`);
});

test("a row that cannot be summarized keeps its link, and the other rows are shown", async () => {
  await page.evaluate(async () => {
    const { html, render } = await import("/explorer/vendor/preact-htm.js");
    const { TransactionList } = await import("/explorer/lists.js");
    const row = (id, operation) => ({
      ...{ id, status: "failed", time_ms: 0, sender: "a", proven_accounts: ["a"] },
      ...{ parties: { a: { name: "alice" } }, events: [], operations: [operation] },
    });
    const transactions = [row("01", { type: "burn" }), row("02", { type: "set_keys" })];
    const list = document.documentElement.appendChild(document.createElement("aside"));
    list.id = "rows";
    render(html`<${TransactionList} transactions=${transactions} />`, list);
  });
  await page.locator('#rows a[href="tx/01"]', { hasText: "could not be summarized" }).waitFor();
  assert.match(await page.locator("#rows").textContent(), /alice could not replace the account's keys/);
});

test("a failure names as actors only the accounts that it proves", async () => {
  const fail = (provenAccounts) => summarize([], "burn", { proven_accounts: provenAccounts });
  const attempt = "could not burn 1,000.00 bank/MYR";
  assert.equal(await fail([]), `A request in the name of sender ${attempt} in the name of source`);
  assert.equal(await fail(["sender", "source"]), `sender ${attempt} on behalf of source`);
});

test("a history lists every leg, and a charge that its account granted beside a payment", async () => {
  const legs = ["a", "b", "c", "carol"].map((to) => ({ ...example("events", "delivered"), to }));
  assert.match(await summarize(legs, undefined, { page: "giver" }), /to a, .* to carol$/);

  const events = [example("events", "transferred"), example("events", "title_encumbered")];
  const charge = { ...example("operations", "charge_title"), owners: ["source"] };
  const operations = [example("operations", "transfer"), charge];
  const history = await summarize(events, undefined, { operations, page: "source" });
  assert.match(history, /^source paid .*source granted a charge/);
});

test("a charge with several owners names neither them nor the creditor as its author", async () => {
  const operations = [{ ...example("operations", "charge_title"), owners: ["bank", "alice"] }];
  assert.equal(
    await summarize([example("events", "title_encumbered")], undefined, { operations }),
    "The owners granted a charge on bank/MYR to holder",
  );
});

test("a sale names the charge that its delivery removed", async () => {
  const title = { asset: "gov/LAND:1", amount: "1" };
  const sale = { ...example("events", "delivered"), ...title, giver: "alice", to: "bob" };
  const discharge = { ...example("events", "title_discharged"), ...title, holder: "bank", agencies: [] };
  assert.equal(
    await summarize([discharge, sale]),
    "A settlement delivered 1 share of the title gov/LAND:1 from alice to bob, which discharged the charge of bank",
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
