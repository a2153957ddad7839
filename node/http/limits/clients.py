"""Determines which client a connection or a request belongs to.

A client is an IPv4 address or an IPv6 /64, because one subscriber usually controls a whole /64.
Behind a trusted reverse proxy, the address comes from the ``X-Forwarded-For`` header.
"""

import re
from collections import deque
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final
from weakref import WeakValueDictionary

from node.home.config import HttpConfig
from node.http.limits.budget import ClientBudget, Consumer

RECENT_CLIENTS_MAX: Final = 4096
"""Number of the newest clients that are kept even without a connection, at about 1 KB each. An
evicted client returns with a full CPU budget. The budget that all clients share still applies."""
PROXY_HOPS_MAX: Final = 16
"""Maximum number of ``X-Forwarded-For`` entries that are read, counting from the right."""
IPV6_PREFIX_BITS: Final = 64

_ADDRESS_WITH_PORT: Final = re.compile(r"\[(?P<ipv6>.+)\](:[0-9]+)?|(?P<ipv4>[0-9.]+):[0-9]+")
"""Matches ``[2001:db8::1]:443`` and ``192.0.2.1:443``, which some proxies write."""

IpAddress = IPv4Address | IPv6Address


class Client(Consumer):
    """The state that all connections and requests of one client share.

    Its ``used_s`` orders the queue of new connections in ``node.http.limits.listener``.
    """

    def __init__(self, name: str, budget: ClientBudget | None, *, is_trusted: bool) -> None:
        self.name = name
        """The client's address or network."""
        self.budget = budget
        """The CPU budget. It is None for a trusted client and for a proxy's idle connections."""
        self.is_trusted = is_trusted
        """Whether the client is listed in ``http.trusted_clients``."""
        self.is_snapshot_client = False
        """Whether the client is listed in ``http.snapshot_clients``."""
        self.requests = 0
        """The number of requests in progress, including event streams."""


class ClientTable:
    """Finds or creates the :class:`Client` for an address."""

    def __init__(self, config: HttpConfig) -> None:
        self.proxies = Client("proxies", budget=None, is_trusted=False)
        """A placeholder client that owns the idle connections from trusted proxies."""
        self._client_share = config.client_cpu_percent / 100
        self._trusted_networks = [ip_network(text) for text in config.trusted_clients]
        self._snapshot_networks = [ip_network(text) for text in config.snapshot_clients]
        self._proxy_networks = [ip_network(text) for text in config.trusted_proxies]
        self._by_name: WeakValueDictionary[str, Client] = WeakValueDictionary()
        """Every client that has a connection or is in ``_recent``."""
        self._recent: deque[Client] = deque(maxlen=RECENT_CLIENTS_MAX)

    def __len__(self) -> int:
        return len(self._by_name)

    def is_proxy(self, address: IpAddress) -> bool:
        """Return whether an address is listed in ``http.trusted_proxies``."""
        return any(address in network for network in self._proxy_networks)

    def client_at(self, address: IpAddress) -> Client:
        """Return the client that an address belongs to."""
        is_trusted = any(address in network for network in self._trusted_networks)
        is_snapshot_client = any(address in network for network in self._snapshot_networks)
        if is_trusted or is_snapshot_client or isinstance(address, IPv4Address):
            name = str(address)
        else:
            name = str(IPv6Network((int(address), IPV6_PREFIX_BITS), strict=False))
        client = self._by_name.get(name)
        if client is None:
            budget = None if is_trusted else ClientBudget(self._client_share)
            client = Client(name, budget, is_trusted=is_trusted)
            client.is_snapshot_client = is_snapshot_client
            self._by_name[name] = client
            self._recent.append(client)
        return client

    def forwarded_client(self, peer: IpAddress, forwarded_for: Sequence[str]) -> Client:
        """Return the client of a request that may have passed through trusted proxies.

        Each proxy appends the address from which it received the request. The client is therefore
        the rightmost address that is not a trusted proxy. Entries further to the left are ignored,
        because the client could have forged them. If the next entry is missing or is not an
        address, the proxy that should have written it is treated as the client.

        Args:
            peer: The address at the other end of the connection.
            forwarded_for: The values of the request's ``X-Forwarded-For`` headers, in order.
        """
        address = peer
        hops = ",".join(forwarded_for).rsplit(",", PROXY_HOPS_MAX)
        while hops and self.is_proxy(address):
            try:
                address = parse_ip_address(hops.pop().strip())
            except ValueError:
                break
        return self.client_at(address)


def parse_ip_address(text: str) -> IpAddress:
    """Parse an address, which may have a port. An IPv4-mapped address becomes the IPv4 address.

    Raises:
        ValueError: The text is not an IP address.
    """
    with_port = _ADDRESS_WITH_PORT.fullmatch(text)
    if with_port is not None:
        text = with_port["ipv6"] or with_port["ipv4"]
    address = ip_address(text)
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address
