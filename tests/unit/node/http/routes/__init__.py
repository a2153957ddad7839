"""Tests of ``node.http.routes``."""
