// The last test: afterwards the network is of no more use.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import { accounts, assertAccessible, end, home, nodes, open } from "./browser.js";

after(end);

test("a halt is seen, with who is missing", async () => {
  const page = await open(home);
  await page.getByText(/^(Ready|Finalising)$/).waitFor();
  const gone = nodes.filter((node) => node.chamber === "commercial");
  for (const { pid } of gone) process.kill(pid);
  await page.getByText("Halted", { exact: true }).waitFor();
  const reason = await page.locator(".reason").textContent();
  for (const { name } of gone) assert.ok(reason.includes(name), reason);
  await page.close();
});

test("a payment is seen waiting", async () => {
  const [alice, bob] = accounts;
  const client = new Client(home);
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
  const { tx } = await client.sign(await newKey(alice.private_key), alice.address, [payment]);
  await client.ask("/v1/transactions", { tx });
  const page = await open(home);
  const waiting = page.getByRole("link", { name: "wants to pay" });
  await waiting.waitFor();
  await assertAccessible(page);
  await waiting.click();
  await page.getByText("Pending", { exact: true }).waitFor();
  await assertAccessible(page);
  await page.close();
});
