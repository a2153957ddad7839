"""Regenerate the proof vectors with ``python -m tools.generate.proofs``.

Old proofs must remain valid, so regenerate them only for a deliberate protocol change. Besides the
proofs, ``proofs.json`` has the chain id, genesis header and initial validators that a checker
needs. The proofs cross three changes of the validator set.
"""

import json
from pathlib import Path
from typing import Any, Final

import msgspec

from ledger.genesis import genesis_block
from ledger.records import Organisation, Parameters
from ledger.values import encode
from mbi.check_proof import check_proof
from node.history.proofs import Prover
from tests.support.chain import Chain
from tests.support.genesis import make_network

FILE: Final = Path(__file__).parents[2] / "docs" / "vectors" / "proofs.json"
ABSENT: Final = Organisation.key("nobody")


def document() -> dict[str, Any]:
    """Return proofs of a transaction, a present key and an absent key on a new chain."""
    chain = Chain(make_network())
    chain.run_set_changes()
    prover = Prover(chain.records)
    found = [prover.snapshot_key(key) for key in (Parameters.key(), ABSENT)]
    chain.blocks(5)
    identifier = chain.ids[-1]
    transaction = prover.transaction_proof(identifier, newest=True)
    validators = msgspec.msgpack.decode(encode(chain.genesis.validators))
    checked = check_proof(transaction or b"", chain.chain_id, validators, {})
    return {
        "chain_id": chain.chain_id.hex(),
        "genesis_header": encode(genesis_block(chain.genesis)).hex(),
        "validators": [encode(member).hex() for member in chain.genesis.validators],
        "checkpoints": checked["checkpoints"],
        "transaction_id": identifier.hex(),
        "present_key": Parameters.key().hex(),
        "absent_key": ABSENT.hex(),
        "transaction": _hex(transaction),
        "present": _hex(prover.key_proof(found[0])),
        "absent": _hex(prover.key_proof(found[1])),
    }


def _hex(data: bytes | None) -> str:
    if data is None:
        raise LookupError("a header that certifies the claim is missing")
    return data.hex()


if __name__ == "__main__":
    FILE.write_text(json.dumps(document(), indent=1) + "\n")
