// Tests that the explorer says how each freeze ended. The tests run in order, and age one network.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { assertAccessible, assertFitsPhone, closeBrowser, openPage, pageErrors, waitForText } from "./browser.js";
import { startLocalnet } from "./localnet.js";

after(closeBrowser);

const { url, client, mbi, keyOf } = startLocalnet(after);
const DOCUMENT = `--document ${"d0".repeat(32)}`;
const AGENCIES = "--from gov-1-admin --from gov-2-admin";
const TIME = String.raw`\d+ \w+ \d{4}, \d\d:\d\d:\d\d`;
const run = (line) => JSON.parse(mbi("--json", ...line.split(" ")));
const send = (line) => run(`tx op ${line} --yes --wait`).id;
const order = (account, basis, until) =>
  `freeze_account --account ${account} --second gov-2-admin ${DOCUMENT} --basis ${basis} --until ${until}`;
const freeze = (...terms) => send(`${order(...terms)} ${AGENCIES}`);
const page = await openPage(url);

async function read(path, pattern) {
  await page.goto(`${url}/${path}`);
  const text = await waitForText(page, pattern);
  await assertFitsPhone(page);
  return text;
}

/** Assert the status of the order with a legal basis, and the transaction to which it links. */
async function assertStatus(basis, pattern, laterId) {
  await read("orders", /Status/);
  const cell = page.locator("tr", { hasText: `“${basis}”` }).locator("td").last();
  assert.match(await cell.innerText(), new RegExp(`^${pattern}`), basis);
  const links = await cell.locator("a").evaluateAll((all) => all.map((link) => link.getAttribute("href")));
  assert.deepEqual(links, laterId ? [`tx/${laterId}`] : []);
}

test("a shortened freeze is shown as a freeze until the new date", async () => {
  freeze("dave", "Long", "180d");
  run(`tx build ${order("dave", "Lift", 0)} --out shorten.json`);
  run(`tx build ${order("dave", "Short", "30d")} --add-to shorten.json`);
  const { id } = run(`tx submit shorten.json ${AGENCIES} --yes --wait`);
  await assertStatus("Long", `replaced on ${TIME} by a later order, which shortened its term from ${TIME} to ${TIME}`, id);
  assert.match(await page.locator("tbody tr").first().innerText(), /Account frozen\s+“Short”\s+in force until/);
  await read(`tx/${id}`, /This freeze of dave is in force until/);
  assert.match(await page.locator("h1").innerText(), new RegExp(`froze the account of dave until ${TIME}, in place of an earlier freeze$`));
  const history = await read(`account/${(await keyOf("dave")).address}?asset=transactions`, /in place of/);
  assert.doesNotMatch(history, /lifted/);
});

test("a lifted freeze stays lifted when a later one has the same expiry", async () => {
  const until = new Date(Date.now() + 50 * 86_400_000).toISOString().replace(/\.\d+/, "");
  const first = freeze("bob", "First", until);
  await read(`tx/${first}`, /is in force/);
  const lift = freeze("bob", "Paid", 0);
  await waitForText(page, /This freeze of bob was lifted on/);
  await assertAccessible(page);
  freeze("bob", "Again", until);
  await assertStatus("First", `lifted on ${TIME}`, lift);
  await assertStatus("Again", "in force until");
});

test("an extended freeze is replaced, and one that runs out has expired", async () => {
  await assertStatus("Again", `replaced on ${TIME} by a later order, which extended its term from`, freeze("bob", "Extended", "90d"));
  freeze("carol", "Brief", "1d");
  mbi("localnet", "advance", "2d");
  await assertStatus("Brief", `expired on ${TIME}$`);
  await assertStatus("Brief", `expired on ${TIME}`, freeze("carol", "Renewed", "9d"));
  await assertAccessible(page);
});

test("every page about a freeze ends with the state of the account today", async () => {
  const orders = [freeze("dave", "Month", "40d"), freeze("dave", "Quarter", "90d")];
  run(`tx build ${order("dave", "Reduce", 0)} --out reduce.json`);
  run(`tx build ${order("dave", "Days", "10d")} --add-to reduce.json`);
  const shortening = run(`tx submit reduce.json ${AGENCIES} --yes --wait`).id;
  const [end] = (await read(`tx/${shortening}`, /is in force until/)).match(`until ${TIME}`);
  await read(`tx/${orders[0]}`, new RegExp(`extended its term .* Today the account is frozen ${end}`));
  await assertStatus("Reduce", "frozen again at once");

  const lift = freeze("dave", "Free", 0);
  for (const id of orders) await read(`tx/${id}`, /Today the account is not frozen, because its last freeze was lifted on/);
  await read(`tx/${shortening}`, /was lifted .* Today the account is not frozen\./);
  await read(`tx/${lift}`, /Today the account of dave is not frozen/);
  await assertStatus("Month", "replaced .* Today the account is not frozen", orders[1]);
});

test("a change of the network lifts the freeze of a new admin, if it gives powers", async () => {
  async function appoint(account, organisation) {
    const file = `${account}.json`;
    run(`network propose ${file} --organisation ${organisation} --admin ${(await keyOf(account)).address}`);
    run(`network approve ${file} --home localnet/nodes/gov-1 --yes`);
    return run(`network submit ${file} --from alice --yes --wait`).id;
  }
  await appoint("bob", "issuer");
  await assertStatus("Extended", "in force until");
  const lifting = freeze("alice", "Owner", "9d");
  const title = `--register gov-2/LAND --reference LOT-1 ${DOCUMENT} --owners alice\t1`;
  send(`register_title --from gov-2-admin ${title}`);
  assert.doesNotMatch(await read("asset/gov-2/LAND:LOT-1", /Cannot be transferred now: its owner is frozen/), /No charges/);
  await assertAccessible(page);
  freeze("alice", "Released", 0);
  await waitForText(page, /No charges or caveats/);
  await read(`tx/${lifting}`, /was lifted/);
  await assertStatus("Renewed", `lifted on ${TIME} by a change of the network`, await appoint("carol", "gov-2"));
});

test("the page of a hold says when it was lifted", async () => {
  const terms = `--owner alice --asset issuer/MYR --amount 1 --beneficiary bob --second carol ${DOCUMENT}`;
  const id = send(`order_hold --from gov-1-admin ${terms} --basis Hold --until 1d`);
  await read(`tx/${id}`, /This hold on assets of alice is in force/);
  const { events } = await client.request(`/v1/transactions/${id}`);
  send(`cancel_settlement --from gov-1-admin --settlement ${events[0].settlement}`);
  await waitForText(page, new RegExp(`This hold on assets of alice was lifted on ${TIME}`));
  await read("orders", new RegExp(`“Hold”\\s*lifted on ${TIME}`));
  await read(`settlement/${events[0].settlement}`, new RegExp(`Ended\\s*${TIME}`));
});

test("an organisation's name comes with its id where it vouches for something", async () => {
  await read(`account/${(await keyOf("carol")).address}`, /Sponsoring organisation\s*Land office \(gov-2\)/);
  await read("organisations", /granted by Financial regulator \(gov-1\)/);
  await read(`tx/${send(`attest_document --from gov-1-admin --organisation gov-1 ${DOCUMENT}`)}`, /\(gov-1\) attested/);
  assert.deepEqual(pageErrors, []);
});
