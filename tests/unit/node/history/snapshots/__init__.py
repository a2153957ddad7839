"""Tests of snapshots, restores and pruning."""
