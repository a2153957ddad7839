/**
 * @file Posts the transactions that are ready at the same time in one request.
 */
import { mayHideAcceptance } from "./http.js";
import { Slots } from "./waiting.js";

/** A node accepts no more transactions in one request. */
const BATCH_TRANSACTIONS_MAX = 1000;
/** Nodes and most proxies accept request bodies of up to 1 MiB. */
const BATCH_BYTES_MAX = 512 * 1024;
/** The quotation marks and the comma of a transaction in the body. */
const SEPARATOR_BYTES = 3;
/** While this many batches await their responses, the next one keeps growing. */
const POSTS_MAX = 8;
/** The longest time for which a batch waits for further transactions that are almost ready. */
const GATHERING_MS = 50;
/** The longest time for which a node holds a batch, and so for which one outcome delays another. */
const LONG_POLL_MS_MAX = 2000;
/** The shortest such time. It lets a submission at the deadline of `send` still succeed. */
const LONG_POLL_MS_MIN = 500;

export class Batches {
  #http;
  #slots = new Slots(POSTS_MAX);
  /** The batch that takes further transactions, or null. */
  #open = null;

  constructor(http) {
    this.#http = http;
  }

  /**
   * Post a transaction once, and return its item of the response, which is not validated.
   * @param tx The signed transaction, in hex.
   * @param deadline The deadline of its call. The transaction does not leave after its call ends.
   * @param expectsMore Whether other transactions are almost ready. Otherwise no timer delays it.
   * @throws {MbiError} The error of the request, which all transactions of the batch share.
   */
  async post(tx, deadline, expectsMore) {
    const batch = this.#batchWithRoom(tx.length + SEPARATOR_BYTES);
    const entry = { tx, deadline, isAwaited: true };
    const item = new Promise((resolve, reject) => Object.assign(entry, { resolve, reject }));
    batch.entries.push(entry);
    if (!expectsMore) batch.stopGathering();
    try {
      return await deadline.limit(item);
    } finally {
      entry.isAwaited = false;
    }
  }

  #batchWithRoom(bytes) {
    const hasRoom =
      this.#open !== null &&
      this.#open.entries.length < BATCH_TRANSACTIONS_MAX &&
      this.#open.bytes + bytes < BATCH_BYTES_MAX;
    if (!hasRoom) {
      this.#open?.stopGathering();
      this.#open = { entries: [], bytes: 0 };
      this.#gatherAndPost(this.#open);
    }
    this.#open.bytes += bytes;
    return this.#open;
  }

  async #gatherAndPost(batch) {
    const gathering = new Promise((resolve) => (batch.stopGathering = resolve));
    const timer = setTimeout(batch.stopGathering, GATHERING_MS);
    await gathering;
    clearTimeout(timer);
    await this.#slots.run(() => {
      if (this.#open === batch) this.#open = null;
      return this.#post(batch.entries);
    });
  }

  /** Post the entries whose calls are still waiting, and settle each. This never throws. */
  async #post(allEntries) {
    const entries = allEntries.filter((entry) => entry.isAwaited);
    if (entries.length === 0) return;
    try {
      const items = await this.#request(entries);
      for (const [index, entry] of entries.entries()) entry.resolve(items[index]);
    } catch (error) {
      // A transaction must not fail only because its batch is too large for a proxy.
      const isTooLarge = error.status === 413 && !mayHideAcceptance(error);
      if (isTooLarge && entries.length > 1) {
        const half = Math.ceil(entries.length / 2);
        await Promise.all([this.#post(entries.slice(0, half)), this.#post(entries.slice(half))]);
      } else {
        for (const entry of entries) entry.reject(error);
      }
    }
  }

  async #request(entries) {
    const leftMs = Math.min(...entries.map((entry) => entry.deadline.leftMs()));
    const waitMs = Math.min(Math.max(leftMs, LONG_POLL_MS_MIN), LONG_POLL_MS_MAX);
    const path = `/v1/transactions/batch?wait=finalized&timeout=${waitMs / 1000}`;
    const body = entries.map((entry) => entry.tx);
    // Only a call repeats a submission that is rate limited, because it knows its own deadline.
    const { items } = await this.#http.request(path, body, { retriesMax: 0, waitMs });
    if (items.length !== body.length) throw this.#http.unexpectedResponse(path, { status: 200 });
    return items;
  }
}
