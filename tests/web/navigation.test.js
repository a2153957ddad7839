// Tests that a click opens what was clicked, and that Back returns to the same place.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import { accounts, closeBrowser, nodeUrl, openPage, pageErrors, stopClock, waitForText } from "./browser.js";

after(closeBrowser);

const [alice, bob] = accounts;
const client = new Client(nodeUrl);

async function pay(amount) {
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: String(amount) };
  const { id } = await client.send(await newKey(alice.private_key), alice.address, [payment]);
  return client.request(`/v1/transactions/${id}`);
}

await Promise.all(Array.from({ length: 55 }, () => pay(1)));

/** Make a payment, wait until the page has loaded and could have drawn it, and return its link. */
async function payAndLetPageLoad(page, listPath) {
  const answers = [];
  const record = (response) => response.url().includes(listPath) && answers.push(response.text());
  page.on("response", record);
  const { id, height } = await pay(1);
  const isBlockList = listPath.includes("blocks");
  const sign = isBlockList ? `"height":${height},` : id;
  while (!(await Promise.all(answers)).some((text) => text.includes(sign)))
    await page.waitForResponse("**/v1/status");
  page.off("response", record);
  await page.waitForResponse("**/v1/status");
  return page.locator(`main .row-link[href="${isBlockList ? `block/${height}` : `tx/${id}`}"]`);
}

const LIVE_LISTS = {
  "/": "/v1/transactions?",
  "/transactions": "/v1/transactions?",
  "/blocks": "/v1/blocks?limit=25",
  [`/account/${bob.address}`]: "/statement?",
};
for (const [path, listPath] of Object.entries(LIVE_LISTS)) {
  const name = path.slice(0, 13);
  test(`the list on ${name} holds still after the pointer has moved, and keeps the focus`, async () => {
    const page = await openPage(nodeUrl + path);
    const link = page.locator(":is(.rows, .statement) .row-link").first();
    await link.focus();
    const focused = await link.getAttribute("href");
    await page.evaluate(stopClock);
    await link.hover();
    await page.evaluate(() => skipMs(4000));
    const newRow = await payAndLetPageLoad(page, listPath);
    assert.equal(await newRow.count(), 0);

    await page.evaluate(() => skipMs(2000)); // The pointer still rests on the list.
    await newRow.waitFor();
    assert.equal(await page.evaluate(() => document.activeElement.getAttribute("href")), focused);
    await page.close();
  });

  if (path.startsWith("/account")) continue;
  test(`the list on ${name} can be paused, and is still paused after Back`, async () => {
    const page = await openPage(nodeUrl + path);
    await page.getByRole("button", { name: "Pause" }).click();
    const newRow = await payAndLetPageLoad(page, listPath);
    await page.getByRole("link", { name: "Orders", exact: true }).click();
    await waitForText(page, /Every order is public/);
    await page.goBack();
    await page.getByText("does not include the latest blocks").waitFor();
    assert.equal(await newRow.count(), 0);
    await page.getByRole("button", { name: "Resume" }).click();
    await newRow.waitFor();
    await page.close();
  });
}

test("a list that appears under a resting pointer does not hold still", async () => {
  const page = await openPage(`${nodeUrl}/transactions`); // On the overview, late cards move the list.
  await page.evaluate(stopClock);
  await page.locator(".transactions .row-link").first().click();
  await page.getByText("Final", { exact: true }).waitFor();
  await page.goBack();
  await page.locator(".transactions:hover").waitFor();
  await pay(202);
  await waitForText(page, /paid 2\.02/);
  await page.close();
});

test("Back restores the loaded pages and the place, and says in view that they are old", async () => {
  const page = await openPage(`${nodeUrl}/transactions`);
  await page.getByRole("button", { name: "Show earlier" }).click();
  const link = page.locator(".transactions .row-link").nth(30);
  await link.evaluate((element) => element.scrollIntoView({ block: "center" }));
  const href = await link.getAttribute("href");
  const place = await page.evaluate(() => scrollY);
  await link.click();
  await waitForText(page, /in its block/);
  await pay(1);
  await page.goBack();
  await page.waitForFunction((wanted) => scrollY === wanted, place);
  assert.equal(await link.getAttribute("href"), href);
  const notice = await page.getByText("does not include the latest blocks").boundingBox();
  assert.ok(notice.y + notice.height <= page.viewportSize().height);

  await page.getByRole("link", { name: "Transactions", exact: true }).click();
  await page.locator(".transactions li").nth(25).waitFor({ state: "detached" });
  await page.close();
});

test("a block's list is not called out of date after a new block and Back", async () => {
  const key = await newKey(alice.private_key);
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
  const sign = async () => (await client.sign(key, alice.address, [payment])).tx;
  const batch = await Promise.all(Array.from({ length: 60 }, sign));
  await client.request("/v1/transactions/batch", batch);
  await Promise.all(batch.map((tx) => client.submit({ tx })));
  const { items: blocks } = await client.request("/v1/blocks?limit=20");
  const { height } = blocks.find((block) => block.transaction_count > 20);

  const page = await openPage(`${nodeUrl}/block/${height}`);
  await page.getByRole("button", { name: "Show more" }).click();
  const link = page.locator(".transactions .row-link").nth(20);
  await link.click();
  await waitForText(page, /in its block/);
  await pay(1);
  await page.goBack();
  await link.waitFor();
  assert.equal(await page.getByText("does not include the latest blocks").count(), 0);
  await page.close();
});

