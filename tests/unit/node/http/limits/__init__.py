"""Tests of ``node.http.limits``."""
