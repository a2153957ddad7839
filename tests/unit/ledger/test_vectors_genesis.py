"""The node accepts and rejects the variants of the committed genesis as published."""

import json
from typing import Any

from ledger.errors import GenesisError
from ledger.genesis import chain_id, genesis_block, parse_genesis
from tests.support.vectors import load, patched


def hashes(genesis_json: Any) -> tuple[str, str] | None:
    """Return the chain id and the state root of a genesis, or None if it is invalid."""
    try:
        genesis = parse_genesis(json.dumps(genesis_json).encode())
    except GenesisError:
        return None
    return chain_id(genesis).hex(), genesis_block(genesis).state_root.hex()


def test_each_variant_of_the_genesis_has_the_published_verdict_and_hashes() -> None:
    document = load("genesis-rules")
    assert hashes(document["genesis"]) == (document["chain_id"], document["state_root"])
    for case in document["variants"]:
        expected = (case["chain_id"], case["state_root"]) if case["is_valid"] else None
        assert hashes(patched(document["genesis"], case["patch"])) == expected, case["case"]
