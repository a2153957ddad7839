"""Tests of ``node.health``."""
