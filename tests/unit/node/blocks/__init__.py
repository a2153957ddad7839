"""Tests of ``node.blocks``."""
