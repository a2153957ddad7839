"""Limits the inbound TLS handshakes, which any client can start (ADR 0039).

A handshake costs several milliseconds of CPU time before the client has proved its identity. The
limits are therefore kept per *source*, which is an IPv4 address or an IPv6 /64 network.
"""

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from ipaddress import IPv6Address, IPv6Network, ip_address
from typing import Final

from consensus.ports import PeerId
from p2p.budget import TokenBucket
from p2p.protocol import Limits

SOURCES_MAX: Final = 4_096
"""Number of sources whose handshake rate is remembered. The least recently seen one is evicted."""

IPV6_PREFIX_BITS: Final = 64
"""Length of the prefix that one IPv6 customer usually controls."""


class HandshakeLimiter:
    """Decides whether a new inbound connection may start its TLS handshake."""

    def __init__(self, limits: Limits) -> None:
        def new_bucket(_source: str) -> TokenBucket:
            return TokenBucket(limits.source_handshakes_per_s, limits.source_handshakes_burst)

        self._bucket_of = lru_cache(maxsize=SOURCES_MAX)(new_bucket)
        """Returns a source's token bucket, and creates it if the source is not in the cache."""
        self._shared_bucket = TokenBucket(limits.handshakes_per_s, limits.handshakes_burst)
        self._validator_sources: dict[PeerId, str] = {}
        """The source of each validator's latest connection."""

    def admit(self, source: str, now_s: float) -> bool:
        """Count a handshake and return True, or return False if it would exceed a limit.

        The source of a validator is exempt from the shared limit, so that a flood from many other
        addresses cannot keep the validator from reconnecting.
        """
        buckets = [self._bucket_of(source)]
        if source not in self._validator_sources.values():
            buckets.append(self._shared_bucket)
        if any(bucket.wait_s(now_s) > 0 for bucket in buckets):
            return False
        for bucket in buckets:
            bucket.take(1, now_s)
        return True

    def on_validator_connected(self, peer: PeerId, source: str) -> None:
        """Record the source from which a validator has connected."""
        self._validator_sources[peer] = source


def choose_eviction[Handshake](sources: Mapping[Handshake, str]) -> Handshake:
    """Return the oldest handshake of the source that has the most handshakes in progress.

    Args:
        sources: The source of every handshake in progress, oldest handshake first.
    """
    [(busiest, _)] = Counter(sources.values()).most_common(1)
    return next(handshake for handshake, source in sources.items() if source == busiest)


def source_of(host: str) -> str:
    """Return the source to which an IP address belongs."""
    address = ip_address(host)
    if not isinstance(address, IPv6Address):
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(IPv6Network((int(address), IPV6_PREFIX_BITS), strict=False))
