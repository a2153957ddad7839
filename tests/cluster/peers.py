"""Edits the list of peers in the configuration of a node."""

from __future__ import annotations

import re
from collections.abc import Set as AbstractSet

from tests.cluster.cluster import Node


def keep_peers(node: Node, names: AbstractSet[str]) -> str:
    """Leave only these peers on a node's list; return the configuration as it was."""
    path = node.home / "config.toml"
    before = path.read_text()
    head, *peers = re.split(r"(?=^\[\[p2p\.peers\]\]$)", before, flags=re.MULTILINE)
    kept = [peer for peer in peers if any(f'name = "{name}"' in peer for name in names)]
    path.write_text(head + "".join(kept))
    return before


def connected(node: Node) -> set[str]:
    """Return the names of the peers that a node is connected to."""
    peers = node.api.get("/v1/peers")["items"]
    return {peer["name"] for peer in peers if peer["connected"]}


def set_address(node: Node, name: str, address: str) -> None:
    """Give one peer on a node's list another address."""
    path = node.home / "config.toml"
    entry = rf'(name = "{name}"\n.*\naddress = ).*'
    text, count = re.subn(entry, rf'\1"{address}"', path.read_text())
    assert count == 1, f"{name} is no peer with an address"
    path.write_text(text)
