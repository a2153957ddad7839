"""Tests of ``node.process``."""
