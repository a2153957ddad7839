"""Parses and formats network addresses: ``host:port``, or ``[::1]:port`` for an IPv6 host."""

import re
from ipaddress import IPv6Address
from typing import Final

PORT_MAX: Final = 65535

_ADDRESS: Final = re.compile(
    r"""
    (?: \[ (?P<ipv6> [0-9A-Fa-f:.]{2,45} (?: % [\w-]{1,15} )? ) \]
      | (?P<name> (?: [\w-]{1,63} \. ){0,15} [\w-]{1,63} \.? )
    )
    : (?P<port> \d{1,5} )
    """,
    re.ASCII | re.VERBOSE,
)
"""Matches a host and a port. The group ``ipv6`` may end in a zone such as ``%eth0``. The group
``name`` is a DNS name or an IPv4 address."""


def split_host_port(address: str) -> tuple[str, int]:
    """Return the host, without brackets, and the port of an address.

    Raises:
        ValueError: The address is malformed. The message shows the expected forms.
    """
    problem = f"{address!r} must look like host:port, or like [::1]:26100 for an IPv6 address"
    match = _ADDRESS.fullmatch(address)
    if match is None or not 0 < int(match["port"]) <= PORT_MAX:
        raise ValueError(problem)
    if match["ipv6"] is not None:
        try:
            IPv6Address(match["ipv6"])
        except ValueError as error:
            raise ValueError(problem) from error
    return match["ipv6"] or match["name"], int(match["port"])


def join_host_port(host: str, port: int) -> str:
    """Format an address as it is written in a URL or in the configuration."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
