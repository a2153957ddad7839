// Starts local networks for the tests that need a chain of their own.
import { execFileSync } from "node:child_process";
import { createPrivateKey } from "node:crypto";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Client, newKey } from "../../clients/js/mbi.js";

/** Return the first of the ports for this many nodes, as text. */
export function findFreePort(nodeCount) {
  const program = `from tests.cluster.cluster import free_port; print(free_port(${nodeCount}))`;
  const python = join(dirname(process.env.MBI), "python");
  return execFileSync(python, ["-c", program], { cwd: "../..", encoding: "utf8" }).trim();
}

/**
 * Start a network of one validator. With `retentionS`, it prunes its blocks, and an observer at
 * `archiveUrl` keeps them. `after` is the hook that stops the network. The result's `mbi` runs a
 * command in its directory.
 */
export function startLocalnet(after, { retentionS } = {}) {
  const cwd = mkdtempSync(join(dirname(process.env.NETWORK), "localnet-"));
  const port = findFreePort(3);
  const url = `http://127.0.0.1:${Number(port) + 1}`;
  const archiveUrl = `http://127.0.0.1:${Number(port) + 11}`;
  const keys = join(cwd, "localnet", "accounts");
  const env = { ...process.env, MBI_NODE: url, MBI_KEYS: keys };
  const mbi = (...args) => execFileSync(process.env.MBI, args, { cwd, env, stdio: "pipe", encoding: "utf8" });
  mbi("localnet", "init", "--validators", "1", "--observers", retentionS ? "1" : "0", "--port", port);
  if (retentionS) {
    const file = join(cwd, "localnet/nodes/gov-1/config.toml");
    const table = "[storage]\n";
    writeFileSync(file, readFileSync(file, "utf8").replace(table, `${table}retention_s = ${retentionS}\n`));
  }
  after(() => mbi("localnet", "stop"));
  mbi("localnet", "start");

  const client = new Client(url, { development: true });
  function keyOf(name) {
    const { d: seed } = createPrivateKey(readFileSync(`${keys}/${name}.pem`)).export({ format: "jwk" });
    return newKey(Buffer.from(seed, "base64url").toString("hex"));
  }
  async function send(name, operations, options) {
    const key = await keyOf(name);
    return client.send(key, key.address, operations, options);
  }
  return { url, archiveUrl, client, mbi, keyOf, send };
}
