"""Tests of the SDK, its test fixture and its examples, against real node processes."""