test("Back opens the routes of the API reference again", async () => {
  const page = await openPage(`${nodeUrl}/developers`);
  await page.locator(".route summary").first().click();
  await page.locator(".route .command").waitFor();
  await page.getByRole("link", { name: "Orders", exact: true }).click();
  await waitForText(page, /Every order is public/);
  await page.goBack();
  await page.locator(".route .command").waitFor();
  await page.close();
});

test("a statement's filters survive Back, the skip link and a reload", async () => {
  const page = await openPage(`${nodeUrl}/account/${alice.address}`);
  await page.getByLabel("Asset").selectOption({ label: "All assets" });
  const [month] = await page.getByLabel("Period").selectOption({ index: 1 });
  const filters = () => Promise.all(["Asset", "Period"].map((each) => page.getByLabel(each).inputValue()));
  await page.locator(".statement .row-link").first().click();
  await waitForText(page, /in its block/);
  await page.goBack();
  assert.deepEqual(await filters(), ["", month]);
  await page.getByRole("link", { name: "Skip to content" }).press("Enter");
  await page.reload();
  assert.deepEqual(await filters(), ["", month]);
  await page.close();
});

test("a tap on a search result opens it, and not the link beneath it", async () => {
  const phone = { viewport: { width: 390, height: 844 }, hasTouch: true, isMobile: true };
  const page = await openPage(nodeUrl, phone);
  await waitForText(page, /Latest transactions/);
  const beneath = await page.getByRole("link", { name: "Transactions", exact: true }).boundingBox();
  await page.getByRole("combobox").fill("alice");
  const result = await page.getByRole("option", { name: "alice" }).boundingBox();
  // The finger stays down until the page has reacted, as a real one does.
  const devTools = await page.context().newCDPSession(page);
  const touchPoints = [{ x: beneath.x + beneath.width / 2, y: result.y + result.height / 2 }];
  await devTools.send("Input.dispatchTouchEvent", { type: "touchStart", touchPoints });
  await page.evaluate(() => new Promise(requestAnimationFrame));
  assert.equal(page.url(), `${nodeUrl}/`);
  await devTools.send("Input.dispatchTouchEvent", { type: "touchCancel", touchPoints: [] });
  await page.touchscreen.tap(touchPoints[0].x, touchPoints[0].y);
  await page.getByRole("heading", { name: "alice" }).waitFor();
  await page.close();
});

test("a new page takes the focus, unless the user has begun to type during its download", async () => {
  const page = await openPage(nodeUrl);
  const download = Promise.withResolvers();
  await page.route("**/pages/orders.js", (route) => download.promise.then(() => route.continue()));
  await page.getByRole("link", { name: "Orders", exact: true }).click();
  await page.keyboard.type("/al");
  download.resolve();
  await waitForText(page, /Every order is public/);
  await page.keyboard.type("ice");
  assert.equal(await page.getByRole("combobox").inputValue(), "alice");
  await page.keyboard.press("Enter");
  await page.locator("main:focus", { hasText: "Statement" }).waitFor();
  await page.getByRole("link", { name: "Blocks", exact: true }).click();
  await page.locator("main:focus .blocks").waitFor();
  await page.close();
});

test("choosing an organisation brings its row into view, also from its own page", async () => {
  const page = await openPage(nodeUrl, { viewport: { width: 1440, height: 300 } });
  for (const [id, name] of [["issuer", /issuer/i], ["com-1", /Bank One/]]) {
    await page.getByRole("combobox").fill(id);
    await page.getByRole("option").filter({ hasText: name }).filter({ hasText: "Organisation" }).click();
    await page.waitForFunction((rowId) => {
      const top = document.getElementById(rowId)?.getBoundingClientRect().top;
      return top > -1 && top < innerHeight;
    }, id);
  }
  await page.close();
  assert.deepEqual(pageErrors, []);
});

test("empty recent blocks are not reported as a chain without transactions", async () => {
  const page = await openPage(nodeUrl);
  const json = { items: [], next_cursor: "earlier" };
  await page.route("**/v1/transactions?*", (route) => route.fulfill({ json }));
  await page.goto(`${nodeUrl}/transactions`);
  await waitForText(page, /The latest blocks have no transactions/);
  await page.close();
});

test("a test payment whose code could not be downloaded says what to do", async () => {
  const page = await openPage(nodeUrl);
  await page.route("**/test-payment.js", (route) => route.abort());
  await page.getByRole("button", { name: "Send a test payment" }).click();
  await waitForText(page, /Nothing was sent.*Reload this page/);
  await page.close();
});

test("an invalid filter in the URL is reported, and no other statement is shown", async () => {
  const reports = {
    "month=2027-13": /month “2027-13”, which is not a month/,
    "month=1999-01": /month “1999-01”/,
    "asset=issuer/NONE": /no asset or title with the id issuer\/NONE/,
  };
  for (const [query, report] of Object.entries(reports)) {
    const page = await openPage(`${nodeUrl}/account/${alice.address}?${query}`);
    assert.doesNotMatch(await waitForText(page, report), /Counterparty|Download CSV/);
    await page.close();
  }
});
