// Tests that the account and asset pages never show a part of a list as the whole.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import { accounts, assertAccessible, closeBrowser, nodeUrl, openPage } from "./browser.js";

after(closeBrowser);

const [alice, bob, carol, dave] = accounts;
const issuer = accounts.find((account) => account.name === "issuer");

/** Sign and submit a transaction, and wait until it has succeeded. */
async function send(sender, ...operations) {
  const key = await newKey(sender.private_key);
  const { tx } = await new Client(nodeUrl).sign(key, sender.address, operations);
  const response = await fetch(`${nodeUrl}/v1/transactions?wait=finalized&timeout=30`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ tx }),
  });
  assert.equal((await response.json()).status, "finalized");
}

test("each payment of one transaction is a line with its own counterparty", async () => {
  const payments = [bob, carol, dave].map(({ address }, index) => ({
    type: "transfer",
    to: address,
    asset: alice.asset,
    amount: String(1_100 * (index + 1)),
  }));
  await send(alice, ...payments);
  const page = await openPage(`${nodeUrl}/account/${alice.address}`);
  const rows = page.locator(".statement tbody tr:not(.group)");
  await rows.nth(2).waitFor();
  assert.match((await rows.allInnerTexts()).join(), /^[^−]*dave\s+−33.00[^−]*carol\s+−22.00[^−]*bob/);
  await page.getByLabel("Period").selectOption({ index: 1 });
  await page.getByText(/Opening balance [\d,.]+, closing balance [\d,.]+ so far/).waitFor();
  await assertAccessible(page);
  await page.close();
});

test("an account with many titles shows its money, and offers the rest of its titles", async () => {
  const register = "issuer/ACRES"; // Its titles sort before issuer/MYR.
  const policy = {
    holder_authorisation: false,
    transfer_max: null,
    day_max: null,
    memo_required: false,
  };
  const settings = { name: "Acres", asset_class: "land", decimals: 0, policy };
  await send(issuer, { type: "create_asset", asset: register, issuer: issuer.address, ...settings });
  for (const batch of ["A", "B", "C"]) {
    const titles = Array.from({ length: 50 }, (_, number) => ({
      type: "register_title",
      register,
      reference: `${batch}${number}`,
      document: "d".repeat(64),
      owners: [{ owner: carol.address, shares: "1" }],
    }));
    await send(issuer, ...titles);
  }
  const page = await openPage(`${nodeUrl}/account/${carol.address}`);
  await page.locator(".figures", { hasText: /[\d,]+\.\d\d issuer\/MYR/ }).waitFor();
  await page.getByRole("button", { name: "Show more titles" }).click();
  await page.locator("aside .asset", { hasText: register }).nth(39).waitFor();
  await page.getByLabel("Asset").selectOption({ label: "All assets" });
  await page.locator(".statement .memo", { hasText: `${register}:C49` }).waitFor();
  await assertAccessible(page);
  await page.close();
});

test("the holders of an asset include locked amounts and add up to the supply", async () => {
  const leg = (giver, receiver, amount) => ({
    giver: giver.address,
    receiver: receiver.address,
    asset: giver.asset,
    amount,
  });
  await send(carol, {
    type: "propose_settlement",
    salt: 3,
    legs: [leg(carol, dave, "4321"), leg(dave, carol, "1")],
    witnesses: [],
    lock: null,
    until_ms: Date.now() + 600_000,
  });
  const page = await openPage(`${nodeUrl}/asset/issuer/MYR`);
  await page.getByText("including 43.21 locked").waitFor();
  const text = await page.locator("main").innerText();
  const [, total] = text.match(/Together they have the supply of ([\d,]+\.\d\d)/);
  assert.match(text, new RegExp(`Total supply\\s+${total}`));
  await assertAccessible(page);
  await page.close();
});

test("a title's page reports an error of its list of owners, and does not call it free", async () => {
  const page = await openPage(nodeUrl);
  const problem = { code: "rejected", detail: "the list is unavailable" };
  await page.route(/\/holders/, (route) => route.fulfill({ status: 400, json: problem }));
  await page.goto(`${nodeUrl}/asset/issuer/ACRES:A1`);
  await page.getByRole("alert").getByText("The list is unavailable.").waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /Free to be sold/);
  await page.close();
});
