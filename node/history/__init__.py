"""Work on blocks that are already final: proofs, audits, pruning and snapshots."""
