/**
 * @file Finds out who has attested a document, from state proofs alone (protocol section 4.10).
 *
 * A node could leave an attestation out of a list, so this module does not use the list route. Each
 * state proof names the next key in the state, and the attestations of one document have adjacent
 * keys. Following those keys therefore visits every attestation, and proves that there is no other.
 */
import { MbiError, copyData, isHex, unhex, unpack } from "./codec.js";
import { verifyProof } from "./verify.js";

/**
 * The maximum age of a proof. Older proofs are rejected, because a node could use one to hide a
 * revocation. On an idle network, the newest proof is up to a minute old. The other two minutes
 * allow for inaccurate clocks.
 */
export const PROOF_AGE_MS_MAX = 3 * 60_000;

// The first bytes of state keys, in hex (protocol section 6.2).
const ORGANISATION_PREFIX = "02";
const LICENCE_PREFIX = "09";
const ATTESTATION_PREFIX = "0e";
// A licence's key ends with its class. This is the class `membership` (10), as 8 bytes.
const MEMBERSHIP_CLASS = "000000000000000a";

// A record is encoded as an array of its fields. This is the index of a licence's `until_ms`.
const LICENCE_UNTIL_INDEX = 4;
const CHAMBER_NAMES = { 1: "government", 2: "commercial" };

/**
 * @typedef {object} Attestation Its times are milliseconds since the Unix epoch.
 * @property {string} organisation The id of the attester.
 * @property {string} name The attester's name. Always show it together with the status.
 * @property {"government"|"commercial"} kind The chamber of the attester.
 * @property {"valid"|"expired"|"revoked"} status
 * @property {boolean} isLicensed Whether the attester's `membership` licence is still in force.
 * @property {number} timeMs
 * @property {number|null} untilMs
 * @property {number|null} revokedMs
 * @property {string} key The state key of the attestation, in hex.
 */

/**
 * Find and verify all attestations of a document.
 * @param {import("./mbi.js").Client} client
 * @param {string} document The SHA-256 hash of the document, in lower-case hex.
 * @param {object} trusted The chain id and genesis validators, as for {@link verifyProof}.
 * @param {boolean} [trusted.dev] The `dev` flag of the genesis. A development network's clock can
 *   be moved, so the node's clock is then used. The node itself is not asked for this flag, because
 *   it could use a false time to pass off an old proof as recent.
 * @returns {Promise<{attestations: Attestation[], height: number, timeMs: number}>} The
 *   attestations in order of organisation id, with a block height and time. The proofs can come
 *   from different blocks, so `height` and `timeMs` are those of the oldest of these blocks.
 * @throws {Error} If the node is not ready (code `not_ready`), a proof is too old (`stale_proof`),
 *   a proof is invalid, or a request fails.
 */
export async function verifyDocument(client, document, { dev = false, ...trusted }) {
  if (!isHex(document) || document.length !== 64) {
    throw new MbiError("invalid_field", "Expected a hash of 64 lower-case hex digits.");
  }
  const ownTrusted = copyData(trusted);
  const { ready, reason, now_ms: nodeTimeMs } = await client.request("/v1/status");
  if (!ready) throw new MbiError("not_ready", `The node is not ready: ${reason}`);
  const clockOffsetMs = dev === true ? nodeTimeMs - Date.now() : 0;
  const nowMs = () => Date.now() + clockOffsetMs;
  const prove = (key) => proveKey(client, key, ownTrusted, nowMs);

  const prefix = ATTESTATION_PREFIX + document;
  // The prefix itself is never a key. The proof of its absence names the first key after it.
  let proof = await prove(prefix);
  const proofs = [proof];
  const attestations = [];
  while (proof.next_key.startsWith(prefix)) {
    const key = proof.next_key;
    const id = key.slice(prefix.length); // The id of the attesting organisation, in hex.
    const keys = [key, ORGANISATION_PREFIX + id, LICENCE_PREFIX + id + MEMBERSHIP_CLASS];
    const records = await Promise.all(keys.map(prove));
    attestations.push(readAttestation(...records, nowMs()));
    proofs.push(...records);
    [proof] = records; // Continue from the attestation's own proof.
  }
  const oldest = proofs.reduce((a, b) => (a.height <= b.height ? a : b));
  return { attestations, height: oldest.height, timeMs: oldest.time_ms };
}

/**
 * Download and verify the proof of a state key, and check that it is recent. Return the facts that
 * it proves, such as `value` (null for an absent key), `next_key`, `height` and `time_ms`.
 */
async function proveKey(client, key, trusted, nowMs) {
  const facts = await verifyProof(await client.download(`/v1/state/${key}/proof`), trusted);
  if (facts.key !== key)
    throw new MbiError("invalid_proof", "The proof is about a different record.");
  // A proof dated in the future is rejected too. It shows that the local clock is behind, and such
  // a clock would make old proofs look recent.
  if (Math.abs(nowMs() - facts.time_ms) > PROOF_AGE_MS_MAX) {
    const time = new Date(facts.time_ms).toISOString();
    throw new MbiError(
      "stale_proof",
      `The proof is dated ${time}. Either it is out of date, or this device's clock is wrong.`,
    );
  }
  return facts;
}

/** Combine the proven facts of an attestation, its organisation and that organisation's licence. */
function readAttestation(attestation, organisation, licence, clockMs) {
  if (attestation.value === null || organisation.value === null) {
    throw new MbiError("stale_proof", "The node sent a proof from before the attestation.");
  }
  const [timeMs, untilMs, revokedMs] = unpack(unhex(attestation.value));
  const [id, name, chamber] = unpack(unhex(organisation.value));
  const licenceUntilMs = licence.value ? unpack(unhex(licence.value))[LICENCE_UNTIL_INDEX] : 0;
  // If the local clock is behind the proofs, use their time, so that an expiry is not missed.
  const nowMs = Math.max(clockMs, attestation.time_ms, licence.time_ms);

  let status = "valid";
  if (untilMs !== null && untilMs < nowMs) status = "expired";
  if (revokedMs !== null) status = "revoked";
  return {
    organisation: id,
    name,
    kind: CHAMBER_NAMES[chamber],
    status,
    isLicensed: nowMs <= licenceUntilMs,
    timeMs,
    untilMs,
    revokedMs,
    key: attestation.key,
  };
}
