// Keeps the rows of live lists still while the user aims at one, so that a click opens that row.
import { useRef } from "./vendor/preact-htm.js";

/** The time for which lists stay still after the pointer has moved over a row. */
const STEADY_MS = 5000;

let lastMoveMs = -Infinity;

// Only a movement counts. Browsers also send `mouseenter` if a list appears under a resting pointer.
document.addEventListener("mousemove", ({ target }) => {
  if (target.closest?.(".rows, tbody")) lastMoveMs = performance.now();
});

/**
 * Return `value`, or the value that is on display while the pointer is in use or `isPaused` is set.
 * A change of `key` always shows the new value. The wait needs no timer, because each poll of the
 * node redraws the page.
 */
export function useSteady(value, { key = null, isPaused = false }) {
  const shown = useRef(null);
  const timeMs = performance.now();
  const isInUse = lastMoveMs > shown.current?.timeMs && timeMs - lastMoveMs < STEADY_MS;
  const staysStill = shown.current?.key === key && (isInUse || isPaused);
  if (!staysStill) shown.current = { value, key, timeMs };
  return shown.current.value;
}
