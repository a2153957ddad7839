// Tests that the explorer names the same agencies and regulators after their keys, admin accounts,
// sponsors and powers have changed. They cannot act afterwards, so this file runs near the end.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { dirname } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../clients/js/mbi.js";
import {
  assertAccessible,
  closeBrowser,
  keyDirectory,
  nodeUrl,
  nodes,
  openPage,
  pageErrors,
  waitForText,
} from "./browser.js";

after(closeBrowser);

const client = new Client(nodeUrl);
const REGULATOR = "Financial regulator";
const BOTH = "Financial regulator and Land office";
const JOINTLY = "--from gov-1-admin --from gov-2-admin --second gov-2-admin";
const DOCUMENT = "--document package.json";

function mbi(commandLine) {
  const env = { ...process.env, MBI_KEYS: keyDirectory, MBI_NODE: nodeUrl };
  const args = ["--json", ...commandLine.split(" ")];
  return JSON.parse(execFileSync(process.env.MBI, args, { env, stdio: "pipe" }));
}

/** Send one operation, and return the transaction's `id` with the fields of its first event. */
async function send(commandLine) {
  const { id } = mbi(`tx op ${commandLine} --yes --wait`);
  const { events } = await client.request(`/v1/transactions/${id}`);
  return { ...events[0], id };
}

function orderHold(signers, basis, duration) {
  const terms = `--owner alice --asset issuer/MYR --amount 1 --beneficiary bob --basis ${basis}`;
  return send(`order_hold ${signers} ${terms} ${DOCUMENT} --until ${duration}`);
}

/** Perform every act of enforcement. Return pairs of a page's path and the text that it must show. */
async function enforce() {
  const pages = [];
  const expect = ({ id }, heading) => pages.push([`tx/${id}`, `^${heading}`]);
  const expectOnOrder = ({ settlement }, text) => pages.push([`settlement/${settlement}`, text]);
  const bothWithIds = "Financial regulator \\(gov-1\\) and Land office \\(gov-2\\)";

  const expiring = await orderHold(JOINTLY, "Expiring", "10s");
  const seized = await orderHold(JOINTLY, "Seized", "300d");
  expect(seized, `${BOTH} ordered a hold.* Hold ordered by ${bothWithIds}.* are today's`);
  const payout = await send(`affirm_settlement --from gov-2-admin --settlement ${seized.settlement}`);
  expect(payout, `${BOTH} seized.* Payout confirmed by Land office \\(gov-2\\)`);
  expectOnOrder(seized, `Ordered by ${bothWithIds} Payout confirmed by Land office`);

  const lifted = await orderHold(JOINTLY, "Lifted", "300d");
  expect(await send(`cancel_settlement ${JOINTLY} --settlement ${lifted.settlement}`), `${BOTH} lifted`);
  expectOnOrder(lifted, `Ordered by ${bothWithIds} Hold lifted by ${bothWithIds}`);

  const alone = await orderHold("--from gov-1-admin --second com-1-admin", "Alone", "1d");
  expect(alone, `${REGULATOR} ordered a hold.* Hold ordered by ${REGULATOR} \\(gov-1\\) Sent by`);
  expectOnOrder(alone, "\\(gov-1\\) Named to confirm Bank One \\(com-1\\), which has not signed");

  const legs = "--legs dave\tbob\tissuer/MYR\t1";
  const { settlement } = await send(`propose_settlement --from bob ${legs} --until 1d`);
  const order = `${JOINTLY} --account dave ${DOCUMENT} --basis Act`;
  expect(await send(`freeze_account ${order} --until 9d`), `${BOTH} froze`);
  const cancellation = await send(`cancel_settlement --from gov-1-admin --settlement ${settlement}`);
  expect(cancellation, `${REGULATOR} cancelled a settlement of a frozen account`);
  expectOnOrder(cancellation, `Cancelled by order of ${REGULATOR} \\(gov-1\\)`);
  const recovery = await send(`recover_account ${order} --from issuer --keys dave\t1`);
  expect(recovery, `${BOTH} ordered new keys.* Signed as sponsor .*\\(issuer\\)`);
  expect(await send(`freeze_account ${order} --until 0`), `${BOTH} lifted the freeze`);

  const plot = `--register gov-2/LAND --reference PLOT-1 ${DOCUMENT} --owners alice\t1`;
  await send(`register_title --from gov-2-admin ${plot}`);
  const title = `--title gov-2/LAND:PLOT-1 ${DOCUMENT}`;
  const charge = await send(`charge_title ${title} --from alice --owners alice,alice --holder com-1-admin`);
  expect(charge, "alice granted a charge");
  expect(await send(`discharge_title ${title} ${JOINTLY}`), `${BOTH} ordered the removal`);

  const path = `/v1/settlements/${expiring.settlement}`;
  while ((await client.request(path)).settlement.outcome !== "expired") await sleep(100);
  const release = await send(`cancel_settlement --from alice --settlement ${expiring.settlement}`);
  expect(release, "alice ended a court-ordered hold after its expiry");
  expectOnOrder(expiring, `Hold ended .* Ordered by ${bothWithIds} Legal basis`);

  const row = (agencies, basis) => `\\d ${agencies} alice Hold of 1.00 issuer/MYR “${basis}”`;
  const rows = [
    row(`${REGULATOR} \\(gov-1\\)`, "Alone"),
    `${row(bothWithIds, "Lifted")} lifted`,
    `${row(bothWithIds, "Seized")} paid out`,
    `${row(bothWithIds, "Expiring")} ended`,
  ];
  pages.push(["orders", rows.join(".*")], ["", `ordered by ${REGULATOR}`]);
  return pages;
}

