// Opens the page of `mbi bench compare`, for variations of a result of release 0.3.0.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { assertAccessible, assertPrintable, closeBrowser, openPage, pageErrors } from "./browser.js";

after(closeBrowser);

const cwd = mkdtempSync(join(dirname(process.env.NETWORK), "comparison-"));
const released = JSON.parse(readFileSync("../releases/0.3.0-benchmark/result.json"));
const markup = `<img src=x onerror=alert(1)>&amp;$title${"W".repeat(60)}`;

/** Save a run in a new folder. */
function save(name, validators, changes) {
  const parameters = { ...released.parameters, validators, nodes: validators };
  const result = { ...released, verdict: "passed", reason: null, parameters, ...changes };
  mkdirSync(join(cwd, name), { recursive: true });
  writeFileSync(join(cwd, name, "result.json"), JSON.stringify(result));
}

save("five/1", 5, { throughput_per_s: 3000 });
save("five/2", 5, { throughput_per_s: 4000 });
save("five/3", 5, { throughput_per_s: 2000 });
save(markup, 7, { throughput_per_s: 1000, latency_ms: { p50: null, p99: null }, transactions: { unsent: 1 } });
save("<script>alert(1)", 7, { verdict: "interrupted" });
save("seven", 7, { throughput_per_s: 1000 });

/** Compare folders, and return the URL of the page whose name the command prints. */
function compare(report, ...folders) {
  const words = ["bench", "compare", ...folders, "--report", report];
  const { stderr } = spawnSync(process.env.MBI, words, { cwd, encoding: "utf8" });
  return pathToFileURL(join(cwd, stderr.match(/^report: (.*)$/m)[1])).href;
}

const url = compare("both", "five", markup, "<script>alert(1)");

for (const width of [320, 1440]) {
  test(`the bars are to scale, and the page fits ${width} pixels`, async () => {
    const page = await openPage(url, { viewport: { width, height: 900 } });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width);
    const chart = page.locator("section", { hasText: "Throughput" });
    assert.match(await chart.innerText(), /five\s+3,000 \(2,000 to 4,000\)\s+5 validators\s+<img.*1,000\s+7 validators/s);
    const label = await chart.locator("small").first().boundingBox();
    const nextLabel = await chart.locator(".name").last().boundingBox();
    const track = await chart.locator(".track").first().boundingBox();
    const gapAbove = track.y - (label.y + label.height);
    assert.ok(nextLabel.y - (track.y + track.height) > 3 * gapAbove, "a bar is closest to its own label");
    const shares = async (selector) => {
      const box = await chart.locator(selector).boundingBox();
      return [box.x, box.x + box.width].map((x) => Math.round((100 * (x - track.x)) / track.width));
    };
    assert.deepEqual(await shares(".bar:not(.marked)"), [0, 75]);
    assert.deepEqual(await shares(".range"), [50, 100]);
    assert.deepEqual(await shares(".bar.marked"), [0, 25]);
    assert.equal(await page.getByText("withheld").count(), 2);
    await page.close();
  });
}

test("the charts and their marks fit on one slide", async () => {
  const page = await openPage(compare("slide", "five", "seven"), { viewport: { width: 1280, height: 720 } });
  const { y, height } = await page.getByText("seven: only one run").boundingBox();
  assert.ok(y + height <= 720, `the marks end at ${y + height} px`);
  await page.close();
});

test("the names of folders stay text, and the page is accessible and printable", async () => {
  const page = await openPage(url);
  const text = await page.locator("main").innerText();
  assert.ok(text.includes(`${markup}: only one run`));
  assert.ok(text.includes("<script>alert(1)/result.json: it is partial"));
  assert.equal(await page.locator("img, script").count(), 0);
  await assertAccessible(page);
  await assertPrintable(page);
  assert.deepEqual(pageErrors, []);
  await page.close();
});
