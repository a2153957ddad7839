// The explorer as people meet it: in Chromium, on a live network that has seen nothing yet.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import { accounts, assertAccessible, complaints, end, far, home, keys, open } from "./browser.js";

after(end);

test("the first payment is sent and seen final", async () => {
  const page = await open(home);
  await page.getByText("Your network is ready").waitFor();
  await assertAccessible(page);
  await page.getByRole("button", { name: "Send a test payment" }).click();
  await page.getByRole("link", { name: "paid", exact: true }).click();
  await page.getByText("Final", { exact: true }).waitFor();
  assert.match(await page.locator("h1").textContent(), /paid bob MYR 1\.00/);
  await page.keyboard.press("/");
  await page.keyboard.type("ali");
  await page.getByRole("option", { name: "alice" }).waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: /^alice/ }).waitFor();
  await page.locator("header.shell").getByRole("link", { name: "Overview" }).click();
  await page.getByRole("button", { name: "Send a test payment" }).click(); // it is no first one any more
  await page.getByText("Final.", { exact: true }).waitFor();
  await page.close();
});

test("proofs are checked by the command beside them", async () => {
  const [{ id }] = (await (await fetch(`${home}/v1/transactions?limit=1`)).json()).items;
  const directory = dirname(process.env.NETWORK);
  for (const path of [`/tx/${id}`, "/title/gov-2/LAND:GRN-1024"]) {
    const page = await open(home + path);
    for (const name of ["Download proof", "genesis file"]) {
      const [file] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name }).click()]);
      await file.saveAs(join(directory, file.suggestedFilename()));
    }
    const [, ...args] = (await page.locator(".command code").textContent()).split(" ");
    assert.match(execFileSync(process.env.MBI, args, { cwd: directory, encoding: "utf8" }), /^PROVEN/);
    await page.close();
  }
});

/** Sign, wait until it is final, and return everything about it. */
async function send(who, ...operations) {
  const { tx } = await new Client(home).sign(await newKey(who.private_key), who.address, operations);
  const answer = await fetch(`${home}/v1/transactions?wait=finalized`,
    { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ tx }) });
  return (await fetch(`${home}/v1/transactions/${(await answer.json()).id}`)).json();
}

test("a title has owners until it ends, and then is not for sale", async () => {
  const issuer = accounts.find((one) => one.name === "issuer");
  const policy = { holder_authorisation: false, transfer_max: null, day_max: null, memo_required: false };
  const owners = [{ owner: issuer.address, shares: "1" }];
  const two = accounts.slice(0, 2).map(({ address }, at) => ({ owner: address, shares: String(6 - 2 * at) }));
  const { status } = await send(issuer,
    { type: "create_asset", asset: "issuer/LOTS", name: "Lots", asset_class: "land", decimals: 0, issuer: issuer.address, policy },
    { type: "register_title", register: "issuer/LOTS", reference: "1", document: "d".repeat(64), owners },
    { type: "register_title", register: "issuer/LOTS", reference: "2/a", document: "d".repeat(64), owners: two },
    { type: "burn", asset: "issuer/LOTS:1", amount: "1" });
  assert.equal(status, "finalized");
  const page = await open(`${home}/asset/issuer/LOTS:1`);
  await page.getByText("No longer in the register").waitFor();
  await page.goto(`${home}/title/issuer/LOTS:2/a`);
  const rows = page.getByRole("row");
  await rows.filter({ hasText: /alice.*3\/5/ }).waitFor();
  await rows.filter({ hasText: /bob.*2\/5/ }).waitFor();
  await page.close();
});

test("a large chamber is a table that begins with who is missing", async () => {
  const network = await (await fetch(`${home}/v1/consensus`)).json();
  const one = network.validators.find((validator) => validator.chamber === "commercial");
  for (let at = 3; at < 20; at += 1) {
    network.validators.push({ ...one, name: `com-${at}`, organisation_name: `Company ${at}`, connected: at !== 9 });
  }
  const page = await open(home);
  await page.route("**/v1/consensus", (route) => route.fulfill({ json: network }));
  await page.route("**/v1/events?*", (route) => route.fulfill({ contentType: "text/event-stream", body: "event: alive\ndata: {}\n\n" }));
  await page.reload();
  await page.locator(".commercial tbody tr").first().waitFor();
  assert.match(await page.locator(".commercial tbody tr").first().textContent(), /Company 9\s+missing/);
  await page.close();
});

test("what a cancelled settlement gives back is no delivery", async () => {
  const [alice, bob] = accounts;
  const legs = [[alice, bob], [bob, alice]].map(([giver, receiver]) => (
    { giver: giver.address, receiver: receiver.address, asset: alice.asset, amount: "100" }));
  const until = Date.now() + 600_000;
  const { events } = await send(alice,
    { type: "propose_settlement", salt: 1, legs, witnesses: [], lock: null, until_ms: until });
  const account = await open(`${home}/account/${alice.address}`);
  await account.getByText("Put aside").waitFor();
  const { id } = await send(alice, { type: "cancel_settlement", settlement: events[0].settlement });
  await account.getByText("Put aside").waitFor({ state: "detached" });
  const button = account.getByRole("button", { name: "Download CSV" });
  const [file] = await Promise.all([account.waitForEvent("download"), button.click()]);
  const lines = readFileSync(await file.path(), "utf8").split("\r\n");
  assert.match(lines[1], new RegExp(`^"[^"]+","${id}","issuer/MYR","1.00","\\d+.\\d\\d",`));
  await account.close();
  const page = await open(`${home}/tx/${id}`);
  await page.locator("h1").waitFor();
  assert.match(await page.locator("h1").textContent(), /alice got back +MYR 1\.00/);
  await page.close();
});

