// Drives WebKitGTK, which has Safari's engine, through the W3C WebDriver protocol.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { findFreePort } from "./localnet.js";

/** This only ends a hung test. */
const TIMEOUT_MS = 120_000;

async function waitUntil(description, condition) {
  const deadline = AbortSignal.timeout(TIMEOUT_MS);
  while (!(await condition())) {
    if (deadline.aborted) throw new Error(`WebKit: timed out waiting for ${description}`);
    await sleep(100);
  }
}

/** Start the driver on a virtual screen. It ends when its stdin closes, even if this process dies. */
function startDriver(port) {
  const directory = mkdtempSync(join(dirname(process.env.NETWORK), "webkit-"));
  const env = {
    ...process.env,
    XDG_CACHE_HOME: directory,
    XDG_DATA_HOME: directory,
    GDK_BACKEND: "x11",
    // Otherwise GTK may start a message bus, which would outlive the test.
    DBUS_SESSION_BUS_ADDRESS: "disabled:",
    WEBKIT_DISABLE_COMPOSITING_MODE: "1",
    ...(process.getuid() === 0 && { WEBKIT_DISABLE_SANDBOX_THIS_IS_DANGEROUS: "1" }),
  };
  const script = `WebKitWebDriver --port=${port} & read -r line; kill $!; wait`;
  const args = ["--auto-servernum", "--server-args=-screen 0 1400x1000x24", "sh", "-c", script];
  return spawn("xvfb-run", args, { env, detached: true, stdio: ["pipe", "ignore", "ignore"] });
}

/**
 * Start a browser that stops when the test ends.
 * @returns The functions `open(url, pattern)`, which waits until the page's main content matches,
 *   `evaluate(pageFunction)` and `setWidth(pixels)`.
 */
export async function startWebKit(context) {
  const port = findFreePort(1);
  const driver = startDriver(port);
  const exited = once(driver, "exit");
  let session = "";

  async function command(method, path, body) {
    const options = { method, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
    const { value } = await (await fetch(`http://127.0.0.1:${port}${session}${path}`, options)).json();
    if (value?.error) throw new Error(`WebKit: ${path}: ${value.error}: ${value.message}`);
    return value;
  }
  context.after(async () => {
    await command("DELETE", "").catch(() => null); // The browser also ends with its screen.
    driver.stdin.end();
    await exited;
  });
  await waitUntil("the driver", () => command("GET", "/status").catch(() => null));
  session = `/session/${(await command("POST", "/session", { capabilities: {} })).sessionId}`;
  await command("POST", "/timeouts", { script: TIMEOUT_MS });

  const evaluate = (pageFunction) =>
    command("POST", "/execute/sync", { script: `return (${pageFunction})()`, args: [] });
  async function open(url, pattern) {
    await command("POST", "/url", { url });
    const readMain = () => document.querySelector("main")?.textContent ?? "";
    await waitUntil(`${pattern} at ${url}`, async () => pattern.test(await evaluate(readMain)));
  }
  const setWidth = (width) => command("POST", "/window/rect", { width, height: 950 });
  return { open, evaluate, setWidth };
}
