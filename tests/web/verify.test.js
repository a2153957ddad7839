// Tests the checks of files in Chromium: every verdict of the /verify page, nodes that try to hide
// a revocation, and that a verdict on that page or on a title's page belongs to its file.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { after, test } from "node:test";
import { tagged } from "../../clients/js/mbi.js";
import {
  assertAccessible,
  closeBrowser,
  keyDirectory,
  nodeUrl,
  openPage,
  pageErrors,
  remoteUrl,
} from "./browser.js";

after(closeBrowser);

const hashOf = (content) => createHash("sha256").update(content).digest("hex");
const hexOf = (text) => Buffer.from(text).toString("hex");
const proofPath = (content, id) => `/v1/state/0e${hashOf(content)}${hexOf(id)}/proof`;
const download = async (path) => Buffer.from(await (await fetch(nodeUrl + path)).arrayBuffer());

function send(sender, operation, ...options) {
  const env = { ...process.env, MBI_KEYS: keyDirectory, MBI_NODE: nodeUrl };
  const args = ["tx", "op", operation, "--from", sender, ...options, "--wait"];
  execFileSync(process.env.MBI, args, { env, stdio: "pipe" });
}

function sendForDocument(operation, id, content, ...options) {
  send(`${id}-admin`, operation, "--organisation", id, "--document", hashOf(content), ...options);
}

/** Choose a file with this content, and return the headings of the result. */
async function verdicts(page, content) {
  const name = `${content}.pdf`;
  const file = { name, mimeType: "application/pdf", buffer: Buffer.from(content) };
  await page.locator("#file").setInputFiles(file);
  const headings = page.locator("#result section", { hasText: name }).locator("h3");
  await headings.first().waitFor();
  return headings.allTextContents();
}

/** Make the node look like a production node, so that the page uses the browser's clock. */
async function useBrowserClock(page, timeMs) {
  const status = await (await fetch(`${nodeUrl}/v1/status`)).json();
  await page.route("**/v1/status", (route) => route.fulfill({ json: { ...status, dev: false } }));
  await page.clock.setFixedTime(timeMs);
}

const HOUR_MS = 3_600_000;
sendForDocument("attest_document", "gov-2", "degree");
sendForDocument("attest_document", "gov-2", "withdrawn");
const proofBeforeRevocation = await download(proofPath("withdrawn", "gov-2"));
sendForDocument("revoke_document", "gov-2", "withdrawn");

test("a dropped file is shown as valid, with its attester, the chain id and the time", async () => {
  const page = await openPage(`${remoteUrl}/verify`);
  const dataTransfer = await page.evaluateHandle(() => {
    const transfer = new DataTransfer();
    transfer.items.add(new File(["degree"], "degree.pdf"));
    return transfer;
  });
  await page.locator(".drop-zone").dispatchEvent("drop", { dataTransfer });
  await page.getByRole("heading", { name: "Valid: attested by Land office" }).waitFor();
  assert.equal(await page.locator(".verdict q.quote").textContent(), "Land office");
  const { chain_id: chainId } = await (await fetch(`${nodeUrl}/v1/status`)).json();
  const details = await page.locator("aside").textContent();
  assert.ok(details.includes(chainId));
  assert.match(details, /Proof time\d+ \w+ \d{4}, \d\d:\d\d:\d\d/);
  assert.equal(await page.getByText("licence has ended").count(), 0);
  await assertAccessible(page);

  assert.deepEqual(await verdicts(page, "forgery"), ["Unknown document"]);
  assert.deepEqual(await verdicts(page, "withdrawn"), ["Revoked by Land office (gov-2)"]);
  await page.close();
});

