"""Tests that need a Docker engine. They run with ``make compose-test``, not ``make test``."""
