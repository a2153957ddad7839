"""Tests of ``node.admission``."""
