// Tests that pages are true on an old chain. The tests run in order, and age one network.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { closeBrowser, openPage, pageErrors, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const RETENTION_DAYS = 500;
const { url, client, mbi, keyOf, send } = startLocalnet(after, { retentionS: RETENTION_DAYS * 86_400 });
const [alice, bob] = await Promise.all(["alice", "bob"].map(keyOf));
const YEAR = new Date().getUTCFullYear() + 2;
const MALAYSIA = { timezoneId: "Asia/Kuala_Lumpur" };

async function pay(amount, count = 1) {
  const payment = { type: "transfer", to: bob.address, asset: "issuer/MYR", amount: String(amount) };
  const { id } = await send("alice", Array(count).fill(payment));
  return client.request(`/v1/transactions/${id}`);
}

/** Make payments until the node's response for a path passes a test, and return that response. */
async function payUntil(path, isReached) {
  for (let count = 0; count < 200; count += 1) {
    await pay(1);
    const response = await client.request(path);
    if (isReached(response)) return response;
  }
  throw new Error(`${path} did not change`);
}

/** Move the clock to a time in YEAR, such as "01-31T17:00", in UTC. */
const advanceTo = (time) => mbi("localnet", "advance", `${YEAR}-${time}Z`);

advanceTo("01-05T00:00");
await pay(1, 21); // A statement's page has 20 lines.
// A node prunes 32 blocks at a time.
await payUntil("/v1/status", ({ height }) => height > 32);
advanceTo("01-20T00:00");
const midJanuary = await pay(1100);
advanceTo("01-31T17:00"); // It is February in Kuala Lumpur, and still January in Los Angeles.
await pay(2200);
mbi("localnet", "advance", "400d");

test("an old month can be chosen, and its statement names its asset, period and zone", async () => {
  for (const timezoneId of ["Asia/Kuala_Lumpur", "America/Los_Angeles"]) {
    const page = await openPage(`${url}/account/${alice.address}`, { timezoneId });
    await page.getByLabel("Period").selectOption({ label: `January ${YEAR}` });
    await page.emulateMedia({ media: "print" });
    const text = await waitForText(page, /closing balance/);
    const zone = timezoneId.replace("_", " ");
    assert.ok(text.includes(`issuer/MYR. Period: January ${YEAR}. Time zone: ${zone}.`), text);
    assert.match(text, /The CSV file has times in UTC/);
    assert.equal(text.includes("−22.00"), timezoneId.startsWith("America"));
    await page.close();
  }
});

test("the whole statement of a past month is not said to lack later blocks", async () => {
  const page = await openPage(`${url}/account/${alice.address}?month=${YEAR}-01`);
  await page.getByRole("button", { name: "Show earlier" }).click();
  await page.locator(".statement .row-link").nth(20).waitFor();
  const { height } = await pay(1);
  const hasReached = (wanted) => document.querySelector(".figures").innerText.match(/block (\d+)/)[1] >= wanted;
  await page.waitForFunction(hasReached, height);
  assert.doesNotMatch(await page.locator("main").innerText(), /does not include/);
  await page.close();
});

test("a transaction has its date after a restart, and no stage that the node forgot", async () => {
  mbi("localnet", "stop");
  mbi("localnet", "start");
  const page = await openPage(`${url}/tx/${midJanuary.id}`, MALAYSIA);
  const text = await waitForText(page, /in its block/);
  assert.match(text, new RegExp(`Proposed .*20 Jan ${YEAR}, 08:.*Block time 20 Jan ${YEAR}, 08:`));
  assert.doesNotMatch(text, /Received|another node/);
  await page.close();
});

test("no block is drawn with the validators of another epoch", async () => {
  const before = await pay(1);
  const home = (node) => `localnet/nodes/${node}`;
  mbi("localnet", "node", "add", "com-3");
  mbi("network", "propose", "join.json", "--join", home("com-3"), "--organisation", "company");
  for (const node of ["gov-1", "com-3"]) mbi("network", "approve", "join.json", "--home", home(node), "--yes");
  mbi("network", "submit", "join.json", "--from", "alice", "--yes", "--wait");
  const latest = await payUntil("/v1/blocks/latest", ({ epoch, signers }) => epoch > 0 && signers.length > 0);

  const page = await openPage(`${url}/blocks`);
  const row = ({ height }) => page.locator(`.blocks li:has(a[href="block/${height}"])`);
  await row(latest).locator(".seats").waitFor();
  assert.match(await row(before).innerText(), /1 signature/);
  assert.equal(await row(before).locator(".seat").count(), 0);

  await page.getByRole("link", { name: "Organisations" }).click();
  const [, charted] = (await waitForText(page, /Last \d+ blocks/)).match(/Last (\d+) blocks/);
  const { height } = await client.request("/v1/status");
  assert.ok(charted <= height - before.height, `${charted} blocks are charted`);
  await page.close();
});

test("a month that is partly pruned shows the lines that remain, and says so", async () => {
  mbi("localnet", "advance", `${RETENTION_DAYS - 400 - 13}d`); // Only 5 January is then too old.
  await payUntil("/v1/status", (status) => status.first_height > 0);
  const page = await openPage(`${url}/account/${alice.address}?month=${YEAR}-01`, MALAYSIA);
  const text = await waitForText(page, /closing balance/);
  assert.match(text, /only part of the month\. This node's history begins at block 32.*−11\.00/);
  assert.match(text, /Opening balance [\d,.]+ before block 32,/);
  const periods = await page.getByLabel("Period").locator("option").allInnerTexts();
  assert.equal(periods.at(-1), `January ${YEAR}`);

  const button = page.getByRole("link", { name: "Download CSV" });
  const [file] = await Promise.all([page.waitForEvent("download"), button.click()]);
  assert.match(readFileSync(await file.path(), "utf8"), /-11\.00.*does not retain earlier blocks/s);
  await page.close();
  assert.deepEqual(pageErrors, []);
});
