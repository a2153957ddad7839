"""Measurements of speed and memory that ``mbi bench`` does not make."""
