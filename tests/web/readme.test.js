// The README, but for its containers, as its reader goes through it: in a fresh clone, while `make dev` runs on.
import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { end, nodes, open } from "./browser.js";

const clone = join(dirname(process.env.NETWORK), "clone");
execSync(`git clone --quiet ../.. '${clone}'`);

// The README's ports may be in use, so all of them move by the same distance.
const port = Number(new URL(nodes[0].http).port) + 99;
const moved = (text) => text.replace(/\b26\d{3}\b/g, (found) => found - 26100 + port);
const readme = moved(readFileSync(join(clone, "README.md"), "utf8"));
const section = readme.split("\n## ").find((one) => one.startsWith("Your first payment"));
const [first, overHttp, second] = [...section.matchAll(/```sh\n(.*?)\n```/gs)].map(([, block]) => block);
const env = { ...process.env, MAKEFLAGS: "", VENV: ".venv", ARGS: `--port ${port}`, MBI_NODE: moved("http://127.0.0.1:26101") };

const [makeDev, exportKeys, ...payment] = first.split("\n");
const dev = spawn(`exec ${makeDev}`, { cwd: clone, env, shell: true, detached: true, stdio: ["ignore", "pipe", "inherit"] });
const ended = once(dev, "close");
let banner = "";
const ready = new Promise((resolve) => dev.stdout.on("data", (text) => {
  banner += text;
  if (banner.includes("Open http")) resolve();
}));

after(end);
after(() => {
  process.kill(-dev.pid, "SIGINT");
  return ended;
});

/** What the second terminal shows. */
function typed(lines) {
  const keys = exportKeys.replace(/MBI_KEYS=\S+/, banner.match(/MBI_KEYS=\S+/)[0]);
  return execSync(`set -e\n${keys}\n${lines}`, { cwd: clone, env, encoding: "utf8", stdio: "pipe" });
}

test("four commands lead to one's own payment in the explorer", async () => {
  assert.equal(first.split("\n").length, 4);
  await Promise.race([ready, ended]);
  const [address] = typed(payment.join("\n")).match(/mbi1\w+/);
  const page = await open(section.match(/<(http.*?)>/)[1]);
  await page.getByRole("listitem").filter({ hasText: /paid bob\s+MYR 12\.50/ }).getByRole("link", { name: "paid" }).click();
  await page.getByText("Final", { exact: true }).waitFor();
  assert.equal(await page.locator("h1 a").first().getAttribute("href"), `/account/${address}`);
  await page.close();
});

test("a program pays over HTTP", () => assert.match(typed(overHttp), /"status":"finalized"/));

test("a second network runs beside the first", (context) => {
  context.after(() => typed(".venv/bin/mbi localnet stop demo"));
  assert.match(typed(second), /com-1.*stopped/);
});

test("so does the benchmark", () => assert.match(typed(readme.match(/`(make bench.*?)`/)[1]), /checks\s+passed/));
