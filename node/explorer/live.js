// The live state of the network, which all pages share.
//
// The explorer polls the node instead of reading its event stream. A browser opens at most six
// HTTP/1.1 connections to one server, and a stream would occupy one of them for each open tab.
// Every poll also shows afresh which chain the node serves, and what the time on that chain is.
import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";
import { ROOT_PATH, request } from "./api.js";
import { followClock } from "./clock.js";
import { forgetVisitStates } from "./visit.js";

/** The pause between two polls. */
const POLL_INTERVAL_MS = 1000;
/** The data is marked as stale if polls have been unsuccessful for this long. */
const STALE_AFTER_MS = 4000;
/** The shortest interval between two reloads of a page's data, however fast blocks arrive. */
const RELOAD_INTERVAL_MS = 1000;
const RECENT_BLOCKS = 40;

export const live = {
  /** The response of /v1/status, or null until it has arrived. */
  status: null,
  /** The latest state of consensus, as /v1/consensus shows it, or null until it has arrived. */
  network: null,
  /** The most recent blocks, newest first. A halted node serves none. */
  blocks: [],
  /** The device's time at the last successful poll, or 0 before the first one. */
  updatedMs: 0,
  isStale: false,
  /** How often the node has turned out to serve another chain than before. */
  chainChanges: 0,
  /** How often a poll could not tell whether the node still serves the same chain. */
  unconfirmedPolls: 0,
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

/** Return a copy of `value` that changes at most once per interval. */
export function useThrottled(value, intervalMs = RELOAD_INTERVAL_MS) {
  const [throttled, setThrottled] = useState(value);
  const lastChangeMs = useRef(performance.now());
  useEffect(() => {
    if (value === throttled) return undefined;
    const delayMs = lastChangeMs.current + intervalMs - performance.now();
    const timer = setTimeout(() => {
      lastChangeMs.current = performance.now();
      setThrottled(value);
    }, delayMs);
    return () => clearTimeout(timer);
  }, [value]);
  return throttled;
}

/** Return a key for `useResource` that changes with new blocks, at most once per interval. */
export function useRefreshKey(intervalMs) {
  return useThrottled(useLive().blocks[0]?.height, intervalMs);
}

function update(changes) {
  Object.assign(live, changes);
  for (const subscriber of subscribers) subscriber();
}

/** Return the recent blocks, newest first. Only those that this page lacks are requested. */
async function fetchBlocks(status) {
  const [latest] = live.blocks;
  if (latest?.hash === status.hash) return live.blocks;
  const newCount = status.height - (latest?.height ?? -Infinity);
  if (newCount > 0 && newCount < RECENT_BLOCKS / 2) {
    // The page asks for more than the new blocks, because the chain may have grown in the meantime.
    const { items } = await request(`/v1/blocks?limit=${2 * newCount + 1}`);
    const overlap = items.findIndex((block) => block.hash === latest.hash);
    if (overlap >= 0) return [...items.slice(0, overlap), ...live.blocks].slice(0, RECENT_BLOCKS);
  }
  return (await request(`/v1/blocks?limit=${RECENT_BLOCKS}`)).items;
}

/**
 * Return whether the node still serves the chain whose blocks this page has shown, or null if that
 * cannot be told. The chain id is not enough, because a network that is reset keeps its genesis.
 */
async function isSameChain(status, blocks) {
  if (live.status === null) return true;
  if (status.chain_id !== live.status.chain_id) return false;
  const [shown] = live.blocks;
  const [latest] = blocks;
  if (!shown || !latest) return null; // The node is halted, or it was.
  if (latest.height < shown.height) {
    // Another node behind the same load balancer can be behind, and so can a restored node.
    const isCatchingUp = status.network_height >= shown.height;
    const hasShownBlock = live.blocks.some((block) => block.hash === latest.hash);
    if (hasShownBlock && latest.height > 0) return true;
    return isCatchingUp ? null : false;
  }
  const atShownHeight = blocks.find((block) => block.height === shown.height);
  if (atShownHeight) return atShownHeight.hash === shown.hash;
  // A members-only proxy lets strangers use this page, but would ask for a password for a block.
  if (location.pathname === `${ROOT_PATH}verify`) return null;
  try {
    return (await request(`/v1/blocks/${shown.height}`)).hash === shown.hash;
  } catch (error) {
    if (error.status === 410) return null; // The node has pruned the block.
    throw error;
  }
}

async function poll() {
  const [status, network] = await Promise.all([request("/v1/status"), request("/v1/consensus")]);
  const blocks = network.state === "halted" ? [] : await fetchBlocks(status);
  const isSame = await isSameChain(status, blocks);
  if (!isSame) forgetVisitStates();
  const chainChanges = live.chainChanges + (isSame === false ? 1 : 0);
  const unconfirmedPolls = live.unconfirmedPolls + (isSame === null ? 1 : 0);
  followClock(status);
  // This also causes the redraw that advances relative times such as "3 s".
  const updatedMs = Date.now();
  update({ status, network, blocks, chainChanges, unconfirmedPolls, updatedMs, isStale: false });
}

/** Wait until the next poll is due. A hidden tab does not poll, and resumes when it is shown. */
async function waitForNextPoll() {
  await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
  if (!document.hidden) return;
  await new Promise((resolve) => {
    document.addEventListener("visibilitychange", resolve, { once: true });
  });
}

/** Load the live state, and keep it current for as long as the page is open. */
export async function followNode() {
  let staleTimer = null;
  for (;;) {
    staleTimer ??= setTimeout(() => update({ isStale: true }), STALE_AFTER_MS);
    try {
      await poll();
      clearTimeout(staleTimer);
      staleTimer = null;
    } catch {
      // The next poll tries again, and the timer reports a failure that lasts.
    }
    await waitForNextPoll();
  }
}
