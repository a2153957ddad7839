// Ten minutes of the first page under 500 payments a second, then a halt. Only on request: make web-test ARGS=load
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { complaints, end, home, keys, nodes, open } from "./browser.js";

const RATE = 500;
const MINUTES = 10;

const urls = nodes.filter((node) => node.chamber).flatMap((node) => ["--url", node.http]);
const report = join(dirname(process.env.NETWORK), "report");
const options = ["--rate", RATE, "--duration", 60 * (MINUTES + 2), "--key-dir", keys, "--report", report, ...urls];
const load = spawn(process.env.MBI, ["bench", "run", ...options], { stdio: "inherit" });
after(() => load.kill());
after(end);

const page = await open(home);
const tools = await page.context().newCDPSession(page);

/** Returns once so many more payments are final: the load is this test's clock. */
const afterPayments = (count) => page.evaluate((left) => new Promise((done) => {
  const stream = new EventSource("/v1/events?topics=blocks");
  stream.addEventListener("block", (event) => {
    left -= JSON.parse(event.data).transaction_count;
    if (left <= 0) done(stream.close());
  });
}), count);

// A second tab, without a cache, which notes when it first has transactions to show.
const visitor = await open("about:blank");
visitor.removeAllListeners("request"); // the first tab answers for who is asked
const visitorTools = await visitor.context().newCDPSession(visitor);
await visitor.addInitScript(() => new MutationObserver(() => {
  if (document.querySelector(".transactions li")) requestAnimationFrame(() => { window.shownMs ??= performance.now(); });
}).observe(document, { childList: true, subtree: true }));

async function loadMs() {
  await visitorTools.send("Network.clearBrowserCache");
  await visitor.goto(home);
  const ms = await (await visitor.waitForFunction(() => window.shownMs)).jsonValue();
  await visitor.goto("about:blank");
  return Math.round(ms);
}

/** Milliseconds from a key until the frame after it. */
async function keyMs() {
  const began = Date.now();
  await page.keyboard.press("/");
  await page.evaluate(() => new Promise(requestAnimationFrame));
  const ms = Date.now() - began;
  await page.keyboard.press("Escape");
  return ms;
}

async function memory() {
  await tools.send("HeapProfiler.collectGarbage");
  const { usedSize } = await tools.send("Runtime.getHeapUsage");
  const counters = await tools.send("Memory.getDOMCounters");
  return { heapKiB: Math.round(usedSize / 1024), domNodes: counters.nodes };
}

test("the first page loads, answers and does not grow", { timeout: 2 * MINUTES * 60_000 }, async () => {
  const minutes = [];
  await afterPayments(5 * RATE); // the accounts are funded, and the load is signed
  while (minutes.length < MINUTES) {
    const began = Date.now();
    await afterPayments(60 * RATE);
    const rate = Math.round(60_000 * RATE / (Date.now() - began));
    minutes.push({ rate, keyMs: await keyMs(), ...await memory(), loadMs: await loadMs() });
    console.log(JSON.stringify(minutes.at(-1)));
  }
  assert.deepEqual(minutes.filter((one) => one.loadMs >= 1000 || one.keyMs >= 200), []);
  for (const name of ["heapKiB", "domNodes"]) {
    const least = (some) => Math.min(...some.map((one) => one[name])); // a single look may fall into a drawing
    assert.ok(least(minutes.slice(-3)) < 1.2 * least(minutes.slice(1, 4)), name);
  }
  assert.deepEqual(complaints, []);
});

test("a halt is seen, with who is missing", async () => {
  for (const { pid } of nodes.filter((node) => node.chamber === "commercial")) process.kill(pid, "SIGKILL");
  await page.locator(".reason", { hasText: /com-1.*com-2/ }).waitFor();
  assert.equal(await page.locator(".state").textContent(), "Halted");
});
