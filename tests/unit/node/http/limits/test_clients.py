"""Which client an address or a forwarded request belongs to."""

import pytest

from node.home.config import HttpConfig
from node.http.limits import clients
from node.http.limits.clients import ClientTable, parse_ip_address

CONFIG = HttpConfig(
    trusted_proxies=("10.0.0.0/24", "2001:db8:f::1"),
    trusted_clients=("198.51.100.0/24", "2001:db8:a::1"),
)


@pytest.mark.parametrize(
    ("address", "name", "is_trusted"),
    [
        ("192.0.2.1", "192.0.2.1", False),
        ("::ffff:192.0.2.1", "192.0.2.1", False),
        ("2001:db8::ffff", "2001:db8::/64", False),
        ("2001:db8:0:1::1", "2001:db8:0:1::/64", False),
        ("fe80::1%eth0", "fe80::/64", False),
        ("127.0.0.1", "127.0.0.1", False),
        ("::ffff:198.51.100.7", "198.51.100.7", True),
        ("2001:db8:a::1", "2001:db8:a::1", True),
        ("2001:db8:a::2", "2001:db8:a::/64", False),
    ],
)
def test_client_is_an_ipv4_address_or_an_ipv6_network(
    address: str, name: str, is_trusted: bool
) -> None:
    client = ClientTable(CONFIG).client_at(parse_ip_address(address))
    assert (client.name, client.is_trusted, client.budget is None) == (name, is_trusted, is_trusted)


@pytest.mark.parametrize(
    ("peer", "headers", "name"),
    [
        ("10.0.0.1", ["192.0.2.1"], "192.0.2.1"),
        ("10.0.0.1", ["198.51.100.7, 192.0.2.1"], "192.0.2.1"),
        ("10.0.0.1", ["198.51.100.7", "192.0.2.1,10.0.0.2"], "192.0.2.1"),
        ("10.0.0.1", ["nonsense, 192.0.2.1:443"], "192.0.2.1"),
        ("2001:db8:f::1", ["[2001:db8::5]:443"], "2001:db8::/64"),
        ("::ffff:10.0.0.1", ["::ffff:192.0.2.1"], "192.0.2.1"),
        ("10.0.0.1", ["198.51.100.7, unknown"], "10.0.0.1"),
        ("10.0.0.1", [], "10.0.0.1"),
        ("10.0.0.1", ["198.51.100.7" + ",10.0.0.2" * 500], "10.0.0.2"),
        ("192.0.2.9", ["198.51.100.7"], "192.0.2.9"),
    ],
    ids=range(10),
)
def test_forwarded_client_is_the_rightmost_untrusted_hop(
    peer: str, headers: list[str], name: str
) -> None:
    assert ClientTable(CONFIG).forwarded_client(parse_ip_address(peer), headers).name == name


def test_table_forgets_old_clients_unless_they_are_connected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(clients, "RECENT_CLIENTS_MAX", 10)
    table = ClientTable(CONFIG)
    connected = table.client_at(parse_ip_address("192.0.2.1"))
    for number in range(100):
        table.client_at(parse_ip_address(f"2001:db8:1:{number}::1"))
    assert len(table) == 11
    assert table.client_at(parse_ip_address("192.0.2.1")) is connected
