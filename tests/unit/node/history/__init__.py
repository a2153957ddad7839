"""Tests of ``node.history``."""
