// The "Send a test payment" button of development networks. It is a separate module so that the
// signing code is downloaded only when the button is pressed.
import { NODE_URL } from "./api.js";
import { Client, newKey } from "./client/mbi.js";

/** Fund this browser's test account from the faucet, pay bob, and return the payment's outcome. */
export async function sendTestPayment() {
  const client = new Client(NODE_URL, { development: true });
  const secret = localStorage.getItem("test-key");
  const key = await (secret === null ? newKey() : newKey(secret));
  localStorage.setItem("test-key", key.secret);

  // The faucet also registers the account the first time that it sees the key.
  const funding = await client.request("/dev/faucet", {
    public_key: key.publicKey,
    amount: "10000",
  });
  const accounts = await client.request("/dev/accounts");
  const bob = accounts.items.find((account) => account.name === "bob");

  const payment = { type: "transfer", to: bob.address, asset: funding.asset, amount: "100" };
  const signed = await client.sign(key, funding.address, [payment], { memo: "A test payment" });
  return client.submit(signed);
}
