// A benchmark of the overview page: ten minutes at 500 payments per second.
// It runs only on request, with `make web-test ARGS=load`.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { pageErrors, closeBrowser, nodeUrl, keyDirectory, nodes, openPage } from "./browser.js";

const RATE = 500;
const MINUTES = 10;

const urls = nodes.filter((node) => node.chamber).flatMap((node) => ["--url", node.http]);
const report = join(dirname(process.env.NETWORK), "load-report");
const options = [
  "--rate",
  RATE,
  "--duration",
  60 * (MINUTES + 2),
  "--key-dir",
  keyDirectory,
  "--report",
  report,
  ...urls,
];
const load = spawn(process.env.MBI, ["bench", "run", ...options], { stdio: "inherit" });
after(() => load.kill());
after(closeBrowser);

const page = await openPage(nodeUrl);
const devTools = await page.context().newCDPSession(page);

/** Wait until `count` more payments are final. The test measures its progress in payments. */
const waitForPayments = (count) =>
  page.evaluate(
    (remaining) =>
      new Promise((done) => {
        const stream = new EventSource("/v1/events?topics=blocks");
        stream.addEventListener("block", (event) => {
          remaining -= JSON.parse(event.data).transaction_count;
          if (remaining <= 0) done(stream.close());
        });
      }),
    count,
  );

// A second tab acts as a first-time visitor, and records when it first displays transactions.
const visitor = await openPage("about:blank");
visitor.removeAllListeners("request"); // The first tab already checks for cross-origin requests.
const visitorDevTools = await visitor.context().newCDPSession(visitor);
await visitor.addInitScript(() =>
  new MutationObserver(() => {
    if (document.querySelector(".transactions li"))
      requestAnimationFrame(() => {
        window.shownMs ??= performance.now();
      });
  }).observe(document, { childList: true, subtree: true }),
);

/** Measure how long the overview takes to load with an empty cache, in milliseconds. */
async function loadMs() {
  await visitorDevTools.send("Network.clearBrowserCache");
  await visitor.goto(nodeUrl);
  const ms = await (await visitor.waitForFunction(() => window.shownMs)).jsonValue();
  await visitor.goto("about:blank");
  return Math.round(ms);
}

/** Measure the time from a key press to the next frame, in milliseconds. */
async function keyMs() {
  const startMs = Date.now();
  await page.keyboard.press("/");
  await page.evaluate(() => new Promise(requestAnimationFrame));
  const ms = Date.now() - startMs;
  await page.keyboard.press("Escape");
  return ms;
}

async function memory() {
  await devTools.send("HeapProfiler.collectGarbage");
  const { usedSize } = await devTools.send("Runtime.getHeapUsage");
  const counters = await devTools.send("Memory.getDOMCounters");
  return { heapKiB: Math.round(usedSize / 1024), domNodes: counters.nodes };
}

test(
  "the overview stays responsive under load and does not leak memory",
  { timeout: 2 * MINUTES * 60_000 },
  async () => {
    const minutes = [];
    await waitForPayments(5 * RATE); // Skip the benchmark's set-up phase.
    while (minutes.length < MINUTES) {
      const startMs = Date.now();
      await waitForPayments(60 * RATE);
      const rate = Math.round((60_000 * RATE) / (Date.now() - startMs));
      minutes.push({ rate, keyMs: await keyMs(), ...(await memory()), loadMs: await loadMs() });
      console.log(JSON.stringify(minutes.at(-1)));
    }
    assert.deepEqual(
      minutes.filter((minute) => minute.loadMs >= 1000 || minute.keyMs >= 200),
      [],
    );
    for (const name of ["heapKiB", "domNodes"]) {
      // Compare minimums, because a single sample can be taken in the middle of a redraw.
      const least = (samples) => Math.min(...samples.map((sample) => sample[name]));
      assert.ok(least(minutes.slice(-3)) < 1.2 * least(minutes.slice(1, 4)), name);
    }
    assert.deepEqual(pageErrors, []);
  },
);
