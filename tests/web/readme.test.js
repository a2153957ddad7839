// Runs the commands of the README and of the local network guide, except those for Docker, in a
// fresh clone while `make dev` runs.
import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { closeBrowser, nodes, openPage } from "./browser.js";

const clone = join(dirname(process.env.NETWORK), "clone");
execSync(`git clone --quiet ../.. '${clone}'`);

// The README's ports may be in use, so they are all shifted by the same offset.
const port = Number(new URL(nodes[0].http).port) + 99;
const shiftPorts = (text) => text.replace(/\b26\d{3}\b/g, (match) => match - 26100 + port);
const read = (page) => shiftPorts(readFileSync(join(clone, page), "utf8"));
const sectionOf = (page, heading) => page.split("\n## ").find((text) => text.startsWith(heading));
const blocksOf = (text) => [...text.matchAll(/```sh\n(.*?)\n```/gs)].map(([, block]) => block);

const readme = read("README.md");
const section = sectionOf(readme, "Your first payment");
const [first, overHttp] = blocksOf(section);
const guide = read("docs/local-network.md");
const [second] = blocksOf(sectionOf(guide, "A network that keeps its data"));
const env = {
  ...process.env,
  MAKEFLAGS: "",
  ARGS: `--port ${port}`,
  MBI_NODE: shiftPorts("http://127.0.0.1:26101"),
};

const [exportKeys, ...payment] = first.split("\n");
const dev = spawn("exec make dev", {
  cwd: clone,
  env,
  shell: true,
  detached: true,
  stdio: ["ignore", "pipe", "inherit"],
});
const ended = once(dev, "close");
let banner = "";
const ready = new Promise((resolve) =>
  dev.stdout.on("data", (text) => {
    banner += text;
    if (banner.includes("Open http")) resolve();
  }),
);

after(closeBrowser);
after(() => {
  process.kill(-dev.pid, "SIGINT");
  return ended;
});

/** Run shell commands as the reader would in a second terminal, and return their output. */
function runInTerminal(lines) {
  const keys = exportKeys.replace(/MBI_KEYS=\S+/, banner.match(/MBI_KEYS=\S+/)[0]);
  return execSync(`set -e\n${keys}\n${lines}`, {
    cwd: clone,
    env,
    encoding: "utf8",
    stdio: "pipe",
  });
}

test("the quick-start commands make a payment that appears in the explorer", async () => {
  assert.equal(first.split("\n").length, 3);
  await Promise.race([ready, ended]);
  const [address] = runInTerminal(payment.join("\n")).match(/mbi1\w+/);
  const page = await openPage(section.match(/<(http.*?)>/)[1]);
  await page
    .getByRole("listitem")
    .filter({ hasText: /paid 12\.50 issuer\/MYR to bob/ })
    .getByRole("link", { name: "paid" })
    .click();
  await page.getByText("Final", { exact: true }).waitFor();
  assert.equal(await page.locator("h1 a").first().getAttribute("href"), `account/${address}`);
  await page.close();
});

test("equal payments appear on the overview without scrolling, each with its own id", async () => {
  const page = await openPage(env.MBI_NODE, { viewport: { width: 1440, height: 900 } });
  const lastCard = page.locator(".uses li").nth(7);
  await lastCard.waitFor();
  const pay = ".venv/bin/mbi --json tx send --from alice --to bob --asset issuer/MYR --amount 1";
  const ids = [1, 2].map(() => JSON.parse(runInTerminal(pay)).id);
  const rows = ids.map((id) => page.locator(".transactions li", { hasText: id.slice(0, 8) }));
  for (const element of [...rows, lastCard]) {
    const { y, height } = await element.boundingBox();
    assert.ok(y + height <= 900, `"${await element.innerText()}" ends at ${y + height} px`);
  }
  assert.equal(await page.evaluate(() => scrollY), 0);
  await page.close();
});

test("the links that make dev prints lead to the sample economy", async () => {
  const expected = {
    "A bond": /Sample Pension Fund/,
    Land: /Sample Bank/,
    "The bill of lading": /Sample Foods/,
    "E-money": /Sample Wallet/,
    "A court order": /Sample High Court/,
    "A certificate": /download the sample certificate/,
  };
  for (const [description, text] of Object.entries(expected)) {
    const page = await openPage(banner.match(new RegExp(`  ${description}.*\\n +(http.*)`))[1]);
    await page.locator("main", { hasText: text }).waitFor();
    await page.close();
  }
});

test("the overview has a card for each use, and holders are listed by amount", async () => {
  const page = await openPage(env.MBI_NODE);
  const cards = page.locator(".uses li");
  await cards.nth(7).waitFor();
  const bondCard = cards.filter({ hasText: "Bonds and other securities" });
  assert.match(await bondCard.innerText(), /delivered to Sample Pension Fund/);
  assert.match(await cards.filter({ hasText: "sandbox" }).innerText(), /granted to Sample Wallet/);
  await page.getByRole("link", { name: "Regulatory sandbox" }).click();
  const limits = await page.locator("aside section", { hasText: "Trial ends" }).innerText();
  assert.match(limits, /at most 50,000\.00 .*at most 20 authorisations, 2 used/s);

  await page.goto(`${env.MBI_NODE}/asset/sample-railway/BOND`);
  await page.getByText("These are all holders").waitFor();
  const amounts = await page.locator("td.number").allTextContents();
  assert.deepEqual(
    amounts.map((text) => text.trim()),
    ["5,000", "62.50%", "3,000", "37.50%"],
  );
  await page.close();
});

test("the HTTP example makes a payment", () =>
  assert.match(runInTerminal(overHttp), /"status":"finalized"/));

test("the example of a second network runs alongside the first network", (context) => {
  context.after(() => runInTerminal(".venv/bin/mbi localnet stop --dir demo"));
  assert.match(runInTerminal(second), /com-1.*stopped.*INTACT.*transactions +1\n/s);
});

test("the benchmark runs alongside the first network", () =>
  assert.match(runInTerminal(readme.match(/`(make bench ARGS.*?)`/)[1]), /checks\s+passed/));
