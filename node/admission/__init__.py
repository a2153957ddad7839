"""Admission takes a transaction from a client or a peer into the mempool (ADR 0022).

- ``control`` decides whether the node has the capacity for a transaction, before decoding it.
- ``queue`` holds the transactions that wait for validation.
- ``pipeline`` validates them in groups and adds them to the mempool. Its ``Admission`` class is the
  entry point of this package.
"""
