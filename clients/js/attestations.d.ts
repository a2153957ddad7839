// TypeScript declarations for attestations.js, whose comments describe the behaviour in full.
import type { Client } from "./mbi.js";
import type { Trusted } from "./verify.js";

export const PROOF_AGE_MS_MAX: number;

export interface Attestation {
  organisation: string;
  name: string;
  kind: "government" | "commercial";
  status: "valid" | "expired" | "revoked";
  isLicensed: boolean;
  timeMs: number;
  untilMs: number | null;
  revokedMs: number | null;
  key: string;
}

export function verifyDocument(
  client: Client,
  document: string,
  trusted: Trusted & { dev?: boolean },
): Promise<{ attestations: Attestation[]; height: number; timeMs: number }>;
