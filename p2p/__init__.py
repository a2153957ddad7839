"""Authenticated, encrypted connections between the nodes of a network.

The network is permissioned, so there is no peer discovery. Each node has a list of peers, keeps one
TCP connection with mutual TLS 1.3 to each of them, and rejects every other client. A peer is
identified by its node id, the Ed25519 public key in its certificate. The package delivers consensus
messages, gossips transactions, and matches responses to requests. It checks that a message is
well-formed and leaves its meaning to the node. ``docs/protocol.md``, section 9, is the
specification.

Typical use::

    identity = Identity(node_key_seed)
    network = Network(identity, chain_id, host, port, handler)
    network.update_peers(peer_configs)
    network.bind()
    task = asyncio.create_task(network.run())

    network.broadcast(vote, priority=Priority.CONSENSUS)
    network.gossip(encoded_transactions)
    request = GetBlock(request_id=0, block_hash=block_hash)  # The network assigns the real id.
    response = await network.request(peer_id, request, timeout_s=2)

Incoming messages are passed to ``handler``, a :class:`p2p.network.Handler`. Call every method from
the event loop's thread. Sending never blocks and does not guarantee delivery: a message is lost if
the peer is disconnected or its send queue is full, and the node must retransmit where necessary.

Each module imports only modules that are listed below it:

* ``network``: :class:`~p2p.network.Network`, the entry point. It owns the peer list and the tasks.
* ``transport``: accepts and dials TCP connections and performs the TLS handshake.
* ``channel``: connects one TLS socket to its protocol state and its send queue.
* ``peers``: per-peer state that outlives a connection, such as penalties and pending requests.
* ``handshakes``: limits the inbound TLS handshakes of each address.
* ``protocol``: framing, the Hello handshake, heartbeats and rate limits, without any I/O.
* ``budget``: the share of CPU time that each peer, and all peers together, may use.
* ``messages``: the message types and their strict decoding.
* ``identity``: builds the TLS contexts from the node's key and the keys of its peers.
* ``tls``: bounds the size of a TLS handshake, and measures the time of decryption.
* ``addresses``: parses and formats ``host:port``.
* ``errors``: the exception types and the penalty points of each protocol violation.

The package imports ``ledger`` and ``consensus``, and never ``storage`` or ``node``.
"""
