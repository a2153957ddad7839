"""Tools for users of an MBI (Malaysia Blockchain Infrastructure) network.

* :mod:`mbi.client` calls the HTTP API of a node, and :mod:`mbi.wallet` signs transactions.
* :mod:`mbi.cli` is the ``mbi`` command.
* :mod:`mbi.localnet` creates and runs development networks on this machine.
* :mod:`mbi.bench` measures throughput and latency.

This package reaches running nodes over HTTP and starts nodes as separate processes. It imports the
node's own code only to work on a node's files, for example to create or audit a database.
"""
