// Checks of what a node says: that a block is final, and what a proof file proves. Rules LC1 to LC4, and the names of the
// steps that errors carry as `code`, are those of docs/protocol.md, section 10.
import { verifyAsync } from "./vendor/noble-ed25519.js";
import { hex, pack, tagged, taggedHash, unhex, unpack } from "./mbi.js";

const HEADER = [
  "version", "epoch", "height", "view", "parent_hash", "proposer", "time_ms", "transactions_root", "transaction_count",
  "body_bytes", "parent_certificate_hash", "validator_set_hash", "executed_height", "state_root", "history_root",
  "next_validator_set_hash", "previous_boundary_hash",
];
const CHAMBERS = { government: 1, commercial: 2 };
const [CHAMBER, KEY] = [2, 3]; // places in a member
const [CERTIFICATE, FINALIZE] = [2, 3];
const [TRANSACTION_CLAIM, STATE_CLAIM] = [1, 2];
const NO_HASH = "0".repeat(64);

function demand(holds, code, why) {
  if (!holds) throw Object.assign(new Error(why), { code });
}

const u64 = (value) => unhex(value.toString(16).padStart(16, "0"));
const setHash = async (members) => hex(await taggedHash("MBI-VSET-v1", pack(members)));

/** Validators of the JSON form as the wire has them. */
const membersOf = (validators) => validators.map((one) =>
  [one.name, one.organisation, CHAMBERS[one.chamber], unhex(one.consensus_key), unhex(one.node_key)]);

/** A header of the wire in its JSON form, with its `hash`. */
async function headerOf(chain, values) {
  const named = values.map((value, at) => [HEADER[at], value instanceof Uint8Array ? hex(value) : value]);
  return { ...Object.fromEntries(named), hash: hex(await taggedHash("MBI-HEAD-v1", chain, pack(values))) };
}

/** LC2, with a signature or null for each member. Returns how many of each chamber have signed. */
async function verifyFinal(chain, header, members, { view, parentView, signatures }) {
  const step = "light_not_finalized";
  demand(await setHash(members) === header.validator_set_hash, "light_foreign_header", "The header names other validators.");
  const isRepeated = header.next_validator_set_hash !== NO_HASH && header.view <= parentView && parentView < view;
  demand(view === header.view || isRepeated, step, "The certificate is of another view.");
  const vote = tagged("MBI-VOTE-v1", chain, u64(header.epoch), u64(view), [FINALIZE], u64(parentView), unhex(header.hash));
  for (const [at, member] of members.entries()) {
    const isGenuine = !signatures[at] || await verifyAsync(signatures[at], vote, member[KEY]);
    demand(isGenuine, step, `The signature of ${member[0]} is not genuine.`);
  }
  const signers = members.filter((_, at) => signatures[at]);
  demand(3 * signers.length > 2 * members.length, step, "No quorum: not more than two thirds have signed.");
  const signed = {};
  for (const [name, chamber] of Object.entries(CHAMBERS)) {
    const seats = (group) => group.filter((member) => member[CHAMBER] === chamber).length;
    signed[name] = seats(signers);
    demand(2 * signed[name] >= seats(members), step, `No quorum: less than half of the ${name} chamber has signed.`);
  }
  return signed;
}

/**
 * Check that the validators whom an answer of /v1/blocks/N names have made it final; that they are the network's takes a
 * proof. `blockAt(height)` gets later blocks, if the certificate is theirs. Returns { government, commercial }, or throws.
 */
export async function verifyBlock(block, chainId, blockAt) {
  const header = await headerOf(unhex(chainId), unpack(unhex(block.header_bytes)));
  const isSame = ["hash", "height", "time_ms", "transaction_count"].every((name) => header[name] === block[name])
    && header.parent_hash === block.header.parent_hash;
  demand(isSame, "light_foreign_header", "The header is not the one of this block.");
  demand(block.certificate, "light_not_finalized", "No certificate is stored yet: ask again after the next block.");
  const { height, view, parent_view: parentView, validators } = block.certificate;
  if (height > block.height) {
    const child = await blockAt(block.height + 1);
    demand(child.header.parent_hash === header.hash, "light_not_finalized", "The next block does not build on this one.");
    return verifyBlock({ ...child, certificate: block.certificate }, chainId, blockAt);
  }
  const signatures = validators.map((one) => one.signature && unhex(one.signature));
  return verifyFinal(unhex(chainId), header, membersOf(validators), { view, parentView, signatures });
}

/**
 * Return what the bytes of a proof file prove, or throw. Take `chainId`, the `validators` of the genesis and `checkpoints`
 * ({ epoch: hash }) from your network, not from whoever hands you the proof.
 */
