"""Tests of the alert rules and the dashboard, with `promtool` and on a real Prometheus."""