test("every attester has its own verdict, and an ended licence is shown", async () => {
  const untilMs = Date.now() + 150_000;
  sendForDocument("attest_document", "com-1", "withdrawn", "--until", String(untilMs));
  sendForDocument("attest_document", "com-2", "withdrawn");
  send("gov-1-admin", "revoke_licence", "--holder", "com-2", "--licence-class", "membership");
  const page = await openPage(`${nodeUrl}/verify`);
  // The time is after the expiry, but close enough to the present for the proofs to be recent.
  await useBrowserClock(page, untilMs + 1);
  assert.deepEqual(await verdicts(page, "withdrawn"), [
    "Revoked by Land office (gov-2)",
    "Expired: was attested by Bank One (com-1)",
    "Valid: attested by Bank Two (com-2)",
  ]);
  const warned = page.locator("#result li", { hasText: "licence has ended" });
  assert.deepEqual(await warned.locator("h3").allTextContents(), ["Valid: attested by Bank Two (com-2)"]);
  await assertAccessible(page);

  await page.clock.setFixedTime(untilMs - 1);
  await verdicts(page, "degree");
  assert.ok((await verdicts(page, "withdrawn")).includes("Valid: attested by Bank One (com-1)"));
  await page.clock.setFixedTime(untilMs + 1);
  await page.getByRole("heading", { name: "Expired: was attested by Bank One (com-1)" }).waitFor();
  await page.close();
  const licence = ["--holder", "com-2", "--licence-class", "membership", "--until", "365d"];
  send("gov-1-admin", "grant_licence", ...licence);
});

/** Open the page, let `prepare` interfere with it, and expect no verdict for the given reason. */
async function assertNoVerdict(reason, prepare) {
  const page = await openPage(`${nodeUrl}/verify`);
  await prepare(page);
  assert.deepEqual(await verdicts(page, "withdrawn"), ["No verdict"]);
  assert.match(await page.locator("#result").textContent(), reason);
  await page.close();
}

const replaceProof = (page, body) =>
  page.route(`**${proofPath("withdrawn", "gov-2")}`, (route) => route.fulfill({ body }));

test("a stale proof, or a clock too slow to recognize one, gives no verdict", async () => {
  for (const offsetMs of [HOUR_MS, -HOUR_MS]) {
    await assertNoVerdict(/out of date/, async (page) => {
      await replaceProof(page, proofBeforeRevocation);
      await useBrowserClock(page, Date.now() + offsetMs);
    });
  }
});

test("the proof of another document gives no verdict", async () => {
  const body = await download(proofPath("degree", "gov-2"));
  await assertNoVerdict(/different record/, (page) => replaceProof(page, body));
});

test("a proof from which the revocation was removed gives no verdict", async () => {
  const body = await download(proofPath("withdrawn", "gov-2"));
  // The record is a byte string of 20 bytes: [time, nil, time of the revocation].
  const start = body.indexOf(Buffer.from("c41493cf", "hex"));
  assert.ok(start > 0);
  const record = [Buffer.of(0xc4, 12), body.subarray(start + 2, start + 13), Buffer.of(0xc0)];
  const forged = Buffer.concat([body.subarray(0, start), ...record, body.subarray(start + 22)]);
  const checksum = hashOf(tagged("MBI-PROOF-v1", forged.subarray(0, -34)));
  forged.write(checksum, forged.length - 32, "hex");
  await assertNoVerdict(/not part of this state/, (page) => replaceProof(page, forged));
});

test("a node that is not ready gives no verdict", async () => {
  const status = await (await fetch(`${nodeUrl}/v1/status`)).json();
  const json = { ...status, ready: false, reason: "catching up" };
  await assertNoVerdict(/not ready: catching up/, (page) =>
    page.route("**/v1/status", (route) => route.fulfill({ json })),
  );
});

test("a check that failed while the browser was offline is repeated", async () => {
  const page = await openPage(`${nodeUrl}/verify`);
  await verdicts(page, "withdrawn");
  await page.context().setOffline(true);
  assert.deepEqual(await verdicts(page, "degree"), ["No verdict"]);
  await page.context().setOffline(false);
  await page.getByRole("heading", { name: "Valid: attested by" }).waitFor();
  await page.close();
  assert.deepEqual(pageErrors.splice(0).filter((error) => !error.includes("DISCONNECTED")), []);
});

