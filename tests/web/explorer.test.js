// Tests the explorer in Chromium. The tests run in order on one live network, which starts empty.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { Client, newKey } from "../../clients/js/mbi.js";
import {
  accounts,
  assertAccessible,
  pageErrors,
  closeBrowser,
  remoteUrl,
  nodeUrl,
  keyDirectory,
  openPage,
  waitForText,
} from "./browser.js";

after(closeBrowser);

test("a test payment can be sent from the overview and is shown as final", async () => {
  const page = await openPage(nodeUrl);
  await page.getByText("Your network is ready").waitFor();
  await assertAccessible(page);
  // As on a slow network, the faucet's transaction replaces the button before the payment is sent.
  await page.route("**/dev/accounts", async (route) => {
    await page.getByText("Latest transactions").waitFor();
    await route.continue();
  });
  await page.getByRole("button", { name: "Send a test payment" }).click();
  await page.getByText("The payment is final.", { exact: true }).waitFor();
  await page.getByRole("link", { name: "paid", exact: true }).click();
  await page.getByText("Final", { exact: true }).waitFor();
  assert.match(await page.locator("h1").textContent(), /paid 1\.00 issuer\/MYR to bob/);
  await page.keyboard.press("/");
  await page.keyboard.type("ali");
  await page.getByRole("option", { name: "alice" }).waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: /^alice/ }).waitFor();
  await page.waitForFunction(() => document.title.startsWith("alice"));
  await page.locator("header.site-header").getByRole("link", { name: "Overview" }).click();
  // The button is still offered after the network has had its first payment.
  await page.getByRole("button", { name: "Send a test payment" }).click();
  await page.getByText("The payment is final.", { exact: true }).waitFor();
  await page.close();
});

test("a downloaded proof passes the command shown next to it", async () => {
  const [{ id }] = (await (await fetch(`${nodeUrl}/v1/transactions?limit=1`)).json()).items;
  const directory = dirname(process.env.NETWORK);
  for (const path of [`/tx/${id}`, "/title/gov-2/LAND:GRN-1024"]) {
    const page = await openPage(nodeUrl + path);
    for (const name of ["Download proof", "genesis file"]) {
      const [file] = await Promise.all([
        page.waitForEvent("download"),
        page.getByRole("link", { name }).click(),
      ]);
      await file.saveAs(join(directory, file.suggestedFilename()));
    }
    const [, ...args] = (await page.locator(".command code").textContent()).split(" ");
    assert.match(
      execFileSync(process.env.MBI, args, { cwd: directory, encoding: "utf8" }),
      /^PROVEN/,
    );
    await page.close();
  }
});

/** Sign and submit a transaction, wait until it is final, and return its details. */
async function send(sender, ...operations) {
  const { tx } = await new Client(nodeUrl).sign(
    await newKey(sender.private_key),
    sender.address,
    operations,
  );
  const response = await fetch(`${nodeUrl}/v1/transactions?wait=finalized`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ tx }),
  });
  return (await fetch(`${nodeUrl}/v1/transactions/${(await response.json()).id}`)).json();
}

/** Open the page of the newest transaction. Return its heading, its text, and the links in it. */
async function readLatestTransaction(pattern = /in its block/) {
  const [{ id }] = (await new Client(nodeUrl).request("/v1/transactions?limit=1")).items;
  const page = await openPage(`${nodeUrl}/tx/${id}`);
  const text = await waitForText(page, pattern);
  const heading = (await page.locator("h1").textContent()).replace(/\s+/g, " ");
  const links = await page.locator("main a").evaluateAll((all) => all.map((link) => link.pathname));
  await page.close();
  return { id, heading, text, links };
}

