// What the node says now: one event stream for all pages, and requests that remember names.
import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";

const SILENCE_MS = 5000; // without a word for so long, figures are old
const REDRAW_MS = 250;
const BLOCKS_KEPT = 40;

export class Refusal extends Error {
  constructor(problem) {
    super(problem.detail);
    Object.assign(this, problem);
  }
}

/** Ask the node; throws a Refusal with `code`, `status` and `detail`. */
export async function ask(path, options) {
  const answer = await fetch(path, options).catch(() => {
    throw new Refusal({ code: "unreachable", status: 0, detail: "This node does not answer." });
  });
  const body = await answer.json();
  if (!answer.ok) throw new Refusal(body);
  return body;
}

/** Ask when a page is shown and whenever `when` changes: { data, error }. */
export function useAnswer(path, when) {
  const [answer, setAnswer] = useState({});
  useLayoutEffect(() => { // asks at once, not a frame later
    let isShown = true;
    const keep = (next) => isShown && setAnswer((now) => ({ ...(now.path === path && now), path, ...next }));
    if (path) ask(path).then((data) => keep({ data, error: null }), (error) => keep({ error }));
    return () => { isShown = false; };
  }, [path, when]);
  return answer.path === path ? answer : {};
}

/** A list that grows by a button: { items, more }. Its first page follows `when` until the second is there. */
export function useList(path, when) {
  const [kept, keep] = useState({});
  if (kept.path && kept.path !== path) keep({});
  const older = kept.path === path ? kept.older : [];
  const held = useRef(when);
  if (!older.length) held.current = when;
  const first = useAnswer(path, held.current).data;
  const pages = first ? [first, ...older] : [];
  const next = pages.at(-1)?.next_cursor;
  const more = next ? async () => keep({ path, older: [...older, await ask(`${path}&cursor=${next}`)] }) : null;
  return { items: first && pages.flatMap((page) => page.items), more };
}

// --- The one state of the network, shared by shell and pages --------------------------------------

export const live = { status: null, network: null, blocks: [], heard: 0, isStale: false };
const watchers = new Set();

export function useLive() {
  const [, setCount] = useState(0);
  useLayoutEffect(() => {
    const watch = () => setCount((count) => count + 1);
    watchers.add(watch);
    return () => watchers.delete(watch);
  }, []);
  return live;
}

/** Follow news, but once a second at most: a busy chain must not be asked with every block. */
export function useSecond(news) {
  const [shown, setShown] = useState(news);
  const last = useRef(Date.now());
  useEffect(() => {
    if (news === shown) return undefined;
    const timer = setTimeout(() => {
      last.current = Date.now();
      setShown(news);
    }, last.current + 1000 - Date.now());
    return () => clearTimeout(timer);
  }, [news]);
  return shown;
}

let redrawing = null;
let redrawn = 0;

/** News counts at once, also in a hidden tab; pages are drawn no more often than people can read them. */
function tell(changes) {
  Object.assign(live, changes);
  redrawing ??= setTimeout(redraw, redrawn + REDRAW_MS - performance.now());
}

function redraw() {
  redrawing = null;
  if (live.status) redrawn = performance.now(); // the first whole picture does not wait
  for (const watch of watchers) watch();
}

function addBlocks(blocks) {
  const known = new Map([...live.blocks, ...blocks].map((block) => [block.height, block]));
  return [...known.values()].sort((a, b) => b.height - a.height).slice(0, BLOCKS_KEPT);
}

/** Follow the node for as long as the page is open. */
export async function follow() {
  const stream = new EventSource("/v1/events?topics=blocks,consensus");
  const hear = (changes) => tell({ ...changes, heard: Date.now(), isStale: false });
  stream.addEventListener("block", (event) => hear({ blocks: addBlocks([JSON.parse(event.data)]) }));
  stream.addEventListener("consensus", (event) => hear({ network: JSON.parse(event.data) }));
  stream.addEventListener("alive", () => hear({}));
  stream.addEventListener("lagged", () => location.reload());
  setInterval(() => tell({ isStale: Date.now() - live.heard > SILENCE_MS }), 1000); // and every age grows
  const paths = ["/v1/status", `/v1/blocks?limit=${BLOCKS_KEPT}`, "/v1/consensus"];
  const [status, blocks, network] = await Promise.all(paths.map((path) => ask(path)));
  hear({ status, network, blocks: addBlocks(blocks.items) });
}
