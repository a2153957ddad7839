"""Tests of ``node.home``."""