const TITLE = "gov-2/LAND:DEED-1";
const fileOf = (name, content) => ({ name, mimeType: "text/plain", buffer: Buffer.from(content) });

/** Runs in the page. It makes slow.txt wait for `finishReading`, and locked.txt unreadable. */
function disturbReading() {
  const read = Blob.prototype.arrayBuffer;
  Blob.prototype.arrayBuffer = async function () {
    if (this.name === "locked.txt") throw new DOMException("locked", "NotReadableError");
    if (this.name === "slow.txt") await new Promise((resolve) => (window.finishReading = resolve));
    return read.call(this);
  };
}

/** Drop files with these names on the page's header, beside the place that is meant for them. */
async function dropBeside(page, names) {
  const dataTransfer = await page.evaluateHandle((fileNames) => {
    const transfer = new DataTransfer();
    transfer.setData("text/uri-list", "https://mail.example/forged.pdf");
    for (const name of fileNames) transfer.items.add(new File(["degree"], name));
    return transfer;
  }, names);
  await page.locator(".site-header").dispatchEvent("drop", { dataTransfer });
}

const deed = ["--register", "gov-2/LAND", "--reference", "DEED-1", "--document", hashOf("degree")];
send("gov-2-admin", "register_title", ...deed, "--owners", "gov-2-admin\t1");

const FILE_CHECKS = {
  "/verify": { area: "#result", mismatch: "Unknown document" },
  [`/asset/${TITLE}`]: { area: "aside [role=status]", mismatch: "is not the registered document" },
};
for (const [path, { area, mismatch }] of Object.entries(FILE_CHECKS)) {
  test(`only the latest attempt has a verdict on ${path}`, async () => {
    const page = await openPage(nodeUrl + path);
    await page.evaluate(disturbReading);
    const choose = (name, content) => page.locator("#file").setInputFiles(fileOf(name, content));
    const shows = (text) => page.locator(area, { hasText: text }).waitFor();
    const approval = page.locator("main .good");
    const attempts = [
      [() => choose("genuine.txt", "edited"), mismatch],
      [() => choose("locked.txt", "degree"), /locked\.txt.*could not be read/s],
      [() => dropBeside(page, []), "no file was dropped"],
      [() => dropBeside(page, ["genuine.txt", "forged.txt"]), "several files were dropped"],
      [() => choose("slow.txt", "degree"), /Checking/],
    ];
    for (const [attempt, outcome] of attempts) {
      await choose("genuine.txt", "degree");
      await approval.waitFor();
      await shows("genuine.txt");
      assert.equal(await page.locator("#file").inputValue(), "", "the file can be chosen again");
      await page.locator("#file").setInputFiles([]); // A cancelled dialog.
      assert.equal(await approval.count(), 1);
      await attempt();
      await shows(outcome);
      assert.equal(await approval.count(), 0);
    }

    await choose("forged.txt", "forged");
    await shows(mismatch);
    await page.evaluate(() => window.finishReading());
    // The same check in another page starts later, and has more to load.
    const other = await openPage(nodeUrl + path);
    await other.locator("#file").setInputFiles(fileOf("genuine.txt", "degree"));
    await other.locator("main .good").waitFor();
    assert.match(await page.locator(area).innerText(), /forged\.txt/);
    assert.equal(await approval.count(), 0);
    await Promise.all([page.close(), other.close()]);
  });
}