/** Wait until a page says something, and return all that it says. */
async function says(page, pattern) {
  const main = page.locator("main", { hasText: pattern });
  return (await main.innerText()).replace(/\s+/g, " ");
}

test("a title that is being sold is not free, and the sale tells what moved", async () => {
  const [alice, bob] = accounts;
  const title = "gov-2/LAND:GRN-1024";
  const legs = [
    { giver: alice.address, receiver: bob.address, asset: title, amount: "1" },
    { giver: bob.address, receiver: alice.address, asset: bob.asset, amount: "700" },
  ];
  const { events: [{ settlement }] } = await send(alice,
    { type: "propose_settlement", salt: 2, legs, witnesses: [], lock: null, until_ms: Date.now() + 600_000 });
  const page = await open(`${home}/title/${title}`);
  assert.doesNotMatch(await says(page, /proposed/), /Free to be sold|and \d more/);
  await page.getByRole("link", { name: "a settlement" }).click();
  await says(page, /1 of 2 still to agree/);
  await assertAccessible(page);
  await send(bob, { type: "affirm_settlement", settlement, secret: null });
  const told = await says(page, /What moved/);
  assert.match(told, /bob MYR 7\.00 alice/);
  assert.match(told, /alice delivered to bob and 1 more GRN-1024/);
  await page.close();
});

test("a court order is called one, and no longer runs once it is paid out", async () => {
  const operate = (words) => execFileSync(process.env.MBI,
    ["tx", "op", ...words.split(" "), "--wait", "--key-dir", keys, "--node", home], { stdio: "pipe" });
  operate("order_hold --from gov-1-admin --owner bob --asset issuer/MYR --amount 50 --beneficiary gov-1-admin "
    + "--second gov-2-admin --document package.json --basis Act-613 --until 1d");
  const page = await open(`${home}/account/${accounts[1].address}`);
  await page.getByRole("link", { name: "a court order" }).click();
  await says(page, /Act-613/);
  const id = page.url().split("/").at(-1);
  operate(`affirm_settlement --from gov-2-admin --settlement ${id}`);
  await page.getByRole("link", { name: "Orders" }).click();
  assert.match(await says(page, /paid out/), /bob MYR 50\.00 Act-613 paid out/);
  await page.close();
});

test("a statement forgets its earlier pages with its filter", async () => {
  const [alice, , carol] = accounts;
  const payment = { type: "transfer", to: carol.address, asset: alice.asset, amount: "1" };
  await Promise.all(Array.from({ length: 21 }, () => send(alice, payment)));
  const page = await open(`${home}/account/${carol.address}`);
  await page.getByRole("button", { name: "Earlier" }).click();
  await page.locator(".statement .opens").nth(20).waitFor();
  await page.getByLabel("Period").selectOption({ index: 6 });
  await says(page, /Nothing in this month/);
  await page.close();
});

test("a developer gets an account, and tries a route with it", async () => {
  const { publicKey, address } = await newKey();
  const page = await open(`${home}/developers`);
  await page.getByLabel("Public key or address").fill(publicKey);
  await page.keyboard.press("Enter");
  await page.locator(`a[href='/account/${address}']`).waitFor();
  await page.getByText("GET /v1/accounts/{address}", { exact: true }).click();
  await page.getByRole("textbox", { name: "Path" }).fill(`/v1/accounts/${address}`);
  await page.keyboard.press("Enter");
  await says(page, /"amount": "10000"/);
  await assertAccessible(page);
  await page.close();
});

for (const origin of [home, far]) {
  test(`a block is verified in the browser at ${new URL(origin).hostname}`, async () => {
    const page = await open(`${origin}/block/1`);
    assert.equal(await page.evaluate(() => isSecureContext), origin === home);
    const verify = page.getByRole("button", { name: "Verify in this browser" });
    await verify.click();
    await page.getByText("That is a quorum of both chambers.").waitFor();
    await page.route("**/v1/blocks/1", async (route) => {
      const block = await (await fetch(`${home}/v1/blocks/1`)).json();
      const { validators } = block.certificate;
      const signer = validators.find((one) => one.signature);
      signer.signature = signer.signature.replace(/^../, (byte) => (byte === "00" ? "01" : "00"));
      await route.fulfill({ json: block });
    });
    await page.reload();
    await verify.click();
    await page.getByText("is not genuine").waitFor();
    await page.close();
  });
}

test("every page is for everybody, at every size", async () => {
  const [alice, bob] = accounts;
  const pay = (amount) => send(alice, { type: "transfer", to: bob.address, asset: alice.asset, amount });
  const [paid, failed] = [await pay("1"), await pay("999999999999")];
  const pages = {
    "/": /paid/,
    [`/tx/${paid.id}`]: /in its block/,
    [`/tx/${failed.id}`]: /holds less/,
    [`/account/${alice.address}`]: /bob/,
    [`/block/${paid.height}`]: /paid/,
    "/asset/issuer/MYR": /Holders.*paid/s,
    "/asset/gov-2/LAND": /GRN-1024/,
    "/title/issuer/LOTS:2/a": /Owners.*created/s,
    "/validators": /Licences/,
    "/orders": /Act-613/,
    "/problems": /expired/,
    "/problems/expired": /All codes/,
  };
  const page = await open(home);
  for (const [path, pattern] of Object.entries(pages)) {
    await page.goto(home + path);
    await says(page, pattern);
    await assertAccessible(page);
  }
  await page.close();
});

test("no page complained, or asked anybody else", () => assert.deepEqual(complaints, []));
