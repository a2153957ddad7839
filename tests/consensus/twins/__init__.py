"""Twins tests (Bano et al., OPODIS 2021) for the production consensus engine, without I/O.

A Byzantine validator is modeled by running two unmodified instances, the *twins*, with one key. A
scenario chooses a network partition and a leader for every round. The engine is deterministic, so
the rounds that several scenarios have in common are run only once.

``scenarios`` enumerates the scenarios, ``world`` runs the instances, and ``campaign`` runs ranges
of scenarios. Labels such as I1 name invariants of the simulator
(``tests/simulation/checker.py``).

The scenarios have seven views. They do not cover crashes, set changes, the ledger or real
signatures.
"""
