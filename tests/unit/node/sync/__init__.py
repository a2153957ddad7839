"""Tests of ``node.sync``."""