export async function verifyProof(bytes, { chainId, validators, checkpoints = {} }) {
  const isWhole = hex(await taggedHash("MBI-PROOF-v1", bytes.subarray(0, -34))) === hex(bytes.subarray(-32));
  demand(isWhole, "light_damaged_proof", "The file has changed since it was made.");
  const [version, chain, changes, last, certificate, path, claimed, claim] = unpack(bytes);
  demand(version === 1 && hex(chain) === chainId, "light_damaged_proof", `Expected a proof for network ${chainId}.`);
  const members = membersOf([...validators].sort((a, b) => (a.consensus_key < b.consensus_key ? -1 : 1)));
  const certified = await verifyEpochs(chain, [...changes, [last, certificate]], members, checkpoints);
  const header = await headerOf(chain, claimed);
  const { roots, ...facts } = await (claim[0] === TRANSACTION_CLAIM ? transactionOf(chain, header, claim) : stateOf(claim));
  const leaf = await taggedHash("MBI-HIST-v1", unhex(header.hash), ...roots);
  const root = await rootOf(leaf, header.height, certified.executed_height + 1, path); // LC4
  demand(hex(root) === certified.history_root, "light_not_executed", "The certified history has another result.");
  return { height: header.height, time_ms: header.time_ms, ...facts };
}

/** LC1 and LC3: go from the genesis through one final header of each epoch, and return the last. */
async function verifyEpochs(chain, epochs, first, checkpoints) {
  const isLate = Object.keys(checkpoints).every((epoch) => epoch < epochs.length);
  demand(isLate, "light_checkpoint_mismatch", "The proof ends before a checkpoint.");
  let members = first;
  let before = null;
  for (const [epoch, [values, certificate, following]] of epochs.entries()) {
    const header = await headerOf(chain, values);
    const base = header.previous_boundary_hash;
    const follows = !before || (before.hash === base && before.next_validator_set_hash === header.validator_set_hash);
    demand(header.version === 1 && header.epoch === epoch && follows, "light_foreign_header", `No header of epoch ${epoch}.`);
    demand((checkpoints[epoch] ?? base) === base, "light_checkpoint_mismatch", `${base} opened epoch ${epoch}.`);
    await verifyFinal(chain, header, members, votesOf(certificate, header, members));
    members = following;
    before = header;
  }
  return before;
}

function votesOf([tag, kind, epoch, view, [parentView, hash], bitmap, all], header, members) {
  const isAbout = tag === CERTIFICATE && kind === FINALIZE && epoch === header.epoch && hex(hash) === header.hash;
  demand(isAbout, "light_not_finalized", "The certificate says something else.");
  let taken = 0;
  const signatures = members.map((_, at) => ((bitmap[at >> 3] >> (at % 8)) & 1 ? all.subarray(taken, taken += 64) : null));
  return { view, parentView, signatures };
}

async function transactionOf(chain, header, [, wire, receipt, index, wirePath, receiptPath, stateRoot]) {
  const root = await rootOf(await taggedHash("MBI-WIRE-v1", wire), index, header.transaction_count, wirePath);
  demand(hex(root) === header.transactions_root, "invalid_proof", "The transaction is not in the block.");
  const body = unpack(wire);
  const signatures = body.pop();
  const message = tagged("MBI-TX-v1", chain, pack(body));
  for (const [at, key] of body.at(-1).entries()) {
    demand(await verifyAsync(signatures[at], message, key), "invalid_proof", `Key ${hex(key)} has not signed.`);
  }
  const id = hex(await taggedHash("MBI-TX-v1", chain, pack(body)));
  demand(hex(receipt[0]) === id, "invalid_proof", "The receipt is of another transaction.");
  const leaf = await taggedHash("MBI-RECEIPT-v1", pack(receipt));
  const receiptsRoot = await rootOf(leaf, index, header.transaction_count, receiptPath);
  return { id, code: receipt[2], tx: hex(wire), roots: [stateRoot, receiptsRoot] };
}

async function stateOf([tag, asked, [found, next, value, index, count, path], stateRoot, receiptsRoot]) {
  const areKeys = [asked, found, next].every((key) => key instanceof Uint8Array && key.length < 256);
  demand(tag === STATE_CLAIM && areKeys && value instanceof Uint8Array, "invalid_proof", "This is no claim.");
  const leaf = await taggedHash("MBI-STATE-v1", [found.length], found, [next.length], next, value);
  const root = await rootOf(leaf, index, count, path);
  demand(hex(root) === hex(stateRoot), "invalid_proof", "The leaf is of another state.");
  const key = hex(asked);
  const isPresent = key !== "" && hex(found) === key;
  const isAbsent = hex(found) < key && (key < hex(next) || !next.length);
  demand(isPresent || isAbsent, "invalid_proof", "The leaf says nothing about the key.");
  return { key, value: isPresent ? hex(value) : null, roots: [root, receiptsRoot] };
}

/** The root that a path leads to from a leaf (protocol 6.1). */
async function rootOf(leaf, index, count, path) {
  demand(Number.isInteger(index) && index >= 0 && index < count, "invalid_proof", "There is no such leaf.");
  let [digest, at, nodes] = [leaf, index, count];
  for (const siblings of path) {
    const place = at % 16;
    const size = Math.min(16, nodes - (at - place));
    demand(nodes > 1 && siblings.length === 32 * (size - 1), "invalid_proof", "A path has another shape.");
    digest = await taggedHash("MBI-NODE-v1", siblings.subarray(0, 32 * place), digest, siblings.subarray(32 * place));
    at = Math.floor(at / 16);
    nodes = Math.ceil(nodes / 16);
  }
  demand(nodes === 1, "invalid_proof", "A path ends below the root.");
  return taggedHash("MBI-ROOT-v1", u64(count), digest);
}
