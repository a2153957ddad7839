"""Contract tests, which run against every implementation of an interface."""
