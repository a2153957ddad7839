// Tests that no page states something that is no longer true, or that misleads in another time zone.
// The tests run in order, and age one network.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, test } from "node:test";
import { newKey } from "../../clients/js/mbi.js";
import { assertAccessible, assertFitsPhone, closeBrowser, openPage, pageErrors, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const { url, client, mbi, keyOf, send } = startLocalnet(after);
const [alice, bob, carol, dave] = await Promise.all(["alice", "bob", "carol", "dave"].map(keyOf));
const TIME = String.raw`\d+ \w+ \d{4}, \d\d:\d\d:\d\d`;
const COMMAND_TIME = /\d{4}-\d\d-\d\dT[\d:.]{12}Z/g;
const hashOf = (content) => createHash("sha256").update(content).digest("hex");
const op = (line) => JSON.parse(mbi("--json", "tx", "op", ...line.split(" "), "--yes", "--wait"));
const page = await openPage(url, { timezoneId: "Asia/Kuala_Lumpur" });

async function read(path, pattern) {
  await page.goto(`${url}/${path}`);
  const text = await waitForText(page, pattern);
  await assertFitsPhone(page);
  return text;
}

const shows = (pattern) => waitForText(page, new RegExp(pattern));
const opens = ({ id }, pattern) => read(`tx/${id}`, new RegExp(pattern));
const attestation = (content) => `--from gov-2-admin --organisation gov-2 --document ${hashOf(content)}`;

function registerTitle(reference, owner) {
  const terms = { register: "gov-2/LAND", reference, document: hashOf(reference) };
  return send("gov-2-admin", [{ type: "register_title", ...terms, owners: [{ owner, shares: "1" }] }]);
}

async function openAccount(key) {
  const keys = [{ public_key: key.publicKey, weight: 1 }];
  const terms = { organisation: "gov-2", keys, transfer_threshold: 1, admin_threshold: 1, number: 0 };
  return send("gov-2-admin", [{ type: "register_account", ...terms }]);
}

test("in Kuala Lumpur, a signed payment's expiry is compared with times as the command prints them", async () => {
  mbi(..."tx build transfer --to bob --asset issuer/MYR --amount 12.50 --out draft.json".split(" "));
  mbi(..."tx sign draft.json --from alice --out signed.json --yes".split(" "));
  const decoded = mbi("tx", "decode", "signed.json");
  const [id] = decoded.match(/\b[0-9a-f]{64}\b/);
  const [expiry] = decoded.match(/valid until.*/)[0].match(COMMAND_TIME);
  const onDevelopmentNetwork = await read(`tx/${id}`, /If it was rejected.*decide by the transaction's expiry/s);
  assert.doesNotMatch(onDevelopmentNetwork, /old chain/);

  const production = { ...(await client.request("/v1/status")), dev: false };
  await page.route("**/v1/status", (route) => route.fulfill({ json: production }));
  const text = await read(`tx/${id}`, /may belong to an old chain/);
  await page.unrouteAll();
  const [latestBlock, oldChainsEnd, start] = text.match(COMMAND_TIME);
  assert.ok(start <= latestBlock && latestBlock < expiry, "as printed, the payment has not expired");
  assert.equal(Date.parse(oldChainsEnd) - Date.parse(start), 600_000);
  assert.doesNotMatch(text, new RegExp(TIME));

  mbi("tx", "submit", "signed.json", "--yes", "--wait");
  assert.ok((await shows("Deadline for inclusion")).includes(expiry));
  const json = { ...(await client.request(`/v1/transactions/${id}`)), status: "pending", height: null, events: [] };
  await page.route(`**/v1/transactions/${id}`, (route) => route.fulfill({ json }));
  await read(`tx/${id}`, `Its expiry is ${expiry} (UTC), but it can become final after that time`);
  await page.unrouteAll();
});

async function verifyAsValid(content) {
  op(`attest_document ${attestation(content)}`);
  await page.goto(`${url}/verify`);
  await page.locator("#file").setInputFiles({ name: "degree.pdf", mimeType: "text/plain", buffer: Buffer.from(content) });
  await shows(`Valid: attested by .*Checked on ${TIME} \\(time zone: Asia/Kuala Lumpur\\)`);
}

test("a verdict on an open page is checked again after three minutes", async () => {
  await verifyAsValid("open");
  await assertAccessible(page);
  op(`revoke_document ${attestation("open")}`);
  mbi("localnet", "advance", "4m");
  await shows("Revoked by");
});

test("Back never shows a verdict that is more than three minutes old", async () => {
  await verifyAsValid("back");
  await page.getByRole("link", { name: "Blocks" }).click();
  op(`revoke_document ${attestation("back")}`);
  mbi("localnet", "advance", "2d");
  const { now_ms: timeMs } = await client.request("/v1/status");
  const nowMs = await page.evaluateHandle(async () => (await import("/explorer/clock.js")).nowMs);
  await page.waitForFunction(([clock, ms]) => clock() >= ms, [nowMs, timeMs]);
  await page.evaluate(() => {
    const record = () => (window.wasGreen ||= Boolean(document.querySelector(".verdict.good")));
    new MutationObserver(record).observe(document.body, { subtree: true, childList: true });
  });
  await page.goBack();
  await shows("Revoked by");
  assert.equal(await page.evaluate(() => window.wasGreen), false);
});

test("a verdict is withdrawn if the node cannot be asked again", async () => {
  await verifyAsValid("offline");
  await page.route("**/v1/**", (route) => route.abort());
  await page.getByText("Disconnected").waitFor();
  await page.evaluate(() => {
    const { now } = Date;
    Date.now = () => now() + 181_000;
  });
  assert.doesNotMatch(await shows("No verdict"), /Valid: attested/);
  await page.goto("about:blank");
  await page.unrouteAll();
  pageErrors.length = 0; // The browser logs the failed requests.
});

test("the transaction of an attestation says that it was revoked, or has expired", async () => {
  const brief = op(`attest_document ${attestation("brief")} --until 1d`);
  await opens(op(`attest_document ${attestation("degree")} --until 365d`), `This attestation is valid until ${TIME}`);
  op(`revoke_document ${attestation("degree")}`);
  assert.doesNotMatch(await shows(`This attestation was revoked on ${TIME}`), /Valid until/);
  await assertAccessible(page);
  mbi("localnet", "advance", "2d");
  await opens(brief, `This attestation expired on ${TIME}`);
});

test("a charge stays discharged when its document is registered again, and a caveat expires", async () => {
  await registerTitle("LOT-1", alice.address);
  const terms = `--title gov-2/LAND:LOT-1 --document ${hashOf("loan")}`;
  const charge = () => op(`charge_title ${terms} --from alice --owners alice --holder bob`);
  const first = charge();
  await opens(first, "This charge on gov-2/LAND:LOT-1 in favour of bob is in force");
  const discharge = op(`discharge_title ${terms} --from bob`);
  await shows(`was discharged on ${TIME}`);
  await opens(charge(), "This charge .* is in force");
  await opens(first, "was discharged .* registered again .* that charge is in force");
  assert.equal(await page.getByRole("link", { name: "a later transaction" }).first().getAttribute("href"), `tx/${discharge.id}`);
  op(`discharge_title ${terms} --from bob`);
  await shows("registered again .* that charge was discharged");

  const caveat = op(`enter_caveat --title gov-2/LAND:LOT-1 --document ${hashOf("claim")} --from gov-2-admin --holder carol --until 1d`);
  await opens(caveat, "This caveat .* is in force until");
  mbi("localnet", "advance", "2d");
  await shows(`This caveat .* expired on ${TIME}`);
});

test("a licence is replaced, revoked, granted again, and expires", async () => {
  const terms = "--from gov-1-admin --holder issuer --licence-class voucher";
  const first = op(`grant_licence ${terms} --until 30d`);
  await opens(first, String.raw`This licence \(voucher\) of .*\(issuer\) is in force until`);
  const second = op(`grant_licence ${terms} --until 60d`);
  await shows(`was replaced on ${TIME}`);
  const revocation = op(`revoke_licence ${terms}`);
  await opens(second, `was revoked on ${TIME}`);
  const third = op(`grant_licence ${terms} --until 1d`);
  await shows("was revoked .* It was granted again");
  await opens(revocation, "was granted again");
  mbi("localnet", "advance", "2d");
  await opens(third, `expired on ${TIME}`);
  await opens(first, `was replaced .* Today the licence is not in force, because it expired on ${TIME}`);
});

test("every page about a licence ends with its state today", async () => {
  const terms = "--from gov-1-admin --holder issuer --licence-class e_money";
  const grant = () => op(`grant_licence ${terms} --until 30d`);
  const revoke = () => op(`revoke_licence ${terms}`);
  const earlier = [grant(), revoke(), grant()];
  const last = revoke();
  for (const transaction of earlier) {
    await opens(transaction, `revoked on ${TIME} by a later transaction. Today the licence is not in force\\.`);
    assert.equal(await page.getByRole("link", { name: "a later transaction" }).last().getAttribute("href"), `tx/${last.id}`);
  }
  await opens(last, "Today this licence .* is not in force");
  await read("asset/issuer/MYR", /The licence \(e-money\) of issuer ended on .* No more units can be issued/);
  await assertAccessible(page);
  grant();
  for (const transaction of [...earlier, last]) await opens(transaction, `Today the licence is in force until ${TIME}`);
});

test("the other acts that can end say so", async () => {
  const registrar = await keyOf("gov-2-admin");
  await opens(await registerTitle("LOT-2", registrar.address), "registered");
  op("burn --from gov-2-admin --asset gov-2/LAND:LOT-2 --amount 1");
  await shows("was removed from the register");

  const proposal = op("propose_settlement --from alice --legs alice\tbob\tissuer/MYR\t1,bob\talice\tissuer/MYR\t2 --until 1d");
  await opens(proposal, "This settlement is open until");
  op(`cancel_settlement --from alice --settlement ${proposal.created[0].id}`);
  await shows("This settlement was cancelled on");

  const order = `freeze_account --account dave --second gov-2-admin --document ${hashOf("order")} --from gov-1-admin --from gov-2-admin`;
  op(`${order} --basis First --until 9d`);
  await opens(op(`${order} --basis Lift --until 0`), "lifted the freeze");
  op(`${order} --basis Again --until 9d`);
  await shows("has since been frozen again");

  const key = await newKey();
  const opening = await openAccount(key);
  const setKeys = async (weight) => {
    const keys = [{ public_key: key.publicKey, weight }];
    return client.send(key, key.address, [{ type: "set_keys", keys, transfer_threshold: 1, admin_threshold: 1 }]);
  };
  assert.doesNotMatch(await opens(await setKeys(2), "got new keys(?!.*Looking for)"), /since been changed/);
  await setKeys(3);
  await shows("keys or thresholds .* have since been changed");
  assert.doesNotMatch(await opens(opening, "opened an account(?!.*Looking for)"), /since/);

  async function appoint(address) {
    const file = `${address}.json`;
    mbi("network", "propose", file, "--organisation", "issuer", "--admin", address);
    mbi("network", "approve", file, "--home", "localnet/nodes/gov-1", "--yes");
    return JSON.parse(mbi("--json", "network", "submit", file, "--from", "alice", "--yes", "--wait"));
  }
  const { admin } = await client.request("/v1/organisations/issuer");
  assert.doesNotMatch(await opens(await appoint(key.address), "The validators updated(?!.*Looking for)"), /since/);
  await appoint(admin);
  await shows("The validators have since changed");
  await opens(opening, String.raw`has since moved to the sponsor .*\(issuer\)`);
});

test("a transaction with many acts says how many it has not checked", async () => {
  const documents = Array.from({ length: 12 }, (_, index) => hashOf(`batch ${index}`));
  const terms = (document) => ({ organisation: "gov-2", document });
  const batch = await send("gov-2-admin", documents.map((each) => ({ type: "attest_document", ...terms(each), until_ms: null })));
  await send("gov-2-admin", [{ type: "revoke_document", ...terms(documents[11]) }]);
  await opens(batch, "is valid.*2 more acts in this transaction may have ended");
  await page.getByRole("button", { name: "Check more" }).click();
  await shows(`The attestation of ${documents[11].slice(0, 8)}.* was revoked`);
});

test("a node that lacks the transaction does not call its act valid or ended", async () => {
  const attested = op(`attest_document ${attestation("recent")}`);
  await page.route("**/v1/attestations/*", (route) => route.fulfill({ json: { items: [], next_cursor: null } }));
  await opens(attested, "did not say what has become");
  await page.unrouteAll();
});

async function fail(key, to, asset, amount = "1") {
  return client.submit(await client.sign(key, key.address, [{ type: "transfer", to, asset, amount }]));
}

test("a failed payment names the party at fault, and a suspension, a pause and an authorisation end", async () => {
  await opens(await fail(alice, bob.address, "issuer/MYR", "900000000000"), "The sender, alice, did not have this amount");
  await opens(await fail(alice, (await newKey()).address, "issuer/MYR"), "The receiver, mbi1.*, was not registered");

  const customer = await newKey();
  await openAccount(customer);
  const setStatus = (status) => send("gov-2-admin", [{ type: "set_status", account: customer.address, status }]);
  const suspension = await setStatus("suspended");
  const refused = await fail(alice, customer.address, "issuer/MYR");
  await opens(suspension, "is suspended");
  await setStatus("active");
  await shows("is no longer suspended");
  await opens(refused, "The receiver, mbi1.*, was suspended");

  const issuer = await keyOf("issuer");
  const asset = "issuer/BOND";
  const policy = { holder_authorisation: true, transfer_max: null, day_max: null, memo_required: false };
  const settings = { asset, issuer: issuer.address, policy };
  const authorise = ({ address }, value) => send("issuer", [{ type: "authorise_holder", asset, holder: address, is_authorised: value }]);
  await send("issuer", [{ type: "create_asset", ...settings, name: "Bond", asset_class: "e_money", decimals: 0 }]);
  const authorisation = await authorise(alice, true);
  await send("issuer", [{ type: "mint", asset, to: alice.address, amount: "5" }]);
  await opens(await fail(alice, bob.address, asset), "The receiver, bob, is not authorised .* The sender, alice, is authorised");
  await authorise(bob, true);
  await authorise(alice, false);
  await opens(await fail(alice, bob.address, asset), "The receiver, bob, is authorised .* The sender, alice, is not authorised");
  await opens(authorisation, "is no longer authorised to hold issuer/BOND");

  const pause = (value) => send("issuer", [{ type: "set_asset", ...settings, is_paused: value, terms: null }]);
  assert.doesNotMatch(await opens(await pause(true), "issuer/BOND is paused"), /since/);
  await pause(false);
  await shows("is no longer paused");
});

test("a title labels the sponsor of an owner without a name, and names the organisation of its charge", async () => {
  const [owner, lender] = await Promise.all([newKey(), newKey()]);
  for (const key of [owner, lender]) await openAccount(key);
  await registerTitle("LOT-3", owner.address);
  const terms = { title: "gov-2/LAND:LOT-3", owners: [owner.address], holder: lender.address, document: hashOf("loan") };
  const charge = await client.send(owner, owner.address, [{ type: "charge_title", ...terms }]);
  const holder = String.raw`${lender.address.slice(-4)} \(an account sponsored by Land office, gov-2\)`;
  assert.match(await opens(charge, "is in force"), new RegExp(`granted a charge .*${holder}.* in favour of .*${holder} is in force`));
  assert.match(await read("asset/gov-2/LAND:LOT-3", /granted a charge/), new RegExp(`granted a charge .*${holder}`));
  const text = await read("asset/gov-2/LAND:LOT-3", /needs the signature/);
  assert.match(text, new RegExp(String.raw`${owner.address.slice(-4)} Sponsor: Land office \(gov-2\)`));
  assert.match(text, new RegExp(String.raw`${lender.address.slice(-4)} \(an account sponsored by Land office, gov-2\)`));
  await assertAccessible(page);
});

test("the statement for all dates reconciles", async () => {
  await send("carol", [{ type: "transfer", to: dave.address, asset: "issuer/MYR", amount: "1250" }]);
  const balances = /Opening balance 1,000,000.00 .*closing balance 999,987.50/;
  for (const asset of ["issuer/MYR", ""])
    assert.match(await read(`account/${carol.address}?asset=${asset}`, /out 12.50/), balances);
  assert.deepEqual(pageErrors, []);
});

test("a link with a trailing slash opens its page", async () => {
  const { id } = await registerTitle("LOT-4", bob.address);
  const headings = {
    [`tx/${id}/`]: /registered/,
    [`account/${bob.address}/?asset=`]: /^bob$/,
    "block/1/": /Block 1/,
    "verify/": /Verify a document/,
    "problems/expired/": /until_ms/,
    "asset/issuer/MYR/": /issuer\/MYR/,
    "asset/gov-2/LAND:LOT-3/": /^LOT-3$/,
  };
  for (const [path, heading] of Object.entries(headings)) {
    await page.goto(`${url}/${path}`);
    assert.match(await page.locator("h1").innerText(), heading, path);
  }
});

test("an asset on trial shows its limits, and says that it can only be returned once its licence has ended", async () => {
  const asset = "issuer/TRIAL";
  const licence = { holder: "issuer", licence_class: "voucher" };
  const { now_ms: nowMs } = await client.request("/v1/status");
  const sandbox = { asset, supply_max: "100", holders_max: 3 };
  await send("gov-1-admin", [{ type: "grant_licence", ...licence, scope: "", until_ms: nowMs + 86_400_000, sandbox }]);
  const policy = { holder_authorisation: true, transfer_max: null, day_max: null, memo_required: false };
  const terms = { asset, name: "Trial", asset_class: "voucher", decimals: 0, issuer: (await keyOf("issuer")).address, policy };
  await send("issuer", [{ type: "create_asset", ...terms }]);
  assert.doesNotMatch(await read(`asset/${asset}`, /at most 3 authorisations/), /ended on/);
  await send("gov-1-admin", [{ type: "revoke_licence", ...licence }]);
  await read(`asset/${asset}`, /ended on .* No more units can be issued, and the asset can only be returned/);
});
