// The entry point of the explorer: the header, the footer, routing and keyboard shortcuts.
//
// The explorer is a single-page application that reads the node's public HTTP API. It uses Preact
// with htm templates, so it needs no build step. htm drops whitespace that contains a line break
// next to a tag or a ${value}; write ${" "} where such a space is needed.
//
// Links have no leading slash. They are relative to the <base> element, so they also work when a
// proxy serves the node under a sub-path.
import { html, render, useState } from "./vendor/preact-htm.js";
import { ROOT_PATH, failedLoads, firstLoads } from "./api.js";
import { nowMs } from "./clock.js";
import { TIME_ZONE, asSentence, formatDateTime, formatNumber } from "./format.js";
import { followNode, live, useLive } from "./live.js";
import { Search } from "./search.js";
import { enterVisit } from "./visit.js";

/**
 * Maps the first segment of a URL path to the module in pages/ that renders it. The server must
 * know the same segments: see PAGE_NAMES in node/http/routes/explorer.py.
 */
const PAGE_MODULES = {
  "": "overview",
  tx: "transaction",
  transactions: "transactions",
  account: "account",
  block: "block",
  blocks: "blocks",
  asset: "asset",
  assets: "assets",
  title: "asset",
  settlement: "settlement",
  orders: "orders",
  organisations: "organisations",
  validators: "organisations",
  developers: "developers",
  problems: "problem",
  verify: "verify",
};
/** The pages whose id is a hash or an address. The API accepts those only in lower case. */
const LOWER_CASE_ID_PAGES = ["tx", "account", "block", "settlement"];

// --- Header and footer ---------------------------------------------------------------------------

const MENU = [
  { href: "", label: "Overview" },
  { href: "assets", label: "Assets" },
  { href: "transactions", label: "Transactions" },
  { href: "blocks", label: "Blocks" },
  { href: "organisations", label: "Organisations" },
  { href: "orders", label: "Orders" },
  { href: "verify", label: "Verify" },
  { href: "developers", label: "Developers" },
];

/** The label and the CSS class (`tone`) for each `state` of /v1/consensus. */
const NETWORK_STATES = {
  finalizing: { tone: "good", label: "Finalizing" },
  ready: { tone: "good", label: "Ready" },
  starting: { tone: "", label: "Starting" },
  catching_up: { tone: "", label: "Catching up" },
  quarantined: { tone: "", label: "Not voting yet" },
  awaiting_start: { tone: "", label: "Not started yet" },
  key_missing: { tone: "bad", label: "Not voting" },
  needs_snapshot: { tone: "bad", label: "Needs a snapshot" },
  cut_off: { tone: "bad", label: "Cut off" },
  clock_wrong: { tone: "bad", label: "Clock error" },
  disk_stalled: { tone: "bad", label: "Disk error" },
  no_quorum: { tone: "bad", label: "No quorum" },
  stalled: { tone: "bad", label: "Stalled" },
  halted: { tone: "bad", label: "Node halted" },
};

/**
 * How long the status label still shows "Finalizing" after a block. This keeps the label from
 * flickering between blocks.
 */
const RECENT_BLOCK_MS = 5000;

/** Return the `tone` and `label` of the status indicator, and a `reason` if something is wrong. */
function describeNetwork({ network, blocks, isStale, updatedMs }) {
  if (isStale) {
    const age = updatedMs ? `This page shows the state of ${formatDateTime(updatedMs)}. ` : "";
    const reason = `The node is not responding. ${age}Reconnecting…`;
    return { tone: "bad", label: "Disconnected", reason };
  }
  if (!network) return { tone: "", label: "Loading" };
  const hasRecentBlock = nowMs() - (blocks[0]?.time_ms ?? 0) < RECENT_BLOCK_MS;
  const state = network.state === "ready" && hasRecentBlock ? "finalizing" : network.state;
  return { ...NETWORK_STATES[state], reason: asSentence(network.reason) };
}

const INCOMPLETE_NOTICE =
  "Part of this page could not be loaded, so it is missing or out of date. Trying again…";
const CHAIN_CHANGE_NOTICE =
  "The node now serves a different chain, for example because the network was reset. " +
  "This page shows the new chain.";

/** The notice of a different chain stays until the user goes to another page. */
let acknowledgedChainChanges = 0;

/** A development network's clock counts as moved if it is at least this far ahead. */
const MOVED_CLOCK_MS = 60_000;