test("a title page shows the owners' shares, or that the title was removed from the register", async () => {
  const issuer = accounts.find((account) => account.name === "issuer");
  const policy = {
    holder_authorisation: false,
    transfer_max: null,
    day_max: null,
    memo_required: false,
  };
  const owners = [{ owner: issuer.address, shares: "1" }];
  const jointOwners = accounts
    .slice(0, 2)
    .map(({ address }, index) => ({ owner: address, shares: String(6 - 2 * index) }));
  const { status } = await send(
    issuer,
    {
      type: "create_asset",
      asset: "issuer/LOTS",
      name: "Lots",
      asset_class: "land",
      decimals: 0,
      issuer: issuer.address,
      policy,
    },
    {
      type: "register_title",
      register: "issuer/LOTS",
      reference: "1",
      document: "d".repeat(64),
      owners,
    },
    {
      type: "register_title",
      register: "issuer/LOTS",
      reference: "H.S.(D) 2/A",
      document: "d".repeat(64),
      owners: jointOwners,
    },
    { type: "burn", asset: "issuer/LOTS:1", amount: "1" },
  );
  assert.equal(status, "finalized");
  const page = await openPage(`${nodeUrl}/asset/issuer/LOTS:1`);
  await page.getByText("No longer in the register").waitFor();
  await page.goto(`${nodeUrl}/title/issuer/LOTS:H.S.(D) 2/A`);
  await page.getByRole("heading", { name: "H.S.(D) 2/A" }).waitFor();
  await page.getByText("mbi audit check H.S.-D-2-A.proof").waitFor();
  const rows = page.getByRole("row");
  await rows.filter({ hasText: /alice.*3\/5/ }).waitFor();
  await rows.filter({ hasText: /bob.*2\/5/ }).waitFor();
  await page.close();
});

test("a large chamber is shown as a table with the offline validators first", async () => {
  const network = await (await fetch(`${nodeUrl}/v1/consensus`)).json();
  const template = network.validators.find((validator) => validator.chamber === "commercial");
  for (let number = 3; number < 20; number += 1) {
    network.validators.push({
      ...template,
      name: `com-${number}`,
      organisation_name: `Company ${number}`,
      connected: number !== 9,
      voting: number !== 9,
    });
  }
  const page = await openPage(nodeUrl);
  await page.route("**/v1/consensus", (route) => route.fulfill({ json: network }));
  await page.reload();
  await page.locator(".commercial tbody tr").first().waitFor();
  assert.match(
    await page.locator(".commercial tbody tr").first().textContent(),
    /Company 9 \(com-\d\)\s+offline/,
  );
  await page.close();
});

/** Return the line style of each arrow on a settlement's page. */
async function arrowStyles(page) {
  const arrows = page.locator(".legs .arrow");
  await arrows.first().waitFor();
  return arrows.evaluateAll((all) => all.map((arrow) => getComputedStyle(arrow).borderTopStyle));
}

test("assets returned by a cancelled settlement are shown as returned, not as delivered", async () => {
  const [alice, bob] = accounts;
  const legs = [
    [alice, bob],
    [bob, alice],
  ].map(([giver, receiver]) => ({
    giver: giver.address,
    receiver: receiver.address,
    asset: alice.asset,
    amount: "100",
  }));
  const until = Date.now() + 600_000;
  const { events } = await send(alice, {
    type: "propose_settlement",
    salt: 1,
    legs,
    witnesses: [],
    lock: null,
    until_ms: until,
  });
  const account = await openPage(`${nodeUrl}/account/${alice.address}`);
  await account.getByText("Locked", { exact: true }).waitFor();
  const settlement = await openPage(`${nodeUrl}/settlement/${events[0].settlement}`);
  assert.deepEqual(await arrowStyles(settlement), ["dashed", "dotted"]);
  const { id } = await send(alice, { type: "cancel_settlement", settlement: events[0].settlement });
  await waitForText(settlement, /Cancelled transfers/);
  assert.deepEqual(await arrowStyles(settlement), ["dotted", "dotted"]);
  await settlement.close();
  await account.getByText("Locked", { exact: true }).waitFor({ state: "detached" });
  const button = account.getByRole("link", { name: "Download CSV" });
  const [file] = await Promise.all([account.waitForEvent("download"), button.click()]);
  const lines = readFileSync(await file.path(), "utf8").split("\r\n");
  assert.match(lines.at(-3), new RegExp(`,${id},release,issuer/MYR,1.00,\\d+.\\d\\d,`));
  assert.match(lines.at(-2), /,end,.*End of statement/);
  await account.close();
  const { heading } = await readLatestTransaction();
  assert.equal(heading, "alice cancelled a settlement, which returned 1.00 issuer/MYR to alice");
});

