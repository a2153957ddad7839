"""Tests of networks of real node processes on the loopback interface."""
