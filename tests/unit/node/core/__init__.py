"""Tests of ``node.core``."""
