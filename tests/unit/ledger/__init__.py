"""Unit tests of the ``ledger`` package."""
