"""The rules of the ledger: valid transactions and blocks, their execution, and the state.

The package performs no I/O, reads no clock and uses no randomness, so every node computes the same
result from the same blocks. It imports none of the project's other packages.

Each module imports only from the lines below it in this list:

- ``execution``: executes finalized blocks. Start reading here.
- ``payments``: a shortcut with which ``execution`` handles ordinary payments faster.
- ``genesis``: the genesis file and the initial state.
- ``failures``: describes a failed transaction for people.
- ``json_codec``, ``state``, ``block_rules``: the JSON form, the Merkle state, and body validation.
- ``omissions``: the fields that a client must state before it signs.
- ``movements``: the changes to balances that follow from a receipt, for statements.
- ``transaction``: signing, decoding and receipts.
- ``registry``: lookup tables of all operation, event and record types.
- ``instruments``: the operations, one module per subject (accounts, assets, titles and so on).
- ``operation``: the base classes of operations and events.
- ``context``: the view of the state that an operation reads and writes.
- ``records``: the record types that all instruments share.
- ``block``: block headers and bodies.
- ``validators``, ``merkle``: validator sets and votes; Merkle trees.
- ``weight``: the constants that measure the work of a transaction.
- ``crypto``, ``values``, ``errors``: signatures and hashes; basic types; error codes.

``docs/protocol.md`` is the specification.
"""