/** Admit, license and suspend as the regulator. Return pages and texts as `enforce` does. */
async function regulate() {
  const pages = [];
  async function act(commandLine, sentence, label) {
    const { id } = await send(`${commandLine} --from gov-1-admin`);
    pages.push([`tx/${id}`, `^${REGULATOR} ${sentence}.* ${label} ${REGULATOR} \\(gov-1\\)`]);
  }
  const newcomer = "--organisation newcomer --name Newcomer --kind commercial --keys alice\t1 --number 1";
  await act(`register_organisation ${newcomer}`, "admitted Newcomer", "Admitted by");
  const licence = "--holder newcomer --licence-class e_money";
  await act(`grant_licence ${licence} --scope Wallets --until 9d`, "granted a licence", "Licence set by");
  await act(`revoke_licence ${licence}`, "revoked the licence", "Licence set by");
  const officer = "--organisation gov-1 --keys bob\t1 --number 1";
  const { account } = await send(`register_account --from gov-1-admin ${officer}`);
  await act(`set_status --account ${account} --status suspended`, "suspended", "Status set by");
  return pages;
}

/** Give one agency new keys. The other loses its powers, and a bank adopts its old admin account. */
async function changeAgencies() {
  await send("set_keys --from gov-2-admin --keys carol\t1");
  const { address } = mbi("account new successor");
  const change = `${dirname(process.env.NETWORK)}/change.json`;
  mbi(`network propose ${change} --organisation gov-1 --no-powers --admin ${address}`);
  for (const { home } of nodes.filter((node) => node.chamber))
    mbi(`network approve ${change} --home ${home} --yes`);
  mbi(`network submit ${change} --from alice --yes --wait`);
  const adoption = "--from com-2-admin --from gov-1-admin --organisation com-2 --account gov-1-admin";
  mbi(`tx op adopt_account ${adoption} --yes --wait`);
}

test("every act of a public power keeps its organisations after they have changed", async () => {
  const pages = [...(await enforce()), ...(await regulate())];
  await changeAgencies();
  const page = await openPage(nodeUrl);
  for (const [path, pattern] of pages) {
    await page.goto(`${nodeUrl}/${path}`);
    const text = await waitForText(page, /in its block|Details|newest first|public hold/);
    assert.match(text, new RegExp(pattern));
    if (!path.startsWith("tx/")) await assertAccessible(page);
  }
  await page.close();
  assert.deepEqual(pageErrors, []);
});
