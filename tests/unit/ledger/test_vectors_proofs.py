"""The standalone checker gives the verdict of each proof vector. See also ``tests/web``."""

from typing import Any, Final

import pytest

from mbi.check_proof import CHAMBERS, ProofRejected, check_proof
from tests.support.vectors import load

CASES: Final = [
    pytest.param(document, case, id=case["case"])
    for document in map(load, ("proofs-format", "proofs-finality", "proofs-claims"))
    for case in document["proofs"]
]


def check(document: Any, case: Any) -> Any:
    validators = [
        [
            validator["name"],
            validator["organisation"],
            CHAMBERS[validator["chamber"]],
            bytes.fromhex(validator["consensus_key"]),
            bytes.fromhex(validator["node_key"]),
        ]
        for validator in document["genesis"]["validators"]
    ]
    pairs = (checkpoint.split(":") for checkpoint in case["checkpoints"])
    checkpoints = {int(epoch): bytes.fromhex(base) for epoch, base in pairs}
    chain_id = bytes.fromhex(document["chain_id"])
    return check_proof(bytes.fromhex(case["file"]), chain_id, validators, checkpoints)


@pytest.mark.parametrize(("document", "case"), CASES)
def test_the_checker_gives_the_expected_verdict(document: Any, case: Any) -> None:
    if case["code"] != "ok":
        with pytest.raises(ProofRejected, match=f"^{case['code']}: "):
            check(document, case)
        return
    facts = check(document, case)
    for name, expected in case["facts"].items():
        value = facts[name]
        assert (value.hex() if isinstance(value, bytes) else value) == expected
