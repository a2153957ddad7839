// The shell around every page: where one is, how the network is, and the way to anything by its name.
import { html, render, useRef, useState } from "./vendor/preact-htm.js";
import { ask, follow, live, useLive } from "./live.js";
import { Missing, asSentence, copyText, number, when } from "./components.js";

/** For the first part of a path, the module in pages/ that draws it; each is loaded when it is first shown. */
const PAGES = {
  "": "overview", tx: "transaction", account: "account", block: "block", asset: "asset", title: "asset",
  settlement: "settlement", orders: "orders", organisations: "organisations", validators: "organisations",
  developers: "developers", problems: "problem",
};
const MENU = [["/", "Overview"], ["/organisations", "Organisations"],
  ["/orders", "Orders"], ["/developers", "Developers"]];
const BUSY_MS = 5000;
const STATES = {
  finalising: ["good", "Finalising"], ready: ["good", "Ready"], catching_up: ["", "Catching up"],
    halted: ["bad", "Halted"],
  clock_wrong: ["bad", "Clock wrong"],
};

/** What the network is in one word, and why if it is not well. */
function stateOf({ network, isStale, heard, blocks }) {
  if (isStale && heard) return ["", "No news", `What you see is from ${when(heard)}. Trying again.`];
  if (!network) return ["", "Loading", null];
  // Between two blocks there is no work for a moment: the word does not change for that.
  const isBusy = network.state === "ready" && Date.now() - (blocks[0]?.time_ms ?? 0) < BUSY_MS;
  return [...STATES[isBusy ? "finalising" : network.state], network.reason && asSentence(network.reason)];
}

function Shell({ path }) {
  const now = useLive();
  const [kind, word, reason] = stateOf(now);
  const height = now.blocks[0]?.height;
  return html`
    <a class="skip button" href="#content">Skip to content</a>
    <header class="shell"><div>
      <a class="brand" href="/" title=${now.status?.network}>
        <svg viewBox="0 0 26 16" aria-hidden="true">
          <rect class="government" x="1" y="1" width="14" height="14" rx="2"/>
            <circle class="commercial" cx="18" cy="8" r="7"/></svg>
        <span>${now.status?.network ?? "Explorer"}</span>
        ${now.status?.dev && html`<span class="badge">dev<span class="wide">elopment</span></span>`}</a>
      <nav class="menu" aria-label="Main">${MENU.map(([href, text]) =>
        html`<a href=${href} aria-current=${href === path ? "page" : null}>${text}</a>`)}</nav>
      <${Search}/>
      <div role="status"><p class="state ${kind}">${word}</p></div>
      ${height !== undefined && html`<a class="height" href="/block/${height}"
        aria-label="Latest block, ${number(height)}">
        ${number(height)}</a>`}
    </div>${reason && html`<p class="reason ${kind}">${reason}</p>`}</header>`;
}

function Search() {
  const [found, setFound] = useState(null);
  const [chosen, setChosen] = useState(0);
  const asked = useRef(0);
  const input = useRef();
  const find = async (text) => {
    const turn = ++asked.current;
    const none = { items: [] };
    const answer = text && await ask(`/v1/search?q=${encodeURIComponent(text)}`).catch(() => none);
    if (turn === asked.current) { setFound(answer ? answer.items : null); setChosen(0); }
  };
  const open = (item) => {
    if (!item) return;
    input.current.value = "";
    input.current.blur();
    setFound(null);
    go(item.page);
  };
  const press = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && found?.length) { event.preventDefault(); setChosen((chosen + step + found.length) % found.length); }
    if (event.key === "Escape") { setFound(null); input.current.blur(); }
  };
  const submit = (event) => { event.preventDefault(); open(found?.[chosen]); };
  return html`<form class="search" role="search" onSubmit=${submit}>
    <input ref=${input} class="field" type="search" role="combobox" aria-expanded=${String(Boolean(found?.length))}
      aria-controls="found" aria-autocomplete="list" aria-activedescendant=${found?.length ? `found-${chosen}` : null}
      aria-label="Search names, titles, blocks and transactions" placeholder="Name, title, block or id"
      autocomplete="off" spellcheck="false" onInput=${(event) => find(event.target.value.trim())} onKeyDown=${press}
      onBlur=${() => setTimeout(() => setFound(null), 200)}/>
    <kbd aria-hidden="true">/</kbd>
    <ul class="found" id="found" role="listbox" aria-label="Results" hidden=${!found?.length}>
      ${found?.map((item, at) => html`<li id="found-${at}" role="option" aria-selected=${String(at === chosen)}
        data-href=${item.page}
          onPointerDown=${() => open(item)}>${item.name}<span class="soft">${item.kind}</span></li>`)}</ul>
    ${found?.length === 0 && html`<p class="found" role="status">Nothing begins like this</p>`}
  </form>`;
}