function Header({ path }) {
  const state = useLive();
  const isClockMoved = nowMs() - Date.now() >= MOVED_CLOCK_MS;
  const clockNotice = `The clock of this development network shows ${formatDateTime(nowMs())}.`;
  const { tone, label, reason } = describeNetwork(state);
  const [latestBlock] = state.blocks;
  const isIncomplete = failedLoads.size > 0 && !state.isStale;
  const hasChainChanged = state.chainChanges > acknowledgedChainChanges;
  const renderMenuItem = (item) =>
    html`<a href=${item.href} aria-current=${item.href === path ? "page" : null}>${item.label}</a>`;
  return html`
    <a class="skip-link button" href="${path}#content" onClick=${skipToContent}>Skip to content</a>
    <header class="site-header">
      <div>
        <${Brand} status=${state.status} />
        <${Search} navigate=${navigate} />
        <div role="status"><p class="state ${tone}">${label}</p></div>
        ${latestBlock && html`<${LatestHeight} height=${latestBlock.height} />`}
        <nav class="menu" aria-label="Main">${MENU.map(renderMenuItem)}</nav>
      </div>
      ${reason && html`<p class="reason ${tone}">${reason}</p>`}
      ${isClockMoved && html`<p class="reason">${clockNotice}</p>`}
      ${isIncomplete && html`<p class="reason bad" role="alert">${INCOMPLETE_NOTICE}</p>`}
      ${hasChainChanged && html`<p class="reason" role="alert">${CHAIN_CHANGE_NOTICE}</p>`}
    </header>`;
}

/** Move the focus to the content. Following the link would drop the query of the page's URL. */
function skipToContent(event) {
  event.preventDefault();
  document.getElementById("content").focus();
}

function Brand({ status }) {
  return html`<a class="brand" href="./" title=${status?.network}>
    <svg viewBox="0 0 26 16" aria-hidden="true">
      <rect class="government" x="1" y="1" width="14" height="14" rx="2" />
      <circle class="commercial" cx="18" cy="8" r="7" />
    </svg>
    <span>${status?.network ?? "Explorer"}</span>
    ${status?.dev && html`<span class="badge">dev<span class="wide-only">elopment</span></span>`}
  </a>`;
}

function LatestHeight({ height }) {
  const text = formatNumber(height);
  return html`<a class="height" href="block/${height}" aria-label="Latest block, ${text}">
    ${text}
  </a>`;
}

/** The themes, each with its value for the CSS property `color-scheme`. */
const THEMES = [
  { scheme: "light dark", label: "System" },
  { scheme: "light", label: "Light" },
  { scheme: "dark", label: "Dark" },
];

const historyNote = (status) => `History begins at block ${formatNumber(status.first_height)}`;

function Footer() {
  const { status } = useLive();
  // theme.js has already applied the saved theme, if there is one.
  const root = document.documentElement;
  const [activeScheme, setActiveScheme] = useState(root.style.colorScheme || "light dark");

  function selectTheme(scheme) {
    root.style.colorScheme = scheme;
    setActiveScheme(scheme);
    try {
      localStorage.setItem("theme", scheme);
    } catch {
      // Storage is blocked or full, so the theme lasts only until the document is reloaded.
    }
  }
  const renderThemeButton = ({ scheme, label }) => html`
    <button
      class="button quiet"
      type="button"
      aria-pressed=${String(scheme === activeScheme)}
      onClick=${() => selectTheme(scheme)}
    >
      ${label}
    </button>`;

  return html`<footer class="site-footer">
    <div>
      <span>Served by node ${status?.name}, version ${status?.version}</span>
      ${status?.first_height > 0 && html`<span>${historyNote(status)}</span>`}
      <span>Time zone: ${TIME_ZONE}</span>
      <span role="group" aria-label="Theme">${THEMES.map(renderThemeButton)}</span>
    </div>
  </footer>`;
}

// --- Routing -------------------------------------------------------------------------------------

/**
 * The whole document. The page component receives the parts of the path as properties: for
 * asset/issuer/MYR, `pageName` is "asset" and `id` is "issuer/MYR". For another visit, on a different
 * chain, and when the node halts because its ledger may be wrong, the page gets a new key, which
 * discards its data.
 */
function App({ path, visitId, Page }) {
  const { isStale, chainChanges, network } = useLive();
  const pageKey = `${chainChanges} ${network?.state === "halted"} ${visitId}`;
  const [pageName, ...idSegments] = path.split("/").map(decodeSegment);
  const typedId = idSegments.join("/");
  const id = LOWER_CASE_ID_PAGES.includes(pageName) ? typedId.toLowerCase() : typedId;
  return html`
    <${Header} path=${path} />
    <main id="content" class=${isStale ? "stale" : ""} tabindex="-1">
      <${Page} key=${pageKey} pageName=${pageName} id=${id} />
    </main>
    <${Footer} />`;
}

function decodeSegment(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // The page reports that no object has this malformed id.
  }
}

/**
 * Replaces a page whose module could not be downloaded. A browser does not repeat a failed import,
 * so the whole document is reloaded as soon as the node responds again.
 */
