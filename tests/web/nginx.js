// Starts a small network behind a real nginx, which runs the configuration in deploy/nginx.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { request as httpRequest } from "node:http";
import { request as httpsRequest } from "node:https";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

export const PYTHON = join(dirname(process.env.MBI), "python");
export const USER = { username: "alice", password: "s3cret" };

const directory = mkdtempSync(join(tmpdir(), "mbi-nginx-"));
const children = [];
const run = (program, ...args) =>
  execFileSync(program, args, { cwd: "../..", encoding: "utf8", stdio: "pipe" });

const freePort = "from tests.cluster.cluster import free_port; print(free_port(3))";
const firstPort = Number(run(PYTHON, "-c", freePort));
/** The two nodes use the first twenty ports. */
export const ports = { root: 20, subPath: 21, plain: 22, shop: 23 };
for (const name of Object.keys(ports)) ports[name] += firstPort;

/** The shipped configuration, in front of the validator. */
export const rootUrl = `https://localhost:${ports.root}`;
/** The shipped configuration with a sub-path and a password, balancing over both nodes. */
export const subPathUrl = `https://localhost:${ports.subPath}/ledger`;
/** A bare `proxy_pass` without TLS. */
export const plainUrl = `http://127.0.0.1:${ports.plain}`;
/** Another website, which the nodes list in http.allowed_origins. */
export const shopUrl = `http://shop.example:${ports.shop}`;
export const certificateFile = join(directory, "mbi.crt");
export const keyDirectory = join(directory, "network", "accounts");

/** Replace text that must be present, so that a changed configuration cannot skip an edit. */
function edit(content, replacements) {
  for (const [from, to] of Object.entries(replacements)) {
    assert.ok(content.includes(from), `missing: ${from}`);
    content = content.replaceAll(from, () => to);
  }
  return content;
}

function start(program, args, environment) {
  const env = { ...process.env, ...environment };
  const child = spawn(program, args, { env, stdio: ["ignore", "ignore", "pipe"] });
  child.log = "";
  child.stderr.on("data", (data) => (child.log += data));
  children.push(child);
  return child;
}

async function waitForSuccess(url, child) {
  const status = () => call(url).then((response) => response.status, String);
  while ((await status()) !== 200) {
    assert.equal(child.exitCode, null, child.log);
    await sleep(50);
  }
}

async function startNodes() {
  const options = ["--validators=1", "--observers=1", `--port=${firstPort}`, "--json"];
  const networkDirectory = join(directory, "network");
  const init = run(process.env.MBI, "localnet", "init", "--dir", networkDirectory, ...options);
  const network = JSON.parse(init);
  for (const node of network.nodes) {
    const file = join(node.home, "config.toml");
    // The budget is generous, so that a slow machine does not cause rate limiting.
    const settings = [
      'trusted_proxies = ["127.0.0.1"]',
      `allowed_origins = ["${shopUrl}"]`,
      "cpu_percent = 100",
      "client_cpu_percent = 100",
    ];
    const replacements = { "[http]\n": `[http]\n${settings.join("\n")}\n` };
    writeFileSync(file, edit(readFileSync(file, "utf8"), replacements));
    node.process = start(PYTHON, ["-m", "node", "--home", node.home], { MBI_EXIT_WITH_PARENT: 1 });
  }
  for (const node of network.nodes) await waitForSuccess(`${node.http}/readyz`, node.process);
  return network;
}

/** Make the edits that the shipped configuration asks for, and return the complete nginx.conf. */
function configuration(nodes) {
  const servers = nodes.map((node) => `server ${new URL(node.http).host};`);
  const shipped = edit(readFileSync("../../deploy/nginx/mbi.conf", "utf8"), {
    "/etc/nginx/mbi.": `${directory}/mbi.`,
    "server_name node.example": "server_name localhost",
  });
  const atRoot = edit(shipped, {
    "listen 443": `listen 127.0.0.1:${ports.root}`,
    "server 127.0.0.1:26101;": servers[0],
  });
  const underSubPath = edit(shipped, {
    "listen 443": `listen 127.0.0.1:${ports.subPath}`,
    "server 127.0.0.1:26101;": servers.join("\n"),
    '"~^(?<mbi_rest>': '"~^/ledger(?<mbi_rest>',
    "location / {": "location /ledger/ {",
    "#auth_basic": "auth_basic",
    mbi_: "second_", // The two copies need different names.
  });
  const temporaryPaths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (name) => `${name}_temp_path ${directory}/${name};`,
  );
  return `
    daemon off;
    master_process off;
    pid ${directory}/nginx.pid;
    events {}
    http {
      access_log off;
      ${temporaryPaths.join("\n")}
      ${atRoot}
      ${underSubPath}
      server { listen 127.0.0.1:${ports.plain}; location / { proxy_pass ${nodes[0].http}; } }
      server { listen 127.0.0.1:${ports.shop}; default_type text/html; return 200 "Shop"; }
    }`;
}

/** Start the nodes and nginx. The result has the `accounts`, and the `nodes` with their `process`. */
export async function startAll() {
  const network = await startNodes();
  run(
    "openssl",
    ...["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost"],
    ...["-addext", "subjectAltName=DNS:localhost"],
    ...["-keyout", join(directory, "mbi.key"), "-out", certificateFile],
  );
  const passwordHash = run("openssl", "passwd", "-6", USER.password);
  writeFileSync(join(directory, "mbi.htpasswd"), `${USER.username}:${passwordHash}`);
  const file = join(directory, "nginx.conf");
  writeFileSync(file, configuration(network.nodes));
  // Debian installs nginx in a directory that is only on the PATH of root.
  const nginx = start("nginx", ["-c", file, "-e", "stderr"], {
    PATH: `${process.env.PATH}:/usr/sbin`,
  });
  await waitForSuccess(`${rootUrl}/readyz`, nginx);
  return network;
}

export async function stopAll() {
  const running = children.filter((child) => child.exitCode === null && child.pid);
  for (const child of running) child.kill("SIGKILL");
  await Promise.all(running.map((child) => once(child, "exit")));
  rmSync(directory, { recursive: true });
}

/**
 * Send a request with the user's password, and return the response once its headers have arrived.
 * Unlike `fetch`, this sends the path exactly as it is written. A body is sent in chunks.
 */
export async function open(url, { json, ...options } = {}) {
  const [, origin, path] = url.match(/^(\w+:\/\/[^/]+)(.*)$/);
  const isSecure = origin.startsWith("https:");
  const request = (isSecure ? httpsRequest : httpRequest)(origin, {
    path,
    family: 4,
    agent: false,
    auth: `${USER.username}:${USER.password}`,
    ca: isSecure ? readFileSync(certificateFile) : undefined,
    ...(json && { method: "POST", headers: { "Content-Type": "application/json" } }),
    ...options,
  });
  if (json) request.write(JSON.stringify(json));
  const [response] = await once(request.end(), "response");
  return response;
}

/** Send a request as `open` does, and return its `status`, `headers` and decoded `body`. */
export async function call(url, options) {
  const response = await open(url, options);
  const content = await text(response);
  const isJson = content && /json/.test(response.headers["content-type"]);
  const body = isJson ? JSON.parse(content) : content;
  return { status: response.statusCode, headers: response.headers, body };
}
