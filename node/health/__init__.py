"""Whether the node is ready, and why not. Nothing in this package affects consensus.

``readiness`` gives the verdict, with the help of ``voters`` and ``clock_offsets``.
"""
