"""Tests of the alert rules, with `promtool` and on a real Prometheus."""
