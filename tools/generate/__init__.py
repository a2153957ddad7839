"""Generators of the files that are committed, such as the test vectors and the SDK's types."""
