// Tests that the search field finds what people paste, and that a shortened id opens nothing.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import { accounts, assertFitsPhone, closeBrowser, nodeUrl, openPage, pageErrors, waitForText } from "./browser.js";

after(closeBrowser);

const client = new Client(nodeUrl);
const [alice, bob] = accounts;
const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
const { id, height } = await client.send(await newKey(alice.private_key), alice.address, [payment]);
const page = await openPage(nodeUrl);
const field = page.getByRole("combobox", { name: "Search" });

async function enter(text) {
  await page.goto(`${nodeUrl}/blocks`);
  await field.fill(text);
  await field.press("Enter");
}

test("a whole id opens its page, however it was pasted", async () => {
  const pages = {
    [`“${id.slice(0, 30)} ${id.slice(30)}”.`]: `/tx/${id}`,
    [`<${alice.address.toUpperCase()}>`]: `/account/${alice.address}`,
    [`Ref: ${id.match(/.{8}/g).join(" ")}`]: `/tx/${id}`,
    ["ab".repeat(32)]: `/tx/${"ab".repeat(32)}`,
    [`${nodeUrl}/account/${alice.address}?month=2027-01`]: `/account/${alice.address}?month=2027-01`,
    [`Block ${height}`]: `/block/${height}`,
    [`height ${height}`]: `/block/${height}`,
    [`#${height}`]: `/block/${height}`,
    [`${nodeUrl}/tx/${id}`]: `/tx/${id}`,
    [`${nodeUrl}/orders`]: "/orders",
    [`${nodeUrl}/orders/`]: "/orders",
    [`${nodeUrl}/asset/issuer/MYR/`]: "/asset/issuer/MYR",
  };
  for (const [text, path] of Object.entries(pages)) {
    await enter(text);
    await page.waitForURL(nodeUrl + path);
  }
});

test("a part of an id lists its matches, and opens only the one that the user chooses", async () => {
  const pages = {
    [`${id.slice(0, 8)}…${id.slice(-6)}`]: `/tx/${id}`,
    [`Ref: ${id.slice(0, 8)}…${id.slice(-6)}`]: `/tx/${id}`,
    [id.slice(0, 8)]: `/tx/${id}`,
    [id.slice(0, 32).match(/..../g).join(" ")]: `/tx/${id}`,
    [`${alice.address.slice(0, 9)}…${alice.address.slice(-4)}`]: `/account/${alice.address}`,
  };
  for (const [text, path] of Object.entries(pages)) {
    await enter(text);
    await page.getByText("can be imitated").waitFor();
    await field.press("Enter");
    assert.equal(await field.inputValue(), text, "opening a result would empty the field");
    await field.press("ArrowDown");
    await field.press("Enter");
    await page.waitForURL(nodeUrl + path);
  }
});

test("a text that finds nothing lists what its words match, and opens nothing by itself", async () => {
  const matches = {
    "asset issuer/MYR": "“issuer/MYR”",
    "Ringgit (issuer/MYR)": "“Ringgit” and “issuer/MYR”",
    "ISSUER / MYR": "“ISSUER” and “MYR”",
  };
  for (const [text, words] of Object.entries(matches)) {
    await enter(text);
    await page.getByText(/match only its words.*Memos and idempotency keys are not searched/).waitFor();
    assert.equal(await page.getByRole("option").first().innerText(), `issuer/MYR\nmatches ${words}\nAsset`);
    await field.press("Enter");
    assert.equal(await field.inputValue(), text, "opening a result would empty the field");
    await field.press("ArrowDown");
    await field.press("Enter");
    await page.waitForURL(`${nodeUrl}/asset/issuer/MYR`);
  }
});

test("a pasted line lists all its ids, addresses and blocks, however long it is", async () => {
  const padding = " and so on, ".repeat(30);
  const options = page.getByRole("option");
  await enter(`finalized in block ${height}`);
  await page.waitForURL(`${nodeUrl}/block/${height}`);
  await enter(`error: ${padding}transaction ${id} failed; ${padding}find out with: mbi tx wait ${id}`);
  await page.waitForURL(`${nodeUrl}/tx/${id}`);

  for (const gap of [" ", padding]) {
    await enter(`${bob.address}${gap}got ${id} at "height": ${height}, not in block 999,999`);
    await page.getByText("This node has no block 999,999.").waitFor();
    const expected = [bob.address, id, `Block ${height.toLocaleString("en")}`];
    assert.deepEqual(await options.locator(".asset").allInnerTexts(), expected);
    assert.equal(page.url(), `${nodeUrl}/blocks`, "the user has to choose");
  }

  await enter([..."0123456789a"].map((digit) => digit.repeat(64)).join(" "));
  await page.getByText("Only the first 10").waitFor();
  assert.equal(await options.count(), 10);
  await enter(padding);
  await page.getByText("too long to search").waitFor();
});