function UnreachablePage() {
  const { updatedMs } = useLive();
  const [failedAtUpdateMs] = useState(updatedMs);
  if (updatedMs !== failedAtUpdateMs) location.reload();
  return html`
    <h1>This page could not be loaded</h1>
    <p class="lead">It will appear as soon as the node responds.</p>`;
}

/** Return the path of a link or of `location`, relative to the home page. */
const relativePath = ({ pathname }) => pathname.slice(ROOT_PATH.length);

/** Return the name of the module that renders a relative path, or null if the path is unknown. */
function pageModule(path) {
  const [name] = path.split("/");
  return Object.hasOwn(PAGE_MODULES, name) ? PAGE_MODULES[name] : null;
}

/** No path begins or ends with a slash, but people and programs add one to a link. */
function removeOuterSlashes() {
  const path = relativePath(location);
  const trimmed = path.replace(/^\/+|\/+$/g, "");
  if (trimmed === path) return;
  history.replaceState(history.state, "", ROOT_PATH + trimmed + location.search + location.hash);
}

/** The visit on display, or null while its page is still loading and is not scrolled into place. */
let placedVisit = null;

/** Render the page for the current URL. A page's module is downloaded when it is first needed. */
async function renderCurrentPage() {
  removeOuterSlashes();
  const path = relativePath(location);
  const moduleName = pageModule(path) ?? "problem";
  const Page = await import(`./pages/${moduleName}.js`).then(
    (module) => module.default,
    () => UnreachablePage,
  );
  if (path !== relativePath(location)) return; // The user navigated away during the download.
  if (placedVisit) placedVisit.scrollY = scrollY;
  const visit = enterVisit();
  render(html`<${App} path=${path} visitId=${visit.id} Page=${Page} />`, document.body);
  scrollIntoPlace(visit);
}

/**
 * Scroll to where the user left the page, or else to the element that the URL's fragment names. The
 * browser cannot do that by itself, because the page is empty until its data has arrived.
 */
async function scrollIntoPlace(visit) {
  placedVisit = null;
  scrollTo(0, 0);
  do {
    await new Promise(requestAnimationFrame);
    if (history.state?.visitId !== visit.id) return;
  } while ((firstLoads.size > 0 || !live.status) && scrollY === 0);
  placedVisit = visit;
  if (scrollY > 0) return; // The user has scrolled in the meantime.
  if (visit.scrollY !== null) scrollTo(0, visit.scrollY);
  else document.querySelector(`main [id="${CSS.escape(location.hash.slice(1))}"]`)?.scrollIntoView();
}

/** Go to another page without reloading the document. */
async function navigate(href) {
  acknowledgedChainChanges = live.chainChanges;
  const focusedBefore = document.activeElement;
  history.pushState(null, "", href);
  await renderCurrentPage();
  // During the download, the user may have moved on, for example to type in the search field.
  if (![focusedBefore, document.body].includes(document.activeElement)) return;
  // Moving the focus makes a screen reader continue with the new content.
  document.getElementById("content").focus({ preventScroll: true });
}

/** Handle ordinary clicks on links to explorer pages. The browser handles all other clicks. */
function onClick(event) {
  const link = event.target.closest("a[href]");
  if (link?.origin !== location.origin) return;
  const isPlainClick = event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey;
  const opensElsewhere = link.hasAttribute("download") || link.target;
  const isExplorerPage = pageModule(relativePath(link)) !== null;
  if (!isPlainClick || opensElsewhere || !isExplorerPage || event.defaultPrevented) return;
  event.preventDefault();
  navigate(link.pathname + link.hash);
}

/** Handle the shortcuts: "/" focuses the search field, and the arrow keys step through blocks. */
function onKeyDown(event) {
  const isTyping = event.target.matches("input, select, textarea");
  const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
  if (isTyping || hasModifier) return;
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector(".search input").focus();
  }
  if (event.key === "ArrowLeft") document.querySelector("[rel=prev]")?.click();
  if (event.key === "ArrowRight") document.querySelector("[rel=next]")?.click();
}

/** Copy the page's heading to the browser tab. The heading can change whenever data arrives. */
function updateTitle() {
  const heading = document.querySelector("h1")?.textContent ?? "Explorer";
  const title = `${heading} · ${live.status?.network ?? ""}`;
  if (document.title !== title) document.title = title;
}

new MutationObserver(updateTitle).observe(document.body, {
  childList: true,
  characterData: true,
  subtree: true,
});
history.scrollRestoration = "manual";
addEventListener("popstate", renderCurrentPage);
document.addEventListener("click", onClick);
document.addEventListener("keydown", onKeyDown);

// The node sends a relative base, which would be wrong after navigating to a page of another depth.
document.querySelector("base").href = ROOT_PATH;
renderCurrentPage();
followNode();
