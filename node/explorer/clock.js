// The time with which the explorer compares the times on the chain, such as expiries.

/** The time by which the chain's clock is ahead of this device's clock. */
let offsetMs = 0;

/** Return the current time in milliseconds since the Unix epoch. Use it instead of `Date.now`. */
export const nowMs = () => Date.now() + offsetMs;

/** Follow the clock in a response of /v1/status. Only a development network's clock can be moved. */
export function followClock(status) {
  offsetMs = status.dev ? status.now_ms - Date.now() : 0;
}
