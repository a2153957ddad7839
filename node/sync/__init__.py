"""Fetches missing blocks from peers, and serves the same requests from peers.

- ``fetches`` has the state machines that choose peers and verify their responses, without I/O.
- ``fetcher`` runs those state machines over the network.
- ``server`` builds the responses to the requests of other nodes.
- ``requests`` queues those requests, and serves each peer within its CPU budget.
"""
