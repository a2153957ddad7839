"""A micro-benchmark of the CPU time per transfer, in one process and without a network."""
