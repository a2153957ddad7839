"""Admission takes a transaction from a client or a peer into the mempool (ADR 0022).

- ``queue`` holds the transactions that wait for validation, and is fair between their sources.
- ``control`` decides whether the node has the capacity for a transaction, before decoding it.
- ``keys`` validates the public keys in operations, which is the most expensive step.
- ``pipeline`` validates transactions in groups and adds them to the mempool. Its ``Admission``
  class is the entry point of this package.
- ``gossip`` sends pending transactions to peers.
- ``recheck`` removes the pending transactions that admission would now reject.
"""
