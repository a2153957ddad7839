// The test payment of a development network: an account of one's own, a little money, and a payment.
import { Client, newKey } from "./client/mbi.js";

export async function sendTestPayment() {
  const client = new Client();
  const key = await newKey(localStorage.getItem("test-key") ?? undefined);
  localStorage.setItem("test-key", key.secret);
  const { address, asset } = await client.ask("/dev/faucet", { public_key: key.publicKey, amount: "10000" });
  const { items } = await client.ask("/dev/accounts");
  const bob = items.find((account) => account.name === "bob");
  const payment = { type: "transfer", to: bob.address, asset, amount: "100" };
  return client.submit(await client.sign(key, address, [payment], { memo: "A test payment" }));
}
