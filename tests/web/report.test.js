// Opens the benchmark's HTML report of a run that was stopped with Ctrl-C.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { assertPrintable, closeBrowser, keyDirectory, nodeUrl, openPage, pageErrors } from "./browser.js";

after(closeBrowser);

/** Interrupt a benchmark once it has run long enough for charts, and return the report's URL. */
async function interruptedReport() {
  const directory = join(dirname(process.env.NETWORK), "report");
  const load = ["--rate", "20", "--duration", "300", "--accounts", "10"];
  const places = ["--url", nodeUrl, "--key-dir", keyDirectory, "--report", directory];
  const bench = spawn(process.env.MBI, ["bench", "run", ...load, ...places], {
    stdio: ["ignore", "ignore", "pipe"],
  });
  bench.stderr.on("data", (text) => {
    if (!bench.killed && /\b([3-9]|\d\d+) s: [1-9]\d* succeeded/.test(text)) bench.kill("SIGINT");
  });
  await once(bench, "close");
  assert.equal(JSON.parse(readFileSync(join(directory, "result.json"))).verdict, "interrupted");
  return pathToFileURL(join(directory, "report.html")).href;
}

/** Runs in the page, and collects the texts that the charts draw. */
function recordChartLabels() {
  window.chartLabels = [];
  CanvasRenderingContext2D.prototype.fillText = function (text) {
    const { canvas, fillStyle: color, textBaseline } = this;
    window.chartLabels.push({ text, canvas, color, isOnTimeAxis: textBaseline === "top" });
  };
}

const reportUrl = await interruptedReport();

test("the report of an interrupted run gives its figures, and says what was not checked", async () => {
  const page = await openPage(reportUrl);
  assert.match(await page.locator("h1").innerText(), /^Partial result: .* per second \(workload: transfer\)$/);
  assert.match(await page.locator("#lead").innerText(), /interrupted/);
  const checks = await page.getByRole("row", { name: "Integrity checks" }).innerText();
  assert.match(checks, /incomplete: the run ended before the checks/);
  const started = await page.getByRole("row", { name: "Load started" }).innerText();
  assert.match(started, /\d{4}-\d\d-\d\dT[\d:.]+\+00:00, which is second 0/);

  await page.addInitScript(recordChartLabels);
  await page.reload();
  const labels = await page.evaluate(() => window.chartLabels);
  const ticks = labels.filter(({ text, isOnTimeAxis }) => isOnTimeAxis && /^\d/.test(text));
  assert.ok(ticks.length > 0);
  for (const { text } of ticks) assert.match(text, /^\d+$/);

  await page.emulateMedia({ colorScheme: "dark" });
  await page.reload();
  await assertPrintable(page);
  const printedColors = await page.evaluate(() =>
    window.chartLabels.filter(({ canvas }) => canvas.checkVisibility()).map(({ color }) => color),
  );
  assert.equal(printedColors[0], "#5a626e", "the axes have the light theme's grey");
  assert.deepEqual(pageErrors, []);
  await page.close();
});

/** Open a copy of the report in which these statements have changed the result. */
function openChanged(changes) {
  const file = new URL("changed.html", reportUrl);
  const page = readFileSync(new URL(reportUrl), "utf8").replace("const { parameters,", `${changes} $&`);
  writeFileSync(file, page);
  return openPage(file.href);
}

/** Runs in the page. Counts the separate marks, from left to right, that a canvas has in a color. */
function countMarks(canvas, color) {
  const hasColor = (x) => {
    const { data } = canvas.getContext("2d").getImageData(x, 0, 1, canvas.height);
    return data.some((_, at) => at % 4 === 0 && color.every((value, index) => data[at + index] === value));
  };
  const columns = Array.from({ length: canvas.width }, (_, x) => (hasColor(x) ? "#" : " ")).join("");
  return columns.trim().split(/ {20,}/).filter(Boolean).length;
}

test("the latency chart shows every value between gaps, and no line across them", async () => {
  const report = await openChanged(`result.time_series = [40, null, 50, null, null, 45, null, 60].map(
    (ms) => ({ ...result.time_series[0], latency_ms: { p50: ms, p99: ms } }));`);
  await report.emulateMedia({ colorScheme: "light" });
  await report.reload();
  const colors = { median: [0x1f, 0x5f, 0xd0], p99: [0xb4, 0x5a, 0x00] };
  for (const medium of ["screen", "paper"]) {
    const canvas = report.locator(`.${medium}-only canvas`).last();
    for (const [name, color] of Object.entries(colors)) {
      assert.equal(await canvas.evaluate(countMarks, color), 4, `${name} on ${medium}`);
    }
  }
  assert.deepEqual(pageErrors, []);
  await report.close();
});

test("the report shades the warm-up, says that it is not counted, and gives the verdict in words", async () => {
  const report = await openChanged(`result.verdict = "target_missed";
    result.measurement_window_s = [2, 10];
    result.time_series = Array(10).fill(result.time_series[0]);`);
  await report.emulateMedia({ colorScheme: "light" });
  await report.reload();
  const text = await report.locator("body").innerText();
  assert.match(text, /Verdict\s+target missed.*first 2 s, which are shaded, are the warm-up\. It is not counted.*including the warm-up/s);
  assert.doesNotMatch(text, /target_missed/);
  for (const chart of await report.locator("canvas").all()) {
    const share = await chart.evaluate((canvas) => {
      const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
      const shaded = data.filter((red, at) => at % 4 === 0 && red === 0xe4 && data[at + 1] === 0xe7);
      return shaded.length / (canvas.width * canvas.height);
    });
    assert.ok(share > 0.02 && share < 0.2, `${share} of the chart is grey`);
  }
  assert.deepEqual(pageErrors, []);
  await report.close();
});

test("the report says when a run is too short for charts", async () => {
  const report = await openChanged("result.time_series.length = 1;");
  assert.match(await report.locator("main").innerText(), /too short for charts/);
  await report.close();
});

test("a report with unsent transactions withholds the latency, and draws none", async () => {
  const report = await openChanged("result.transactions.unsent = 1234;");
  const text = await report.locator("body").innerText();
  assert.match(text, /Median latency\s+withheld.*Throughput over time.*1,234 never sent/s);
  assert.doesNotMatch(text, /Latency over time/);
  assert.deepEqual(pageErrors, []);
  await report.close();
});

test("the report gives its verdict where scripts are blocked", async () => {
  const page = await openPage(reportUrl, { javaScriptEnabled: false });
  const text = await page.locator("body").innerText();
  assert.match(text, /^Verdict: interrupted: the run .*\nThe figures need JavaScript\.$/);
  await page.close();
});
