"""Verifies what a node sends, with only a trusted genesis and checkpoints.

* ``proofs``: a proof file, with the standalone checker in ``mbi.check_proof``.
* ``chain``: all blocks of a running node.
* ``snapshots``: a snapshot, from which it builds a node's database.
"""
