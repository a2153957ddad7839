// Tests that the explorer works behind a proxy, and never shows old data without saying so.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import {
  accounts,
  assertAccessible,
  closeBrowser,
  nodeUrl,
  openPage,
  openTab,
  pageErrors,
  waitForText,
} from "./browser.js";
import { badGateway, startProxy } from "./proxy.js";

after(closeBrowser);

async function pay(url, [sender, recipient], amount) {
  const payment = { type: "transfer", to: recipient.address, asset: sender.asset, amount };
  return new Client(url).send(await newKey(sender.private_key), sender.address, [payment]);
}

/** Start a network of one validator. Networks with the same seed have the same chain id. */
async function startNetwork(context, seed) {
  const options = ["--validators", "1", "--observers", "0", "--port", "0", "--seed", seed];
  const child = spawn(process.env.MBI, ["--json", "dev", "--empty", ...options]);
  context.after(() => child.kill() && once(child, "exit"));
  let output = "";
  for await (const chunk of child.stdout.iterator({ destroyOnReturn: false })) {
    output += chunk;
    if (/^}$|^{.*}$/m.test(output)) break;
  }
  const description = JSON.parse(output);
  return { url: description.nodes[0].http, accounts: description.accounts };
}

test("pages, links, searches and payments stay under the sub-path of a proxy", async (context) => {
  const proxy = await startProxy(context, nodeUrl);
  const { id } = await pay(nodeUrl, accounts, "1");
  const page = await openPage(`${proxy.url}/asset/gov-2/LAND:GRN-1024`);
  await waitForText(page, /Owners/);
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByRole("button", { name: "Send a test payment" }).click();
  await page.getByText("The payment is final.", { exact: true }).waitFor();
  await page.getByRole("combobox").fill("alice");
  await page.getByRole("option", { name: "alice" }).click();
  await page.waitForURL(`${proxy.url}/account/${accounts[0].address}`);

  const pages = {
    [`account/${accounts[0].address}`]: /bob/,
    [`tx/${id}`]: /Download proof/,
    "block/1": /Verify in this browser/,
    "asset/gov-2/LAND": /GRN-1024/,
    organisations: /Licences/,
    developers: /\/tx\/ledger/,
    "problems/expired": /All error codes/,
  };
  for (const [path, pattern] of Object.entries(pages)) {
    await page.goto(`${proxy.url}/${path}`);
    await waitForText(page, pattern);
    const links = await page.locator("a").evaluateAll((all) => all.map((link) => link.href));
    const outside = links.filter((link) => !link.startsWith(`${proxy.url}/`));
    assert.deepEqual(outside, [], path);
  }
  await page.close();
  assert.deepEqual(pageErrors, []);
});

test("a page says that it is stale while a proxy returns 502, and then recovers", async (context) => {
  const proxy = await startProxy(context, nodeUrl);
  const page = await openPage(`${proxy.url}/`);
  await waitForText(page, /Latest transactions/);
  proxy.intercept = badGateway;
  await page.getByText(/not responding\. This page shows the state of \d/).waitFor();
  await assertAccessible(page);
  await pay(nodeUrl, accounts, "50201");
  // The module of this page has not been downloaded yet.
  await page.getByRole("link", { name: "Orders", exact: true }).click();
  await waitForText(page, /could not be loaded/);

  proxy.intercept = null;
  await waitForText(page, /Court orders/);
  await page.getByRole("link", { name: "Overview" }).click();
  await waitForText(page, /502\.01/);
  assert.equal(await page.getByText("Disconnected").count(), 0);
  await page.close();
});

test("a page says that one of its requests fails, and repeats it", async (context) => {
  const proxy = await startProxy(context, nodeUrl);
  proxy.intercept = (request, response, pass) =>
    request.url.startsWith("/v1/licences") ? badGateway(request, response) : pass();
  const page = await openPage(`${proxy.url}/organisations`);
  const notice = page.getByText("Part of this page could not be loaded");
  await notice.waitFor();
  proxy.intercept = null;
  await waitForText(page, /Licences/);
  await notice.waitFor({ state: "detached" });
  await page.close();
});

test("ten tabs of one browser all show a new payment", async () => {
  const tabs = [];
  while (tabs.length < 10) tabs.push(await openTab(`${nodeUrl}/asset/issuer/MYR`));
  await pay(nodeUrl, accounts, "1010");
  for (const tab of tabs) await waitForText(tab, /10\.10/);
  await Promise.all(tabs.map((tab) => tab.close()));
});

