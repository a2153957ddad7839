"""Runs the programs of ``tools/measure`` at a small size, under ``make measure-test``."""
