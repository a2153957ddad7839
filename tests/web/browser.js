// Chromium, and pages that remember what goes wrong in them.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const { accounts, nodes } = JSON.parse(readFileSync(process.env.NETWORK));
export const keys = `${nodes[0].home}/../../accounts`;
export const home = nodes[0].http;
/** The same node by an address that is not this machine's: there, plain HTTP has no WebCrypto. */
export const far = home.replace("127.0.0.1", "192.0.2.1");
/** Errors of pages, and requests to anybody else. */
export const complaints = [];

const args = ["--no-sandbox", "--host-resolver-rules=MAP 192.0.2.1 127.0.0.1"];
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args });
export const end = () => browser.close();

export async function open(url, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, ...options });
  page.setDefaultTimeout(120_000); // This only ends a hung test.
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(url).origin) complaints.push(`asks ${request.url()}`);
  });
  await page.goto(url);
  return page;
}

/** Demand that what a page shows now is for everybody: wide and narrow, light and dark. */
export async function assertAccessible(page) {
  await page.evaluate(axe.source);
  for (const [width, colorScheme] of [[390, "dark"], [1440, "light"]]) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    const { violations } = await page.evaluate(() => axe.run(document, { resultTypes: ["violations"] }));
    assert.deepEqual(violations.map((one) => [one.id, one.nodes[0].html]), [], page.url());
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(overflow <= 0, `${page.url()} is ${overflow} pixels wider than ${width}`);
  }
}
