"""Parsing and formatting ``host:port``."""

import pytest

from p2p.addresses import join_host_port, split_host_port


@pytest.mark.parametrize(
    ("address", "host"),
    [
        ("[::1]:26100", "::1"),
        ("[fe80::1%eth0]:26100", "fe80::1%eth0"),
        ("192.0.2.1:26100", "192.0.2.1"),
        ("node-1.bank.example.:26100", "node-1.bank.example."),
    ],
)
def test_an_address_is_printed_as_it_was_written(address: str, host: str) -> None:
    assert split_host_port(address) == (host, 26100)
    assert join_host_port(host, 26100) == address


@pytest.mark.parametrize(
    "address",
    [
        "",
        "host",
        ":1",
        "h:0",
        "h:65536",
        "::1:26100",
        "[::1]",
        "[host]:1",
        "a..b:1",
        "[::1%a..b]:1",
        "http://h:1",
    ],
)
def test_a_malformed_or_ambiguous_address_is_rejected(address: str) -> None:
    with pytest.raises(ValueError, match="must look like host:port"):
        split_host_port(address)
