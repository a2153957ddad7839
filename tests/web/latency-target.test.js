// Opens the report and the comparison of a run with `--p99`.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { assertAccessible, closeBrowser, keyDirectory, nodeUrl, openPage, pageErrors } from "./browser.js";

after(closeBrowser);

const cwd = mkdtempSync(join(dirname(process.env.NETWORK), "latency-target-"));
const urlOf = (name) => pathToFileURL(join(cwd, name)).href;

function bench(...words) {
  const { status, stderr } = spawnSync(process.env.MBI, ["bench", ...words], { cwd, encoding: "utf8" });
  assert.equal(status, 0, stderr);
}

const load = ["--rate", "50", "--duration", "2", "--accounts", "10", "--p99", "60"];
bench("run", ...load, "--url", nodeUrl, "--key-dir", keyDirectory, "--report", "run");

/** Runs in the page. Counts the pixels that a canvas has in the light theme's red. */
function countRedPixels(canvas) {
  const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
  return data.filter((red, at) => at % 4 === 0 && red === 0xc0 && data[at + 1] === 0x2b).length;
}

test("the report gives the outcome, and draws a target that is far above every latency", async () => {
  // Two more steps give the report a curve, as after a search.
  const steps = `result.steps.unshift(...[1, 2].map((concurrency) =>
    ({ ...result.steps[0], concurrency, meets_target: concurrency === 1 })));`;
  const report = readFileSync(join(cwd, "run/report.html"), "utf8");
  writeFileSync(join(cwd, "curve.html"), report.replace("const { parameters,", `${steps} $&`));
  const page = await openPage(urlOf("curve.html"), { colorScheme: "light" });
  const text = await page.locator("body").innerText();
  assert.match(text, /Target: p99 within 60 s\s+met.*within 60 s was met: 0 of 100 transactions were late/s);
  assert.equal(await page.getByRole("row", { name: "missed the target" }).count(), 1);
  for (const medium of ["screen", "paper"]) {
    const charts = page.locator(`.${medium}-only canvas`);
    assert.ok((await charts.first().evaluate(countRedPixels)) > 200, `the curve on ${medium}`);
    assert.ok((await charts.last().evaluate(countRedPixels)) > 200, `the latency chart on ${medium}`);
  }
  assert.deepEqual(pageErrors, []);
  await page.close();
});

test("the comparison draws the target on the scale of the p99 chart", async () => {
  bench("compare", "run", "--report", "comparison.html");
  const page = await openPage(urlOf("comparison.html"), { viewport: { width: 320, height: 900 } });
  assert.match(await page.locator("main").innerText(), /run: p99 within 60 s was met in 1 of 1 run/);
  const track = await page.locator("section", { hasText: "p99 latency" }).locator(".track").boundingBox();
  const line = await page.locator(".target").boundingBox();
  assert.ok(Math.abs(line.x - (track.x + track.width)) < 2);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
  await assertAccessible(page);
  await page.close();
});
