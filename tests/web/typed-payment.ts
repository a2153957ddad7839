// A program that uses the client's declarations. Each marked line must be a compile error.
import { verifyDocument } from "../../clients/js/attestations.js";
import { Client, MbiError, decodeReceipt, newKey, sign } from "../../clients/js/mbi.js";
import type { Receipt, SignedTransaction, Transaction, Transfer } from "../../clients/js/mbi.js";
import { verifyProof, type Trusted } from "../../clients/js/verify.js";

export async function pay(url: string, secret: string, to: string): Promise<Receipt | string> {
  const key = await newKey(secret);
  const payment: Transfer = { type: "transfer", to, asset: "issuer/MYR", amount: "1" };
  try {
    return await new Client(url).send(key, key.address, [payment], { idempotencyKey: "TYPED-1" });
  } catch (error) {
    if (error instanceof MbiError) return error.code;
    throw error;
  }
}

export function payWithSigner(client: Client, ask: () => Promise<ArrayBuffer>): Promise<Receipt> {
  return client.send({ publicKey: "", sign: ask }, "", []);
}

export async function signPublicClaim(url: string, secret: string): Promise<SignedTransaction> {
  const client = new Client(url, { development: true });
  const claim = { type: "affirm_settlement", settlement: "", secret } as const;
  return client.sign(await newKey(), "", [claim], { secretIsPublic: true });
}

export async function signOffline(chainId: string, draft: Transaction): Promise<SignedTransaction> {
  return sign(chainId, await newKey(), draft);
}

export function withFetch(url: string, fetch: (url: string) => Promise<{ status: number }>): Client {
  // @ts-expect-error The option is a function.
  new Client(url, { fetch: { allowH2: false } });
  return new Client(url, { fetch });
}

export async function giveUp(client: Client, sender: string): Promise<Receipt> {
  return client.giveUp(await newKey(), sender, "TYPED-1");
}

export async function mistakes(client: Client, trusted: Trusted, to: string): Promise<void> {
  const key = await newKey();
  const asset = "issuer/MYR";
  // @ts-expect-error A signer returns bytes.
  await client.send({ publicKey: "", sign: () => "hex" }, to, []);
  // @ts-expect-error An amount is a string.
  await client.send(key, to, [{ type: "transfer", to, asset, amount: 1 }]);
  // @ts-expect-error The field is called `source`.
  await client.send(key, to, [{ type: "transfer", to, asset, amount: "1", from: to }]);
  // @ts-expect-error There is no such operation.
  await client.send(key, to, [{ type: "pay", to, asset, amount: "1" }]);
  // @ts-expect-error The option is called `idempotencyKey`.
  await client.send(key, to, [], { idempotency_key: "A" });
  // @ts-expect-error A state proof has no transaction id.
  (await verifyProof(new Uint8Array(), trusted)).id;
  // @ts-expect-error There is no such status.
  (await verifyDocument(client, "", trusted)).attestations[0].status === "forged";
}

export async function provenAmounts(proof: Uint8Array, trusted: Trusted): Promise<string[]> {
  const facts = await verifyProof(proof, trusted);
  const events = "receipt" in facts ? decodeReceipt(facts.receipt).events : [];
  return events.flatMap((event) => (event.type === "transferred" ? [event.amount] : []));
}
