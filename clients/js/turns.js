/**
 * @file Decides when a call of `send` is signed.
 *
 * A call is signed only when a node can take its transaction, so that the transaction does not age
 * and its timeout does not run while it waits behind other calls. It waits for three things:
 *
 * 1. Room in its account's quota. A busy account therefore does not hold up the others.
 * 2. A place among the signers. Slow outside signers do not hold up the client's own.
 * 3. Room among all the transactions that this client has in flight.
 *
 * Room is measured in weight, the node's estimate of a transaction's work (protocol section 2.7).
 */
import { pack } from "./codec.js";
import { isOutsideSigner } from "./keys.js";
import { Deadline, Slots, isOutage } from "./waiting.js";

/** The weight of a full block. More in flight would only wait in the node. */
const IN_FLIGHT_WEIGHT_MAX = 750_000;
/** The weight that a node keeps pending for one account. */
const ACCOUNT_WEIGHT_MAX = IN_FLIGHT_WEIGHT_MAX / 2;
/** An outside signer may be a remote service or a device, which a flood of requests could harm. */
const OUTSIDE_SIGNERS_MAX = 32;
/** This keeps WebCrypto busy, and lets the first batch leave while later ones are being signed. */
const OWN_SIGNERS_MAX = 128;

/** The weight of a transaction that has one signature and an idempotency key, but no operations. */
const BASE_WEIGHT = 125;
/** The weight of most operations is roughly proportional to their size. A payment weighs 195. */
const WEIGHT_PER_BYTE = 2;
/** These operations are small, but are charged for the largest possible settlement. */
const EXTRA_WEIGHTS = { affirm_settlement: 2200, cancel_settlement: 700 };

/** Estimate a call's weight. If that is too low, the node rejects the excess temporarily. */
function estimateWeight({ operations, content }) {
  let weight = BASE_WEIGHT + WEIGHT_PER_BYTE * pack(content.operations).length;
  for (const { type } of operations) weight += EXTRA_WEIGHTS[type] ?? 0;
  return weight;
}

export class Turns {
  #timeoutMs;
  #notSentMessage;
  /** The quota of each account that has a call in progress, by address. */
  #quotas = new Map();
  #ownSigners = new Slots(OWN_SIGNERS_MAX);
  #outsideSigners = new Slots(OUTSIDE_SIGNERS_MAX);
  #inFlight = new Slots(IN_FLIGHT_WEIGHT_MAX);
  /** The time at which a call last ended for another reason than an outage. */
  #progressMs = 0;
  /** The time at which a signer last returned or failed. */
  #signedMs = 0;
  #signingCount = 0;

  constructor({ url, timeoutMs }) {
    this.#timeoutMs = timeoutMs;
    this.#notSentMessage =
      `the transaction was not sent, because ${url} completed no call for ${timeoutMs} ms; ` +
      "check the node, and repeat the call";
  }

  /** Return whether any call is being signed, or is waiting for a signer. */
  isSigning() {
    return this.#signingCount > 0;
  }

  /**
   * Run a whole call within its account's quota.
   * @param task Receives the call's turn, which it passes to {@link Turns#attempt}.
   * @throws {MbiError} `unreachable` if the call is still waiting after a timeout without progress.
   */
  async run(call, task) {
    const { sender, signer } = call;
    const turn = { signer, weight: estimateWeight(call), startMs: performance.now() };
    if (!this.#quotas.has(sender)) this.#quotas.set(sender, new Slots(ACCOUNT_WEIGHT_MAX));
    const quota = this.#quotas.get(sender);
    const release = await quota.acquire(this.#roomFor(turn));
    try {
      const result = await task(turn);
      this.#progressMs = performance.now();
      return result;
    } catch (error) {
      const isStuck = isOutage(error) || error?.code === "outcome_unknown";
      if (!isStuck) this.#progressMs = performance.now();
      throw error;
    } finally {
      release();
      if (quota.isIdle()) this.#quotas.delete(sender);
    }
  }

  /**
   * Take one transaction of a call from signing to its outcome.
   * @param steps `readStatus()` is repeated during an outage. `sign(status)` is not, because an
   *   error may be a refusal. `deliver(signed)` gives the result.
   */
  async attempt(turn, { readStatus, sign, deliver }) {
    const signers = isOutsideSigner(turn.signer) ? this.#outsideSigners : this.#ownSigners;
    let releaseWeight;
    this.#signingCount += 1;
    const signing = signers.run(async () => {
      releaseWeight = await this.#inFlight.acquire(this.#roomFor(turn));
      // The time that this call has waited for slow signers was no outage.
      const sinceMs = () => Math.max(turn.startMs, this.#progressMs, this.#signedMs);
      const status = await this.#timeoutAfter(sinceMs).retry(readStatus);
      return sign(status).finally(() => (this.#signedMs = performance.now()));
    });
    try {
      return await deliver(await signing.finally(() => (this.#signingCount -= 1)));
    } finally {
      releaseWeight?.();
    }
  }

  /** All waiting calls give up together, so that an outage costs one timeout in all. */
  #roomFor({ weight, startMs }) {
    const deadline = this.#timeoutAfter(() => Math.max(startMs, this.#progressMs));
    return { size: weight, deadline };
  }

  #timeoutAfter(sinceMs) {
    return new Deadline(() => sinceMs() + this.#timeoutMs, this.#notSentMessage);
  }
}