test("an id that is broken across lines is found in a long text", async () => {
  const padding = " and so on, ".repeat(30);
  // A browser replaces a line break with a space when it is pasted into the field.
  const broken = (value, position, gap) => value.slice(0, position) + gap + value.slice(position);
  for (const [value, path] of [[id, "tx"], [alice.address, "account"]]) {
    for (const [position, gap] of [[3, " "], [37, " > > "]]) {
      await enter(`${padding}we paid 12 ${broken(value, position, gap)} today${padding}`);
      await page.waitForURL(`${nodeUrl}/${path}/${value}`);
    }
  }
  // The word after the hash is hex too, and as long as its first part, so the user has to choose.
  await enter(`${padding}${broken(id, 3, " ")} fee`);
  await page.getByRole("option", { name: id }).waitFor();
  await enter(`${"1234 ".repeat(60)}`);
  await page.getByText("too long to search").waitFor();
});

test("a line with one id opens it, whichever blocks it names", async () => {
  const lines = [
    `transaction ${id} finalized in block ${height}`,
    `12:00:03  block ${height}  finalized  alice paid 12.50 issuer/MYR to bob  ${id}`,
    `transaction ${id.slice(0, 40)} ${id.slice(40)} finalized in block 999,999`,
    `${" and so on, ".repeat(30)}block ${height} has transaction ${id}`,
  ];
  for (const line of lines) {
    await enter(line);
    await page.waitForURL(`${nodeUrl}/tx/${id}`);
  }
});

test("an address that finds nothing is called mistyped or unregistered", async () => {
  await enter(alice.address.slice(0, -1) + (alice.address.endsWith("q") ? "p" : "q"));
  await page.getByText("wrong checksum").waitFor();
  await enter((await newKey()).address);
  await page.getByText("no account is registered").waitFor();
});

test("an id or an address in capitals works in the URL of a page", async () => {
  const { hash } = await client.request(`/v1/blocks/${height}`);
  const pages = [["tx", id, /Download proof/], ["account", alice.address, /Counterparty/], ["block", hash, /Proposed by/]];
  for (const [name, value, text] of pages) {
    await page.goto(`${nodeUrl}/${name}/${value.toUpperCase()}`);
    await waitForText(page, text);
  }
  assert.deepEqual(pageErrors, []);
});

test("a link without a whole id searches for its text, and opens only what the user chooses", async () => {
  const pages = {
    "/account/bob": `/account/${bob.address}`,
    [`/tx/${id.slice(0, 8)}`]: `/tx/${id}`,
    [`/tx/${id}).`]: `/tx/${id}`,
    [`/settlement/${id.slice(0, 8)}`]: `/tx/${id}`,
    [`/block/height ${height}`]: `/block/${height}`,
    "/asset/MYR": "/asset/issuer/MYR",
  };
  for (const [link, path] of Object.entries(pages)) {
    await page.goto(nodeUrl + link);
    assert.doesNotMatch(await waitForText(page, /searched for that text/), /expected/);
    await assertFitsPhone(page);
    await page.locator("main .row-link").first().click();
    await page.waitForURL(nodeUrl + path);
  }
  await page.goto(`${nodeUrl}/tx/abababab`);
  await waitForText(page, /No results on this chain/);
  for (const name of ["tx", "account", "block", "asset", "title", "settlement"]) {
    await page.goto(`${nodeUrl}/${name}`);
    await waitForText(page, /This link names no/);
  }
});

test("a mistyped address shows a page, at any depth", async () => {
  for (const path of ["/trasactions", `/txn/${id}/`, "/explorer/blocks", "/constructor"]) {
    assert.equal((await page.goto(nodeUrl + path)).status(), 404);
    await waitForText(page, /Page not found/);
  }
  await page.getByRole("link", { name: "overview", exact: true }).click();
  await page.waitForURL(`${nodeUrl}/`);
  await page.goto(`${nodeUrl}//tx/${id}`);
  await waitForText(page, /Download proof/);
});

test("a node that is behind does not say that the chain has no result", async () => {
  const json = { ...(await client.request("/v1/status")), ready: false, name: "laggard" };
  await page.route("**/v1/status", (route) => route.fulfill({ json }));
  await page.getByText("Served by node laggard").waitFor();
  await field.fill("abababab");
  assert.match(await page.getByText("No results").innerText(), /on this node.*may lack the latest blocks/);
});
