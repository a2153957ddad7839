// Tests what a payroll clerk needs: a long statement, and a payment that the node has forgotten.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { sign } from "../../clients/js/mbi.js";
import { assertAccessible, assertFitsPhone, closeBrowser, openPage, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const { url, client, keyOf, send } = startLocalnet(after);
const [alice, bob] = await Promise.all(["alice", "bob"].map(keyOf));
const payment = (to, amount) => ({ type: "transfer", to: to.address, asset: "issuer/MYR", amount });

test("a statement of 300 lines needs one press, and then has its totals", async () => {
  const idempotencyKey = `payroll-${"0".repeat(50)}-00042`;
  await send("bob", Array(100).fill(payment(alice, "7")));
  await send("alice", Array(100).fill(payment(bob, "150")));
  await send("alice", Array(100).fill(payment(bob, "1001")), { idempotencyKey });
  const page = await openPage(`${url}/account/${alice.address}`);
  assert.doesNotMatch(await waitForText(page, /Idempotency key/), /Money in/);
  await page.getByText("Idempotency key").first().getByText(idempotencyKey).waitFor();
  await page.getByRole("button", { name: "Show earlier" }).click();
  assert.match(await waitForText(page, /Money in/), /300 lines .*Money in 7.00 issuer\/MYR, out 1,151.00 issuer\/MYR/);
  assert.equal(await page.locator(".statement .row-link").count(), 300);
  await assertFitsPhone(page);
  await page.setViewportSize({ width: 320, height: 640 });
  await page.getByText("Idempotency key").first().getByText("payroll-…-00042").waitFor();
  await page.emulateMedia({ media: "print" });
  assert.ok((await page.locator("main").innerText()).includes(idempotencyKey));
  await page.close();
});

test("one button beside the totals loads all lines, and continues after a failure or a stop", async () => {
  const carol = await keyOf("carol");
  await Promise.all(Array.from({ length: 12 }, () => send("bob", Array(100).fill(payment(carol, "1")))));
  const page = await openPage(`${url}/account/${carol.address}`);
  const button = page.getByRole("button", { name: "Show totals" });
  await page.route(/cursor/, (route) => route.abort(), { times: 1 });
  await button.click();
  assert.doesNotMatch(await waitForText(page, /The node is not responding/), /Money in/);
  await assertFitsPhone(page);

  const response = Promise.withResolvers();
  await page.route(/cursor/, (route) => response.promise.then(() => route.continue()));
  await button.click();
  await page.getByRole("button", { name: "Stop" }).click();
  response.resolve();
  await page.locator(".statement .row-link").nth(599).waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /Money in|Loading/);
  // A row formats its time whenever it is drawn. If each load drew all rows, the cost would be quadratic.
  await page.evaluate(() => {
    const { toTimeString } = Date.prototype;
    window.rowsDrawn = 0;
    Date.prototype.toTimeString = function () {
      window.rowsDrawn += 1;
      return toTimeString.call(this);
    };
  });
  await button.click();
  assert.match(await waitForText(page, /Money in/), /1,200 lines .*Money in 12.00 issuer\/MYR, out 0.00/);
  assert.equal(await page.evaluate(() => window.rowsDrawn), 600);
  await page.close();
});

test("a payment that was refused as expired has a page that says how to decide", async () => {
  const status = await client.request("/v1/status");
  const fields = { sender: alice.address, nonce: 1n, operations: [payment(bob, "1")], memo: "" };
  const signed = await sign(status.chain_id, alice, { ...fields, until_ms: status.time_ms - 1 });
  await assert.rejects(client.submit(signed), { code: /expired/ });
  const page = await openPage(url, { timezoneId: "UTC" });
  await page.locator(".search input").fill(signed.id);
  await page.locator(".search input").press("Enter");
  const text = await waitForText(page, /in no block of this node/);
  assert.match(text, /was rejected.*have expired.*same signed file.*latest block.*come back when.*may then sign it again/);
  await assertAccessible(page);
  await assertFitsPhone(page);
  const { id } = await send("bob", [payment(alice, "1")]);
  const { time_ms: timeMs } = await client.request(`/v1/transactions/${id}`);
  // Empty blocks follow that of the payment, so the page may show a later time.
  const hasReached = (ms) => Date.parse(document.querySelector(".steps .instant").textContent) >= ms;
  await page.waitForFunction(hasReached, timeMs);

  await page.route("**/v1/status", (route) => route.fulfill({ json: { ...status, ready: false, reason: "behind" } }));
  assert.match(await waitForText(page, /is not ready, and may lack/), /ask another node/);
  const json = { ...(await client.request(`/v1/transactions/${signed.id}`)), first_height: 32 };
  await page.route(`**/v1/transactions/${signed.id}`, (route) => route.fulfill({ json }));
  assert.doesNotMatch(await waitForText(page, /cannot rule out/), /may then sign it again/);
  await page.close();
});
