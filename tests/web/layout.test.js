// Tests that what a reader came for is in view on a phone, and that no page scrolls sideways.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, test } from "node:test";
import { newKey } from "../../clients/js/mbi.js";
import { closeBrowser, openPage, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const { url, client, mbi, send } = startLocalnet(after);
const PHONE = { viewport: { width: 390, height: 720 } };

async function assertInView(locator) {
  const { y, height } = await locator.boundingBox();
  assert.ok(y >= 0 && y + height <= PHONE.viewport.height, `it is ${y} pixels from the top`);
}

test("the revocation of a certificate is in view", async () => {
  const document = createHash("sha256").update("degree").digest("hex");
  await send("gov-2-admin", [{ type: "attest_document", organisation: "gov-2", document }]);
  await send("gov-2-admin", [{ type: "revoke_document", organisation: "gov-2", document }]);
  const page = await openPage(`${url}/verify`, PHONE);
  await page.locator("#file").setInputFiles({ name: "degree.txt", mimeType: "text/plain", buffer: Buffer.from("degree") });
  await assertInView(page.getByRole("heading", { name: "Revoked by" }));
  await page.close();
});

test("an asset's supply precedes its holders, whose order is stated", async () => {
  const page = await openPage(`${url}/asset/issuer/MYR`, PHONE);
  await waitForText(page, /largest first/);
  async function addHolder() {
    const { address, publicKey } = await newKey();
    const keys = [{ public_key: publicKey, weight: 1 }];
    await send("issuer", [
      { type: "register_account", organisation: "issuer", keys, transfer_threshold: 1, admin_threshold: 1 },
      { type: "mint", asset: "issuer/MYR", to: address, amount: "1" },
    ]);
  }
  await Promise.all(Array.from({ length: 101 }, addHolder));
  await waitForText(page, /in order of address/);
  await assertInView(page.getByText("Total supply"));
  await page.close();
});

test("no page scrolls sideways at 320 pixels, and the menu does not with large text", async () => {
  mbi("localnet", "populate");
  const [{ id, height, sender }] = (await client.request("/v1/orders")).items;
  const paths = ["", "assets", "transactions", "blocks", "organisations", "orders", "verify", "asset/issuer/MYR"];
  const page = await openPage(url, { viewport: { width: 320, height: 720 } });
  const overflow = () => page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  for (const path of [...paths, `tx/${id}`, `block/${height}`, `account/${sender}`]) {
    await page.goto(`${url}/${path}`);
    await page.locator("main h2").first().waitFor();
    assert.equal(await overflow(), 0, path);
  }
  await page.goto(`${url}/verify`);
  await waitForText(page, /Checking offline/);
  await page.evaluate(() => (document.documentElement.style.fontSize = "200%"));
  for (const width of [390, 800]) {
    await page.setViewportSize({ width, height: 720 });
    assert.equal(await overflow(), 0, `large text at ${width} pixels`);
  }
  await page.close();
});
