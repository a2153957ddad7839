"""Builds a large, old chain without running a network, and measures nodes on it.

Run ``python -m tools.measure.aged_chain`` with one of these commands::

    build DIR --accounts 1000000 --payments 100000
    start DIR         # disk, memory and start time of one node
    restore DIR       # a restore from a snapshot against a restart
    serve DIR         # p99 latency with and without a snapshot download
    throughput DIR    # throughput against that on a new chain
    prune             # disk use after each retention period
    memory            # start-up memory with ten million synthetic records

``DIR`` becomes an ordinary local network, which ``mbi localnet start`` can run. Its chain has
real signatures and certificates, and is written by the node's own execution and storage code. The
measurements run on a temporary copy, so one chain serves many of them. Each prints JSON lines.

* ``builder``: extends the chain.
* ``measurements``, ``throughput`` and ``synthetic_state``: the measurements.
"""