test("the renewal of a verdict does not overtake a file that was just dropped", async () => {
  const page = await openPage(`${nodeUrl}/verify`);
  await verdicts(page, "degree");
  await page.evaluate(async () => {
    const { live } = await import("/explorer/live.js");
    const dataTransfer = new DataTransfer();
    dataTransfer.items.add(new File(["forged"], "forged.txt"));
    // The next redraw finds an unconfirmed poll, and the drop follows before the next frame.
    const observer = new MutationObserver(() => {
      observer.disconnect();
      dispatchEvent(new DragEvent("drop", { dataTransfer }));
    });
    observer.observe(document.querySelector(".site-footer"), { subtree: true, characterData: true });
    Object.defineProperty(live, "unconfirmedPolls", {
      get: () => Number(live.status.name === "other"),
      set() {},
    });
  });
  const status = await (await fetch(`${nodeUrl}/v1/status`)).json();
  await page.route("**/v1/status", (route) => route.fulfill({ json: { ...status, name: "other" } }));
  await page.getByText("Served by node other").waitFor();
  assert.equal(await page.locator("#result .verdict").innerText(), "Unknown document");
  await page.close();
});

test("a title's verdict ends when the title is removed from the register", async () => {
  const page = await openPage(`${nodeUrl}/asset/${TITLE}`);
  await page.locator("#file").setInputFiles(fileOf("deed.txt", "degree"));
  await page.getByText("is the registered document").waitFor();
  send("gov-2-admin", "burn", "--asset", TITLE, "--amount", "1");
  await page.getByText("No longer in the register").waitFor();
  assert.equal(await page.getByText("is the registered document").count(), 0);
  await page.close();
});

test("attestations and revocations appear as sentences", async () => {
  const sentences = { document_attested: /attested a document/, document_revoked: /revoked its/ };
  for (const [type, sentence] of Object.entries(sentences)) {
    const [{ id }] = (await (await fetch(`${nodeUrl}/v1/history/event/${type}`)).json()).items;
    const page = await openPage(`${nodeUrl}/tx/${id}`);
    await page.getByRole("heading", { name: sentence }).waitFor();
    await page.close();
  }
  assert.deepEqual(pageErrors, []);
});

test("the sample certificate is offered only where it is attested, and is valid", async () => {
  const env = { ...process.env, MBI_KEYS: keyDirectory, MBI_NODE: nodeUrl };
  execFileSync(process.env.MBI, ["localnet", "populate"], { env, stdio: "pipe" });
  const page = await openPage(`${nodeUrl}/verify`);
  const offer = page.getByRole("link", { name: "download the sample certificate" });
  const [file] = await Promise.all([page.waitForEvent("download"), offer.click()]);
  assert.equal(file.suggestedFilename(), "sample-certificate.txt");
  await page.locator("#file").setInputFiles(await file.path());
  const verdict = "Valid: attested by Sample Certification Board";
  await page.getByRole("heading", { name: verdict }).waitFor();

  // A file with other content stands for a network on which the certificate is not attested.
  await page.route("**/sample-certificate.txt", (route) => route.fulfill({ body: "unattested" }));
  const lookup = page.waitForResponse(`**/v1/state/0e${hashOf("unattested")}/proof`);
  await page.reload();
  await lookup;
  assert.deepEqual(await verdicts(page, "unattested"), ["Unknown document"]);
  assert.equal(await offer.count(), 0);

  await page.unroute("**/sample-certificate.txt");
  await useBrowserClock(page, Date.now());
  await page.reload();
  await verdicts(page, "degree");
  assert.equal(await offer.count(), 0, "a production network does not offer it");
  await page.close();
});

test("a chain without a block gives its verdict as soon as it has one", async () => {
  const status = await (await fetch(`${nodeUrl}/v1/status`)).json();
  const json = { type: "/problems/not_provable_yet", code: "not_provable_yet", detail: "no later block" };
  const page = await openPage(`${nodeUrl}/blocks`);
  await page.route("**/v1/status", (route) => route.fulfill({ json: { ...status, height: 0 } }));
  await page.route("**/v1/state/*/proof", (route) => route.fulfill({ status: 404, json }));
  await page.goto(`${nodeUrl}/verify`);
  assert.deepEqual(await verdicts(page, "early"), ["No verdict yet"]);
  await page.unrouteAll();
  await page.getByRole("heading", { name: "Unknown document" }).waitFor();
  await page.close();
});
