"""Tests of the Compose network, the Helm chart and the alert rules, which need further tools."""
