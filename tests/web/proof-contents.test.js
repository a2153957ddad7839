// Tests that a proof's verdict says who paid whom, or what a record held. The tests run in order.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { hex, parseAddress } from "../../clients/js/mbi.js";
import { assertAccessible, assertFitsPhone, closeBrowser, openPage, pageErrors, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const { url, client, mbi, keyOf, send } = startLocalnet(after, { retentionS: 86_400 });
const [alice, bob, carol, issuer] = await Promise.all(["alice", "bob", "carol", "issuer"].map(keyOf));
const DOCUMENT = "d0".repeat(32);
const MARKUP = '<img src=x onerror="document.title=1"><b>INV-1</b>';
const hexOf = (text) => Buffer.from(text).toString("hex");
const payment = (amount) => ({ type: "transfer", to: bob.address, asset: "issuer/MYR", amount });
const run = (line) => JSON.parse(mbi("--json", "tx", "op", ...line.split(" "), "--yes", "--wait"));
const proofOf = ({ id }) => client.download(`/v1/transactions/${id}/proof`);
const proofOfKey = (key) => client.download(`/v1/state/${key}/proof`);
const holdingKey = (key, asset) => `04${hex(parseAddress(key.address))}${hexOf(asset)}`;

const paid = await send("alice", [payment("1250")], { memo: MARKUP });
const paidProof = await proofOf(paid);
const page = await openPage(`${url}/verify`);
let fileCount = 0;

/** Choose a proof under Verify, and return the text of its verdict. */
async function verdictOn(proof) {
  fileCount += 1;
  const name = `file-${fileCount}.proof`;
  await page.locator("#file").setInputFiles({ name, mimeType: "application/octet-stream", buffer: Buffer.from(proof) });
  const section = page.locator("#result section", { hasText: name, has: page.locator("h3") });
  const text = (await section.innerText()).replace(/\s+/g, " ");
  await assertFitsPhone(page);
  return text.slice(text.indexOf("Proven"));
}

function assertIncludes(text, ...parts) {
  for (const part of parts) assert.ok(text.includes(part), `"${part}" is not in: ${text}`);
}

async function assertSaysPayment() {
  assertIncludes(
    await verdictOn(paidProof),
    "alice paid 12.50 issuer/MYR to bob",
    `${alice.address} paid 1,250 minor units of issuer/MYR to ${bob.address}`,
    `memo: “${MARKUP}”`,
    "does not pay an order",
    "Names and decimal places are this node's word",
  );
}

test("a payment's proof names the payer, the payee, the amount and the memo", async () => {
  await assertSaysPayment();
  assert.equal(await page.locator("main img, .quote b").count(), 0);
  await assertAccessible(page);
});

test("Back returns to the verdict, under Verify and on a transaction's page", async () => {
  await page.getByRole("link", { name: paid.id }).click();
  await page.getByRole("button", { name: "Verify in this browser" }).click();
  await waitForText(page, /Verified: transaction/);
  await assertAccessible(page);
  await assertFitsPhone(page);
  await page.locator("h1").getByRole("link", { name: "bob" }).click();
  await waitForText(page, /Statement/);
  await page.goBack();
  await waitForText(page, /Verified: transaction/);
  await page.goBack();
  await waitForText(page, /Proven: the transaction succeeded/);
});

test("every payment is listed, and its payer is the operation's source", async () => {
  const file = `${process.env.NETWORK}.payments.json`;
  const transfer = (amount) => ["tx", "build", "transfer", "--to", "bob", "--asset", "issuer/MYR", "--amount", amount];
  mbi(...transfer("1"), "--out", file);
  for (const amount of "234567") mbi(...transfer(amount), "--source", "carol", "--add-to", file);
  const sent = JSON.parse(mbi("--json", "tx", "submit", file, "--from", "alice", "--from", "carol", "--yes", "--wait"));
  assertIncludes(await verdictOn(await proofOf(sent)), "alice paid 1.00", "carol paid 2.00", "carol paid 7.00");
});

test("a sale shows both legs, and an anchor shows its document", async () => {
  run("create_asset --from issuer --asset issuer/BOND --name Bond --asset-class e_money --decimals 0 --issuer issuer");
  await send("issuer", [{ type: "mint", asset: "issuer/BOND", to: issuer.address, amount: "9223372036854775807" }]);
  const legs = "--legs issuer\talice\tissuer/BOND\t10,alice\tissuer\tissuer/MYR\t1000";
  const [{ id }] = run(`propose_settlement --from issuer ${legs} --until 1d`).created;
  const sale = await send("alice", [{ type: "affirm_settlement", settlement: id }]);
  const text = await verdictOn(await proofOf(sale));
  assert.match(text, /alice bought 10 issuer\/BOND from .* for 1,000.00 issuer\/MYR/);
  assertIncludes(
    text,
    `10 minor units of issuer/BOND from ${issuer.address} to ${alice.address}`,
    `100,000 minor units of issuer/MYR from ${alice.address} to ${issuer.address}`,
  );
  assertIncludes(await verdictOn(await proofOfKey(holdingKey(issuer, "issuer/BOND"))), "9,223,372,036,854,775,797");

  const anchor = await send("alice", [{ type: "anchor_record", reference: "LOG-1", document: DOCUMENT }]);
  assertIncludes(await verdictOn(await proofOf(anchor)), "alice recorded the document “LOG-1”", DOCUMENT, "paid nobody");
});

test("a failure and a duplicate say first that nothing moved, and name nobody as the payer", async () => {
  const sign = (amount, options) => client.sign(alice, alice.address, [payment(amount)], options);
  const failed = await client.submit(await sign("900000000000"));
  assert.match(
    await verdictOn(await proofOf(failed)),
    /^Proven: nothing moved, because the transaction failed A request in the name of alice could not pay/,
  );
  // A node admits both only while neither is final.
  const twins = await Promise.all([1, 2].map(() => sign("5", { idempotencyKey: "TWIN" })));
  await client.request("/v1/transactions/batch?wait=finalized", twins.map(({ tx }) => tx));
  const verdicts = [];
  for (const twin of twins) verdicts.push(await verdictOn(await proofOf(twin)));
  assert.match(verdicts.sort()[0], /^Proven: nothing moved, because the transaction is a duplicate A request in the name of alice/);
});

test("a zero balance names its account and asset, but a key that imitates them does not", async () => {
  const text = await verdictOn(await proofOfKey(holdingKey(carol, "issuer/BOND")));
  assertIncludes(text, "the account had 0 issuer/BOND available", `carol (${carol.address})`, "0 minor units");
  for (const imitation of ["\ufeffissuer/MYR", "issuer/MYR ", "issuer/\u041cYR", ""])
    assert.match(await verdictOn(await proofOfKey(holdingKey(alice, imitation))), /no record with this key/);
  assert.deepEqual(pageErrors, []);
  assert.match(await verdictOn(await proofOfKey(holdingKey(alice, "issuer/MYR."))), /knows no asset with this id/);
});

test("a title's proof names each charge and caveat with its holder", async () => {
  const title = "--title gov-2/LAND:LOT-1";
  run(`register_title --from gov-2-admin --register gov-2/LAND --reference LOT-1 --document ${DOCUMENT} --owners alice\t1`);
  run(`charge_title ${title} --from alice --owners alice --holder bob --document ${DOCUMENT}`);
  run(`enter_caveat ${title} --from gov-2-admin --holder carol --until 9d --document ${"d1".repeat(32)}`);
  assertIncludes(
    await verdictOn(await proofOfKey(`03${hexOf("gov-2/LAND:LOT-1")}`)),
    "1 charge and 1 caveat",
    `Charge Held by bob (${bob.address}) (an account sponsored by `,
    "Sponsors are today's",
    `Caveat Held by carol (${carol.address})`,
  );
  await assertAccessible(page);
});

test("an order's proof has both forms of its amount, and only a payment has the warning about orders", async () => {
  const terms = `--owner alice --asset issuer/MYR --amount 12.50 --beneficiary bob --second gov-2-admin --document ${DOCUMENT}`;
  const hold = (basis) => run(`order_hold --from gov-1-admin --from gov-2-admin ${terms} --basis ${basis} --until 9d`).created[0].id;
  const [seized, lifted] = [hold("Seized"), hold("Lifted")];
  assertIncludes(await verdictOn(await proofOfKey(`08${seized}`)), "12.50 issuer/MYR (proven amount: 1,250 minor units)");
  const cautions = {
    [`affirm_settlement --from gov-2-admin --settlement ${seized}`]: "It is a seizure",
    [`cancel_settlement --from gov-1-admin --from gov-2-admin --second gov-2-admin --settlement ${lifted}`]: "It paid nobody",
    [`register_title --from gov-2-admin --register gov-2/LAND --reference LOT-2 --document ${DOCUMENT} --owners alice\t1`]: "It paid nobody",
  };
  for (const [line, caution] of Object.entries(cautions)) {
    const text = await verdictOn(await proofOf(run(line)));
    assertIncludes(text, caution);
    assert.doesNotMatch(text, /pay an order|by order/);
  }
});

test("without the node's labels, the verdict has the proven terms and offers to ask again", async () => {
  await page.route("**/v1/accounts/*", (route) => route.fulfill({ status: 401, body: "" }));
  assertIncludes(await verdictOn(paidProof), `${alice.address} paid 1,250 minor units`, "did not supply names");
  await page.unrouteAll();
  await page.getByRole("button", { name: "Ask the node again" }).click();
  await waitForText(page, /alice paid 12.50/);
});

test("old proofs are read after their expiry has passed and their block is pruned", async () => {
  const attested = run(`attest_document --from gov-2-admin --organisation gov-2 --document ${DOCUMENT} --until 1d`);
  const proofs = [await proofOfKey(`0e${DOCUMENT}${hexOf("gov-2")}`), await proofOf(attested)];
  for (const proof of proofs) assert.doesNotMatch(await verdictOn(proof), /since passed/);
  while ((await send("alice", [payment("1")])).height <= 32);
  mbi("localnet", "advance", "3d");
  while ((await client.request(`/v1/transactions/${paid.id}`)).status !== "unknown") await send("alice", [payment("1")]);
  await page.reload();
  await page.getByText("The clock of this development network").waitFor();
  for (const proof of proofs) assert.match(await verdictOn(proof), /has since passed/);
  await assertSaysPayment();
});

test("both proofs of an attestation advise checking the document, and do not speak of money", async () => {
  const document = "a7".repeat(32);
  const attested = run(`attest_document --from gov-2-admin --organisation gov-2 --document ${document} --until 30d`);
  for (const proof of [await proofOf(attested), await proofOfKey(`0e${document}${hexOf("gov-2")}`)]) {
    const text = await verdictOn(proof);
    assertIncludes(text, "check the document itself under Verify");
    assert.doesNotMatch(text, /paid|minor unit|decimal/);
  }
});
