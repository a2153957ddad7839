// The JavaScript part of clients.py. It reads its job from stdin, and prints the number of payments.
import { json } from "node:stream/consumers";
import { Client, newKey } from "../../clients/js/mbi.js";

const { url, secret, transfer, calls, seconds } = await json(process.stdin);
const client = new Client(url);
const key = await newKey(secret);
const endMs = Date.now() + 1000 * seconds;
let count = 0;

async function payRepeatedly() {
  while (Date.now() < endMs) {
    await client.send(key, key.address, [transfer], { idempotencyKey: crypto.randomUUID() });
    count += 1;
  }
}

await Promise.all(Array.from({ length: calls }, payRepeatedly));
console.log(String(count));
