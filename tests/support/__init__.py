"""Fixtures and builders that the test suites share.

``genesis``     keys derived from names, and the genesis of several test networks
``operations``  short constructors for operations
``chain``       ``Chain``, which executes, certifies and stores blocks as a node does
``node``        node components, or a whole node, on top of a ``Chain``
``engine``      valid and forged headers and votes for testing consensus without a ledger

``independent`` and ``zip215`` implement transactions and signatures a second time, from the
protocol document alone.
"""