test("a title in an open settlement is not shown as free, and the settlement lists its transfers", async () => {
  const [alice, bob] = accounts;
  const title = "gov-2/LAND:GRN-1024";
  const legs = [
    { giver: alice.address, receiver: bob.address, asset: title, amount: "1" },
    { giver: bob.address, receiver: alice.address, asset: bob.asset, amount: "700" },
  ];
  const {
    events: [{ settlement }],
  } = await send(alice, {
    type: "propose_settlement",
    salt: 2,
    legs,
    witnesses: [],
    lock: null,
    until_ms: Date.now() + 600_000,
  });
  const page = await openPage(`${nodeUrl}/title/${title}`);
  assert.doesNotMatch(await waitForText(page, /proposed/), /No charges or caveats|and \d more/);
  await page.getByRole("link", { name: "a settlement" }).click();
  await waitForText(page, /1 of 2 still to agree/);
  await assertAccessible(page);
  await send(bob, { type: "affirm_settlement", settlement, secret: null });
  const text = await waitForText(page, /Completed transfers/);
  assert.match(text, /bob 7\.00 issuer\/MYR alice/);
  assert.deepEqual(await arrowStyles(page), ["solid", "solid"]);
  // The history comes from a request of its own, so it can appear later than the transfers.
  await waitForText(page, /bob bought the title gov-2\/LAND:GRN-1024 from alice for 7\.00 issuer\/MYR/);
  await page.close();
});

test("an open hash lock waits for its secret, and promises no transfer", async () => {
  const [alice, bob] = accounts;
  const {
    events: [{ settlement }],
  } = await send(alice, {
    type: "propose_settlement",
    salt: 3,
    legs: [{ giver: alice.address, receiver: bob.address, asset: alice.asset, amount: "1" }],
    witnesses: [],
    lock: "ab".repeat(32),
    until_ms: Date.now() + 600_000,
  });
  const page = await openPage(`${nodeUrl}/settlement/${settlement}`);
  const text = await waitForText(page, /Waiting for the secret/);
  assert.match(text, /only if the settlement is claimed with the secret/);
  assert.doesNotMatch(text, /still to agree/);
  await send(bob, { type: "cancel_settlement", settlement });
  await page.close();
});

/** Run `mbi tx op` with these arguments, and wait until the transaction is final. */
function sendOperation(commandLine) {
  const options = ["--wait", "--key-dir", keyDirectory, "--node", nodeUrl];
  execFileSync(process.env.MBI, ["tx", "op", ...commandLine.split(" "), ...options], {
    stdio: "pipe",
  });
}

/** The other tests share this network's clock, so only the node's response says "expired". */
async function assertExpiredOrderPromisesNoPayout(id) {
  const json = await (await fetch(`${nodeUrl}/v1/settlements/${id}`)).json();
  json.settlement.outcome = "expired";
  const page = await openPage(nodeUrl);
  await page.route(`**/v1/settlements/${id}*`, (route) => route.fulfill({ json }));
  await page.goto(`${nodeUrl}/settlement/${id}`);
  // No block is dated after the deadline, so the page must not rule out the transfer either.
  const text = await waitForText(page, /Deadline passed: the outcome is not final yet/);
  assert.doesNotMatch(text, /payout|Lifting needs|Expired/i);
  await page.close();
}

