// Tests that pages state the fields which narrow or widen the effect of an order, a title or a licence.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { assertAccessible, closeBrowser, openPage, pageErrors, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const { url, client, mbi, keyOf } = startLocalnet(after);
const [alice, bob, dave] = await Promise.all(["alice", "bob", "dave"].map(keyOf));
const page = await openPage(url, { timezoneId: "Asia/Kuala_Lumpur" });
const DOCUMENT = `--document ${"ab".repeat(32)}`;
const JOINTLY = "--from gov-1-admin --from gov-2-admin --second gov-2-admin";
const TIME = String.raw`\d+ \w+ \d{4}, \d\d:\d\d:\d\d`;

/** Send one operation, and return the transaction's `id` with the fields of its first event. */
async function send(commandLine) {
  const { id } = JSON.parse(mbi("--json", "tx", "op", ...commandLine.split(" "), "--yes", "--wait"));
  const { events } = await client.request(`/v1/transactions/${id}`);
  return { ...events[0], id };
}

/** Open a page, wait for a text on it, and return all of its text. */
async function read(path, pattern) {
  await page.goto(`${url}/${path}`);
  return waitForText(page, new RegExp(pattern.replaceAll(" ", "\\s+"), "s"));
}

test("a caveat on one owner's shares says whose they are", async () => {
  await send(`register_title --from gov-2-admin --register gov-2/LAND --reference LOT-1 ${DOCUMENT} --owners alice\t1,bob\t1`);
  const caveat = "enter_caveat --from gov-2-admin --title gov-2/LAND:LOT-1 --holder carol";
  const { id } = await send(`${caveat} ${DOCUMENT} --owner dave --until 300d`);
  await read(`tx/${id}`, `entered a caveat on the shares of dave in the title .* in favour of carol until ${TIME}`);
  const text = await read("asset/gov-2/LAND:LOT-1", "A transfer of the shares of dave needs the signature of carol");
  assert.match(text, /Sale of an owner's shares restricted by a caveat/);

  const whole = await send(`${caveat} --document ${"cd".repeat(32)} --until 100d`);
  const [end] = (await read(`tx/${whole.id}`, "entered a caveat on the title")).match(`until ${TIME}`);
  await read("asset/gov-2/LAND:LOT-1", `Sale restricted by a caveat ${end}`);
});

test("a freeze, an attestation and a licence name their end, and a revoked licence has not expired", async () => {
  const licence = "--from gov-1-admin --holder com-1 --licence-class voucher";
  const acts = {
    [`freeze_account ${JOINTLY} --account carol ${DOCUMENT} --basis Act`]: "froze the account of carol until",
    [`attest_document --from gov-2-admin --organisation gov-2 ${DOCUMENT}`]: "attested a document that was to be valid until",
    [`grant_licence ${licence} --scope Coupons`]: "granted a licence .* until",
  };
  for (const [act, sentence] of Object.entries(acts))
    await read(`tx/${(await send(`${act} --until 9d`)).id}`, `${sentence} ${TIME}`);
  await send(`revoke_licence ${licence}`);
  assert.doesNotMatch(await read("organisations", "Coupons.*\\(ended\\)"), /expired/);
});

test("a failed payment shows its memo, as the sender's only if the sender is proven", async () => {
  const payment = { type: "transfer", to: bob.address, asset: "issuer/MYR", amount: "900000000000" };
  const { tx } = await client.sign(alice, alice.address, [payment], { memo: "Invoice <b>17</b>" });
  const { id } = await client.request("/v1/transactions?wait=finalized", { tx });
  await read(`tx/${id}`, "The sender's memo: “Invoice <b>17</b>”");

  // Only a faulty leader includes a transaction that its sender has not signed.
  const path = `/v1/transactions/${id}`;
  const json = { ...(await client.request(path)), operation_index: null, proven_accounts: [] };
  await page.route(`**${path}`, (route) => route.fulfill({ json }));
  assert.doesNotMatch(await read(`tx/${id}`, "Memo, not proven .*Invoice"), /sender's memo/);
});

test("the CSV file says that it is the statement, and its name has the asset and the month", async () => {
  async function downloadedName(linkName) {
    const link = page.getByRole("link", { name: linkName });
    const [file] = await Promise.all([page.waitForEvent("download"), link.click()]);
    return file.suggestedFilename();
  }
  await read(`account/${alice.address}?asset=transactions`, "failed payments are not in it");
  assert.equal(await downloadedName("Download statement"), `statement-${alice.address}-all-assets-all-dates.csv`);
  const month = await page.getByLabel("Period").locator("option").nth(1).getAttribute("value");
  await read(`account/${alice.address}?asset=issuer/MYR&month=${month}`, "closing balance");
  assert.equal(await downloadedName("Download CSV"), `statement-${alice.address}-issuer-MYR-${month}.csv`);

  const response = await fetch(`${url}/v1/accounts/${alice.address}/statement.csv?label=a.exe%22`);
  assert.equal((await response.json()).code, "invalid_parameter");
});

test("Orders says which orders it does not list", async () => {
  await read("orders", "not listed here. The removal of a charge or caveat is in the history of its title");
});

test("a hold shows the ordered and the locked amount, and stays locked after its deadline", async () => {
  const terms = `--owner dave --asset issuer/MYR --amount 2000000 --beneficiary bob --basis Act ${DOCUMENT}`;
  const { id, settlement } = await send(`order_hold ${JOINTLY} ${terms} --until 1d`);
  const [ordered, locked] = ["2,000,000.00 issuer/MYR", "1,000,000.00 issuer/MYR"];
  const onOrderPage = `The order was for ${ordered}. It locked ${locked}`;
  await read(`tx/${id}`, `ordered a hold on ${ordered} of dave, which locked ${locked}`);
  await read("orders", `Hold of ${ordered}, which locked ${locked}`);
  await read(`settlement/${settlement}`, onOrderPage);

  mbi("localnet", "advance", "2d");
  for (const path of ["orders", `account/${dave.address}`]) {
    assert.doesNotMatch(await read(path, "the assets stay locked until someone cancels it"), /\(expired\)/);
    await assertAccessible(page);
  }
  await send(`cancel_settlement --from dave --settlement ${settlement}`);
  await read(`settlement/${settlement}`, `Hold ended.*${onOrderPage}`);
  assert.deepEqual(pageErrors, []);
});