test("a page drops the old chain when the node serves a reset or different one", async (context) => {
  const seeds = ["same", "same", "different"];
  const networks = await Promise.all(seeds.map((seed) => startNetwork(context, seed)));
  const [first, ...others] = networks;
  await pay(first.url, first.accounts, "7700");
  const proxy = await startProxy(context, first.url);
  const page = await openPage(`${proxy.url}/`);
  await waitForText(page, /77\.00/);
  const notice = page.getByText("now serves a different chain");
  assert.equal(await notice.count(), 0);

  for (const network of others) {
    // The new chain is at least as long as the old one, so its height alone reveals nothing.
    for (let count = 0; count < 3; count += 1) await pay(network.url, network.accounts, "1");
    await page.getByRole("button", { name: "Pause" }).click();
    proxy.target = network.url;
    await notice.waitFor();
    assert.doesNotMatch(await waitForText(page, /0\.01/), /77\.00/);
    await page.getByRole("link", { name: "Overview" }).click();
    await notice.waitFor({ state: "detached" });
  }
  await page.close();
});

test("neither a verdict nor the rows behind Back outlive their chain", async (context) => {
  const [first, reset] = await Promise.all(["same", "same"].map((seed) => startNetwork(context, seed)));
  const document = createHash("sha256").update("degree").digest("hex");
  const issuer = first.accounts.find(({ name }) => name === "issuer");
  const attestation = { type: "attest_document", organisation: "issuer", document, until_ms: null };
  await new Client(first.url).send(await newKey(issuer.private_key), issuer.address, [attestation]);
  await pay(first.url, first.accounts, "7700");
  // The page then has no block in common with the new chain, and may not ask for one on /verify.
  const { height } = await new Client(first.url).request("/v1/status");
  for (let count = 0; count < height + 50; count += 1) await pay(reset.url, reset.accounts, "1");

  const proxy = await startProxy(context, first.url);
  const page = await openPage(`${proxy.url}/transactions`);
  await waitForText(page, /77\.00/);
  await page.getByRole("button", { name: "Pause" }).click();
  await page.getByRole("link", { name: "Verify" }).click();
  const file = { name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("degree") };
  await page.locator("#file").setInputFiles(file);
  await waitForText(page, /Valid: attested/);
  proxy.target = reset.url;
  await page.getByText("Valid: attested").waitFor({ state: "detached" });
  await page.goBack();
  assert.doesNotMatch(await waitForText(page, /Newest first/), /77\.00/);
  await page.close();
});

test("ages, expiries, payments and proofs follow a moved clock", async (context) => {
  const network = await startNetwork(context, "clock");
  const [alice, bob] = network.accounts;
  const client = new Client(network.url);
  const legs = [{ giver: bob.address, receiver: alice.address, asset: bob.asset, amount: "1" }];
  const untilMs = Date.now() + 86_400_000;
  const proposal = { type: "propose_settlement", salt: 1, legs, witnesses: [], until_ms: untilMs };
  const { id } = await client.send(await newKey(alice.private_key), alice.address, [proposal]);
  const { events } = await client.request(`/v1/transactions/${id}`);
  const page = await openPage(`${network.url}/settlement/${events[0].settlement}`);
  await waitForText(page, /still to agree/);

  await client.request("/dev/clock", { now_ms: Date.now() + 30.5 * 86_400_000 });
  const expired = await waitForText(page, /Expired: anyone can now cancel it/);
  assert.doesNotMatch(expired, /transfers are made|Planned transfers/i);
  await page.getByText("The clock of this development network shows").waitFor();
  await page.getByRole("link", { name: "Overview" }).click();
  await waitForText(page, /proposed a settlement.*30 d/s);
  await page.getByRole("button", { name: "Send a test payment" }).click();
  await page.getByText("The payment is final.", { exact: true }).waitFor();
  await page.getByRole("link", { name: "Verify" }).click();
  const file = { name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("a") };
  await page.locator("#file").setInputFiles(file);
  await waitForText(page, /Unknown document/);
  await page.close();
});

test("a problem of one node is not reported as a halt of the network", async () => {
  const network = await (await fetch(`${nodeUrl}/v1/consensus`)).json();
  const page = await openPage(nodeUrl);
  const json = { ...network, state: "quarantined", quarantined: true, reason: "lost votes" };
  await page.route("**/v1/consensus", (route) => route.fulfill({ json }));
  await waitForText(page, /This node is not voting yet/);
  assert.doesNotMatch(await page.locator("body").innerText(), /halted|not finalizing/i);
  await page.close();
});