test("a court order is labelled as an order, and is shown as paid out after the payout", async () => {
  sendOperation(
    "order_hold --from gov-1-admin --owner bob --asset issuer/MYR --amount 50 --beneficiary gov-1-admin " +
      "--second gov-2-admin --document package.json --basis Act-613 --until 1d",
  );
  const page = await openPage(`${nodeUrl}/account/${accounts[1].address}`);
  await page.getByRole("link", { name: "a court order", exact: true }).click();
  await waitForText(page, /Act-613.*Lifting needs\s*one agency/is);
  const id = page.url().split("/").at(-1);
  await assertExpiredOrderPromisesNoPayout(id);
  sendOperation(`affirm_settlement --from gov-2-admin --settlement ${id} --yes`);
  const { heading, text, links } = await readLatestTransaction();
  assert.equal(
    heading,
    "Financial regulator and Land office seized 50.00 issuer/MYR from bob under a court order, " +
      "and paid it to Financial regulator",
  );
  assert.match(text, /Sent by Land office \(gov-2\) .* by Financial regulator \(gov-1\) Legal basis “Act-613”/);
  assert.ok(links.includes(`/settlement/${id}`));
  await page.getByRole("link", { name: "Orders", exact: true }).click();
  assert.match(await waitForText(page, /Hold of/), /bob Hold of 50\.00 issuer\/MYR “Act-613” paid out/);
  const cells = page.getByRole("row", { name: /Act-613/ }).locator("td");
  const [date, agencies] = await cells.allTextContents();
  assert.match(date, /^\d+ \w+ \d{4}$/);
  assert.equal(agencies, "Financial regulator (gov-1)");
  await page.goto(`${nodeUrl}/account/${accounts[1].address}`);
  await page.getByRole("link", { name: "Held under a court order, then seized" }).click();
  await page.waitForURL(`**/settlement/${id}`);
  await page.close();
});

test("a lifted hold names the second agency only if it signed", async () => {
  const lift = async (signers, basis) => {
    sendOperation(
      `order_hold ${signers} --owner carol --asset issuer/MYR --amount 7 --beneficiary alice ` +
        `--second gov-2-admin --document package.json --basis ${basis} --until 1d`,
    );
    const { links } = await readLatestTransaction();
    const id = links.find((link) => link.startsWith("/settlement/")).split("/").at(-1);
    // The ledger ignores `second` unless both agencies ordered the hold.
    sendOperation(`cancel_settlement ${signers} --settlement ${id} --second gov-2-admin --yes`);
    return readLatestTransaction();
  };
  const rest = "lifted a court-ordered hold, which returned 7.00 issuer/MYR to carol";
  const alone = await lift("--from gov-1-admin", "File-1");
  assert.equal(alone.heading, `Financial regulator ${rest}`);
  assert.doesNotMatch(alone.text, /Land office/);
  const jointly = await lift("--from gov-1-admin --from gov-2-admin", "File-2");
  assert.equal(jointly.heading, `Financial regulator and Land office ${rest}`);
  assert.match(jointly.text, /Hold lifted by .* and Land office \(gov-2\) .* Legal basis “File-2”/);
});

test("a discharge says who removed whose charge, and links to the charge", async () => {
  const title = "--title gov-2/LAND:GRN-1024 --document package.json --yes";
  const onTitle = "on the title gov-2/LAND:GRN-1024";
  const headings = {
    "--from issuer": `issuer discharged its charge or caveat ${onTitle}`,
    "--from gov-1-admin --from gov-2-admin --second gov-2-admin":
      `Financial regulator and Land office ordered the removal of the charge or caveat of issuer ${onTitle}`,
  };
  for (const [signers, heading] of Object.entries(headings)) {
    sendOperation(`charge_title ${title} --from bob --owners bob --holder issuer`);
    const charge = await readLatestTransaction();
    assert.equal(charge.heading, `bob granted a charge ${onTitle} to issuer`);
    sendOperation(`discharge_title ${title} ${signers}`);
    const discharge = await readLatestTransaction(/Discharged\s*the charge of/);
    assert.equal(discharge.heading, heading);
    assert.ok(discharge.links.includes(`/tx/${charge.id}`));
  }
});

test("a failed transaction is labelled in lists, and names the operation that failed", async () => {
  const [alice, bob, carol] = accounts;
  const payment = { type: "transfer", to: bob.address, asset: alice.asset, amount: "1" };
  await send(alice, payment, { ...payment, to: carol.address, amount: "99999999900" });
  const sentence =
    "alice could not pay 999,999,999.00 issuer/MYR to carol (operation 2 of 2; none took effect)";
  assert.equal((await readLatestTransaction()).heading, sentence);
  const page = await openPage(`${nodeUrl}/transactions`);
  assert.ok((await waitForText(page, /could not pay/)).includes(`Failed ${sentence}`));
  await page.close();
});

