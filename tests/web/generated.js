// An example program that uses TypeScript types generated from /openapi.json.
// generated.test.js type-checks it and runs it.
import createClient from "openapi-fetch";

/**
 * Submit a signed payment, then read it back by its id, from the statement and from its block.
 * @param {string} baseUrl
 * @param {string} tx
 */
export async function payAndRead(baseUrl, tx) {
  /** @type {import("openapi-fetch").Client<import("./api").paths>} */
  const client = createClient({ baseUrl });
  const paid = await client.POST("/v1/transactions", {
    params: { query: { wait: "finalized" } },
    body: { tx },
  });
  if (!paid.data?.id) throw new Error(JSON.stringify(paid.error));
  const found = await client.GET("/v1/transactions/{id}", {
    params: { path: { id: paid.data.id } },
  });
  const [operation] = found.data?.operations ?? [];
  if (operation?.type !== "transfer" || !found.data?.sender) throw new Error("expected a transfer");
  const statement = await client.GET("/v1/accounts/{address}/transactions", {
    params: { path: { address: found.data.sender }, query: { limit: 1 } },
  });
  const block = await client.GET("/v1/blocks/{block}", {
    params: { path: { block: String(found.data.height) } },
  });
  // This compiles only if the request may omit the fields that can be null, such as `source`.
  const prepared = await client.POST("/v1/transactions/prepare", {
    body: {
      public_key: "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
      operations: [{ type: "transfer", to: operation.to, asset: operation.asset, amount: "1" }],
    },
  });
  if (!prepared.data) throw new Error(JSON.stringify(prepared.error));
  const genesis = await client.GET("/v1/genesis");
  return {
    amount: operation.amount, // The check of `type` above narrowed the union to a transfer.
    last: statement.data?.items[0].id,
    transactions: block.data?.transaction_count,
    network: genesis.data?.network,
  };
}
