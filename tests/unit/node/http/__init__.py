"""Tests of the HTTP API, which send real requests to a running node."""