test("a transaction's page names the other accounts that it acted for", async () => {
  sendOperation("transfer --from alice --from bob --source bob --to carol --asset issuer/MYR --amount 1");
  const { heading, text } = await readLatestTransaction();
  assert.equal(heading, "bob paid 1.00 issuer/MYR to carol");
  assert.match(text, /Sent by alice \(an account at .+, issuer\) Acting for bob/);
});

test("an agency is not shown as the author of an order that only names it", async () => {
  const [alice, bob] = accounts;
  const { admin } = await new Client(nodeUrl).request("/v1/organisations/gov-1");
  const order = { document: "d".repeat(64), basis: "Forged", until_ms: Date.now() + 600_000 };
  await send(alice, { type: "freeze_account", source: admin, account: bob.address, ...order });
  const { heading, text } = await readLatestTransaction();
  assert.equal(heading, "alice could not freeze the account of bob in the name of Financial regulator");
  assert.match(text, /Sent by alice .* In the name of Financial regulator .* does not prove/);
  assert.doesNotMatch(text, /Acting for|Legal basis/);
});

test("freezes and recoveries are shown on the account's page and in the log of orders", async () => {
  const agencies = "--from gov-1-admin --from gov-2-admin --second gov-2-admin";
  const order = `${agencies} --account dave --document package.json`;
  sendOperation(`freeze_account ${order} --basis Act-44 --until 9d`);
  const page = await openPage(`${nodeUrl}/account/${accounts[3].address}`);
  await page.getByLabel("Asset").selectOption({ label: "All activity" });
  await waitForText(page, /Frozen by order of two agencies until \d.*froze the account of dave/s);
  await assertAccessible(page);
  sendOperation(`recover_account ${order} --from issuer --keys dave\t1 --yes`);
  sendOperation(`freeze_account ${order} --basis Paid --until 0`);
  await waitForText(page, /lifted the freeze of dave.*ordered new keys for dave/s);
  // The notice and the list come from separate requests, so either can change first.
  await page.getByText("Frozen by order").waitFor({ state: "detached" });
  await page.getByRole("link", { name: "Orders", exact: true }).click();
  assert.match(
    await waitForText(page, /Freeze lifted/),
    /Freeze lifted “Paid”.*Keys replaced.*dave Account frozen “Act-44” lifted on \d/,
  );
  await page.close();
});

test("a paused asset says so on its page", async () => {
  const change = "set_asset --from issuer --asset issuer/MYR --issuer issuer";
  sendOperation(`${change} --is-paused yes --terms package.json`);
  const page = await openPage(`${nodeUrl}/asset/issuer/MYR`);
  await waitForText(page, /Paused: it can only be returned.*Terms.*updated and paused issuer\/MYR/s);
  sendOperation(`${change} --is-paused no`);
  await page.getByText("Paused: it can only").waitFor({ state: "detached" });
  await page.close();
});

test("changing a statement's filter discards the pages that were already loaded", async () => {
  const [alice, , carol] = accounts;
  const payment = { type: "transfer", to: carol.address, asset: alice.asset, amount: "1" };
  await Promise.all(Array.from({ length: 101 }, () => send(alice, payment)));
  const page = await openPage(`${nodeUrl}/account/${carol.address}`);
  await page.getByRole("button", { name: "Show earlier" }).click();
  await page.locator(".statement .row-link").nth(100).waitFor();
  for (const label of ["All assets", alice.asset]) {
    await page.getByLabel("Asset").selectOption({ label });
    await page.locator("b", { hasText: label }).waitFor();
    assert.equal(await page.locator(".statement .row-link").count(), 100);
  }
  await page.close();
});

