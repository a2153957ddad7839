"""State and services that the components of a node share.

``node.core.shared.Core`` bundles the chain, the ledger state, the mempool, the current epoch, the
execution progress, the metrics and the clock. ``node.core.threads`` has the worker threads.
"""