const THEMES = [["light dark", "System"], ["light", "Light"], ["dark", "Dark"]];

function Footer() {
  const { status } = useLive();
  const [theme, setTheme] = useState(localStorage.getItem("theme") ?? "light dark");
  const choose = (scheme) => {
    localStorage.setItem("theme", scheme);
    document.documentElement.style.colorScheme = scheme;
    setTheme(scheme);
  };
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  return html`<footer class="foot"><div>
    <span>You are reading node ${status?.name}, version ${status?.version}</span>
    <span>Times are those of ${zone.replace("_", " ")}</span>
    <span role="group" aria-label="Colours">
      ${THEMES.map(([scheme, text]) => html`<button class="button quiet" type="button"
      aria-pressed=${String(theme === scheme)} onClick=${() => choose(scheme)}>${text}</button>`)}</span>
  </div></footer>`;
}

// --- Ways -----------------------------------------------------------------------------------------

/** Show another page without losing the event stream. */
async function go(href) {
  history.pushState(null, "", href);
  await draw();
  scrollTo(0, 0);
  document.getElementById("content").focus({ preventScroll: true }); // a screen reader goes on from there
}

function App({ path, Page }) {
  const { isStale } = useLive();
  const [name, ...rest] = path.slice(1).split("/").map(decodeURIComponent);
  return html`<${Shell} path=${path}/>
    <main id="content" class=${isStale ? "stale" : ""} tabindex="-1">
      <${Page} key=${path} id=${rest.join("/")} kind=${name}/></main>
    <${Footer}/>`;
}

async function draw() {
  const path = location.pathname;
  const name = PAGES[path.split("/")[1]] ?? "problem";
  const Page = await import(`./pages/${name}.js`).then((module) => module[name], () => Unreachable);
  if (path === location.pathname) render(html`<${App} path=${path} Page=${Page}/>`, document.body);
}

const Unreachable = () => html`<${Missing} error=${{ detail: "This node did not answer. Load the page again." }}/>`;

/** The heading of a page is its title; it may come with an answer, and change with the next. */
new MutationObserver(() => {
  const title = `${document.querySelector("h1")?.textContent ?? "Explorer"} · ${live.status?.network ?? ""}`;
  if (document.title !== title) document.title = title;
}).observe(document.body, { childList: true, characterData: true, subtree: true });

addEventListener("popstate", draw);
document.addEventListener("click", async (event) => {
  const copy = event.target.closest("[data-copy]");
  if (copy) return copyText(copy);
  const link = event.target.closest("a[href^='/']");
  const isPlain = event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey;
  if (!link || !isPlain || link.hasAttribute("download") || link.target) return;
  if (!(link.pathname.split("/")[1] in PAGES)) return;
  event.preventDefault();
  go(link.pathname + link.hash);
});
document.addEventListener("keydown", (event) => {
  if (event.target.matches("input, select, textarea") || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "/") { event.preventDefault(); document.querySelector(".search input").focus(); }
  if (event.key === "ArrowLeft") document.querySelector("[rel=prev]")?.click();
  if (event.key === "ArrowRight") document.querySelector("[rel=next]")?.click();
});

draw();
follow().catch(() => { live.isStale = true; draw(); });