for (const origin of [nodeUrl, remoteUrl]) {
  test(`a block is verified in the browser at ${new URL(origin).hostname}`, async () => {
    const page = await openPage(`${origin}/block/1`);
    assert.equal(await page.evaluate(() => isSecureContext), origin === nodeUrl);
    const verify = page.getByRole("button", { name: "Verify in this browser" });
    await verify.click();
    await page.getByText("are valid and form a quorum.").waitFor();
    await page.route("**/v1/blocks/1", async (route) => {
      const block = await (await fetch(`${nodeUrl}/v1/blocks/1`)).json();
      const { validators } = block.certificate;
      const signer = validators.find((validator) => validator.signature);
      signer.signature = signer.signature.replace(/^../, (byte) => (byte === "00" ? "01" : "00"));
      await route.fulfill({ json: block });
    });
    await page.reload();
    await verify.click();
    await page.getByText("is invalid").waitFor();
    await page.close();
  });
}

test("a block can be verified again after a failed request", async () => {
  const errorsBefore = pageErrors.length;
  const page = await openPage(`${nodeUrl}/block/1`);
  const verify = page.getByRole("button", { name: "Verify in this browser" });
  await verify.waitFor();
  await page.route("**", (route) => route.abort());
  await verify.click();
  await page.getByText("Nothing was checked. The node is not responding.").waitFor();
  await page.unrouteAll({ behavior: "wait" });
  await verify.click();
  await page.getByText("are valid and form a quorum.").waitFor();
  await page.close();
  for (const error of pageErrors.splice(errorsBefore)) assert.match(error, /ERR_FAILED/);
});

test("a page recovers when its requests are rate limited", async () => {
  const errorsBefore = pageErrors.length;
  const page = await openPage(`${nodeUrl}/healthz`);
  const headers = { "Retry-After": "1" };
  const rejection = { status: 429, headers, json: { code: "rate_limited" } };
  for (const path of ["**/v1/status", "**/v1/transactions?*"]) {
    await page.route(path, (route) => route.fulfill(rejection), { times: 1 });
  }
  const responseWith = (status, path) =>
    page.waitForResponse((each) => each.status() === status && each.url().includes(path));
  async function rejectedAndRetried(path) {
    await responseWith(429, path);
    await responseWith(200, path);
  }
  const retries = ["/v1/status", "/v1/transactions"].map(rejectedAndRetried);
  await Promise.all([...retries, page.goto(nodeUrl)]);
  await page.close();
  // The browser logs each rejection as an error, and also the missing icon of the first page.
  for (const error of pageErrors.splice(errorsBefore)) assert.match(error, /status of (429|404)/);
});

test("a failed payment is explained in the words of the API", async () => {
  const [alice, bob] = accounts;
  const { id, detail } = await send(alice, { type: "transfer", to: bob.address, asset: alice.asset, amount: "999999999999" });
  assert.match(detail, /needs .* but holds/);
  const page = await openPage(`${nodeUrl}/tx/${id}`);
  assert.ok((await waitForText(page, /The node's explanation/)).includes(detail));
  await page.close();
});

test("every page is accessible on a phone and on a desktop", async () => {
  const [alice, bob] = accounts;
  const pay = (amount) =>
    send(alice, { type: "transfer", to: bob.address, asset: alice.asset, amount });
  const paid = await pay("1");
  const failed = await pay("999999999999");
  const pages = {
    "/": /paid/,
    [`/tx/${paid.id}`]: /in its block/,
    [`/tx/${failed.id}`]: /balance is lower than.*insufficient_balance/s,
    [`/account/${alice.address}`]: /bob/,
    [`/block/${paid.height}`]: /paid/,
    "/asset/issuer/MYR": /Holders.*paid/s,
    "/asset/gov-2/LAND": /GRN-1024/,
    "/title/issuer/LOTS:H.S.(D) 2/A": /Owners.*registered/s,
    "/assets": /GRN-1024/,
    "/transactions": /paid/,
    "/blocks": /transaction/,
    "/validators": /Licences/,
    "/orders": /Act-613/,
    "/problems": /expired/,
    "/problems/expired": /All error codes/,
  };
  const page = await openPage(nodeUrl);
  for (const [path, pattern] of Object.entries(pages)) {
    await page.goto(nodeUrl + path);
    await waitForText(page, pattern);
    await assertAccessible(page);
  }
  await page.close();
});

test("no page logged an error or contacted another origin", () => assert.deepEqual(pageErrors, []));
