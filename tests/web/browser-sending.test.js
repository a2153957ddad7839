// Tests that the JavaScript client signs and pays in Chromium, and pays once if a response is lost.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { closeBrowser, nodeUrl, openPage, remoteUrl } from "./browser.js";
import { alice, amountPaidDuring, client, payment, respondWithProblem } from "./paying.js";
import { startProxy } from "./proxy.js";

after(closeBrowser);

/** Open a page without scripts of its own, from which the client can be imported. */
const openEmptyPage = (url) => openPage(`${url}/explorer/client/codec.js`);

/** Start `count` payments at once in a page, and return their receipts or errors. */
function payInPage(page, count) {
  async function payAll({ secret, operation, count }) {
    const { Client, newKey } = await import(new URL("mbi.js", location.href));
    const client = new Client(location.href.split("/explorer/")[0]);
    const key = await newKey(secret);
    const describe = ({ code, message, transactionId }) => ({ code, message, transactionId });
    const pay = () => client.send(key, key.address, [operation]).catch(describe);
    return Promise.all(Array.from({ length: count }, pay));
  }
  return page.evaluate(payAll, { secret: alice.private_key, operation: payment("1"), count });
}

async function assertPays(page, count) {
  let results;
  const paid = await amountPaidDuring(async () => (results = await payInPage(page, count)));
  assert.deepEqual(results.filter((result) => result.replayed !== false), []);
  assert.equal(paid, BigInt(count));
}

test("a page with WebCrypto signs with it, and imports its key once", async () => {
  const page = await openEmptyPage(nodeUrl);
  await page.evaluate(() => {
    window.calls = { importKey: 0, sign: 0 };
    for (const name of Object.keys(calls)) {
      const method = crypto.subtle[name].bind(crypto.subtle);
      crypto.subtle[name] = (...parameters) => {
        calls[name] += 1;
        return method(...parameters);
      };
    }
  });
  await assertPays(page, 100);
  assert.deepEqual(await page.evaluate(() => calls), { importKey: 1, sign: 100 });
});

test("a page without WebCrypto pays", async () => {
  const page = await openEmptyPage(remoteUrl);
  assert.equal(await page.evaluate(() => crypto.subtle), undefined);
  await assertPays(page, 100);
});

test("a page whose WebCrypto lacks Ed25519 pays", async () => {
  const page = await openEmptyPage(nodeUrl);
  await page.evaluate(() => {
    crypto.subtle.importKey = () => Promise.reject(new DOMException("", "NotSupportedError"));
  });
  await assertPays(page, 3);
});

/** Return a page whose first submission is executed, but whose connection then closes. */
async function pageThatLosesResponse(context, onRepeat) {
  const proxy = await startProxy(context, nodeUrl);
  let isFirst = true;
  proxy.intercept = (request, response, pass) => {
    if (request.method !== "POST") return pass();
    if (!isFirst) return onRepeat(response, pass);
    isFirst = false;
    return pass(() => request.socket.destroy());
  };
  return openEmptyPage(proxy.url);
}

test("a page that loses a response pays once", async (context) => {
  await assertPays(await pageThatLosesResponse(context, (response, pass) => pass()), 1);
});

test("a 429 for the browser's own repeat does not deny a payment", async (context) => {
  const page = await pageThatLosesResponse(context, async (response) => {
    await page.evaluate(() => {
      const lateMs = performance.now() + 30_000;
      performance.now = () => lateMs;
    });
    respondWithProblem(response, 429, "too_many_connections");
  });
  const [{ code, transactionId }] = await payInPage(page, 1);
  assert.equal(code, "outcome_unknown");
  const { status } = await client.request(`/v1/transactions/${transactionId}`);
  assert.notEqual(status, "unknown");
});
