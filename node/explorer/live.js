// The live state of the network. One event stream keeps it current, and all pages share it.
import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";
import { request } from "./api.js";

/** The data is marked as stale after this long without an event from the node. */
const STALE_AFTER_MS = 5000;
/** Time after which a rejected event stream is requested again. */
const REOPEN_AFTER_MS = 3000;
/** The shortest interval between two redraws. People cannot read faster updates. */
const REDRAW_INTERVAL_MS = 250;
/** The shortest interval between two reloads of a page's data, however fast blocks arrive. */
const RELOAD_INTERVAL_MS = 1000;
const RECENT_BLOCKS = 40;

export const live = {
  /** The response of /v1/status, or null until it has arrived. */
  status: null,
  /** The latest state of consensus, as /v1/consensus shows it, or null until it has arrived. */
  network: null,
  /** The most recent blocks, newest first. */
  blocks: [],
  /** The time of the last event from the node, or 0 before the first one. */
  lastEventMs: 0,
  isStale: false,
};

/**
 * One function for each mounted component that uses the live state. Calling it redraws the
 * component.
 */
const subscribers = new Set();

/** Return the live state, and redraw the calling component whenever it changes. */
export function useLive() {
  const [, setRevision] = useState(0);
  useLayoutEffect(() => {
    const subscriber = () => setRevision((revision) => revision + 1);
    subscribers.add(subscriber);
    return () => subscribers.delete(subscriber);
  }, []);
  return live;
}

/** Return a copy of `value` that changes at most once per second. */
export function useThrottled(value) {
  const [throttled, setThrottled] = useState(value);
  const lastChangeMs = useRef(Date.now());
  useEffect(() => {
    if (value === throttled) return undefined;
    const delayMs = lastChangeMs.current + RELOAD_INTERVAL_MS - Date.now();
    const timer = setTimeout(() => {
      lastChangeMs.current = Date.now();
      setThrottled(value);
    }, delayMs);
    return () => clearTimeout(timer);
  }, [value]);
  return throttled;
}

/** Return a key for `useResource` that changes with new blocks, but at most once per second. */
export function useRefreshKey() {
  return useThrottled(useLive().blocks[0]?.height);
}

let redrawTimer = null;
let lastRedrawMs = 0;

/** Change the live state immediately, and schedule a redraw unless one is already scheduled. */
function update(changes) {
  Object.assign(live, changes);
  redrawTimer ??= setTimeout(redraw, lastRedrawMs + REDRAW_INTERVAL_MS - performance.now());
}

function redraw() {
  redrawTimer = null;
  // Throttling starts only once the status has arrived, so the first complete page is not delayed.
  if (live.status) lastRedrawMs = performance.now();
  for (const subscriber of subscribers) subscriber();
}

/** Apply data that has just arrived from the node. */
function receive(changes) {
  update({ ...changes, lastEventMs: Date.now(), isStale: false });
}

/** Return the recent blocks with `newBlocks` merged in, newest first. */
function mergeBlocks(newBlocks) {
  const byHeight = new Map([...live.blocks, ...newBlocks].map((block) => [block.height, block]));
  return [...byHeight.values()].sort((a, b) => b.height - a.height).slice(0, RECENT_BLOCKS);
}

/** Open the event stream, and open it again if the node rejects it. */
function openStream() {
  const stream = new EventSource("/v1/events?topics=blocks,consensus");
  stream.addEventListener("block", (event) => {
    receive({ blocks: mergeBlocks([JSON.parse(event.data)]) });
  });
  stream.addEventListener("consensus", (event) => receive({ network: JSON.parse(event.data) }));
  // "alive" is a heartbeat. It changes no data, and only keeps the state from becoming stale.
  stream.addEventListener("alive", () => receive({}));
  // "lagged" means that this browser read the stream too slowly and has missed events.
  stream.addEventListener("lagged", () => location.reload());
  // A browser reconnects by itself after a lost connection, but not after an HTTP error like 429.
  stream.addEventListener("error", () => {
    if (stream.readyState === EventSource.CLOSED) setTimeout(openStream, REOPEN_AFTER_MS);
  });
}

/** Load the live state, and keep it current for as long as the page is open. */
export async function followNode() {
  openStream();

  // This timer also causes the redraw that advances relative times such as "3 s".
  setInterval(() => update({ isStale: Date.now() - live.lastEventMs > STALE_AFTER_MS }), 1000);

  const [status, blocks, network] = await Promise.all([
    request("/v1/status"),
    request(`/v1/blocks?limit=${RECENT_BLOCKS}`),
    request("/v1/consensus"),
  ]);
  receive({ status, network, blocks: mergeBlocks(blocks.items) });
}
