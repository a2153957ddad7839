"""A transaction is accepted only if every one of its signatures is valid, however it arrives."""

from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from consensus.ports import PeerId
from ledger.errors import InvalidSignature
from ledger.transaction import decode_transaction, wire_hash
from ledger.values import encode
from node.admission.pipeline import Admission
from node.core.shared import Core
from tests.support.chain import Chain
from tests.support.genesis import make_key
from tests.support.node import InlineVerifier, make_core, running, until
from tests.support.operations import pay

PEER = PeerId(b"p" * 32)
each_signer = pytest.mark.parametrize("forged_index", range(3))


@pytest.fixture
def chain() -> Chain:
    return Chain()


@pytest.fixture
def core(chain: Chain) -> Core:
    return make_core(chain)


@pytest.fixture
async def admission(core: Core) -> AsyncIterator[Admission]:
    admission = Admission(
        core, InlineVerifier(), publish=Mock(), penalize=Mock(), on_admitted=Mock()
    )
    with running(admission.run()):
        yield admission


def cosigned(chain: Chain) -> bytes:
    """Return a transaction that spends from three accounts and is signed by all three."""
    payments = [pay("issuer", 1, source=name) for name in ("bob", "carol")]
    return chain.wire("alice+bob+carol", pay("issuer", 1), *payments)


def forge(chain: Chain, wire: bytes, index: int) -> bytes:
    """Replace one signature of a transaction with a well-formed signature of another key."""
    signature = decode_transaction(chain.chain_id, wire).transaction.signatures[index]
    return wire.replace(encode(signature), encode(make_key("mallory").sign(b"forged")))


@each_signer
async def test_a_submitted_transaction_with_one_forged_signature_is_rejected(
    chain: Chain, core: Core, admission: Admission, forged_index: int
) -> None:
    """The valid transactions around it show that each result belongs to the right transaction."""
    forged = forge(chain, cosigned(chain), forged_index)
    wires = [cosigned(chain), forged, chain.wire("alice", pay("bob", 1)), cosigned(chain)]
    results = await admission.submit(wires)
    assert [result.code for result in results] == [None, "invalid_signature", None, None]
    assert core.mempool.get(wire_hash(forged)) is None
    assert len(core.mempool) == 3


@each_signer
async def test_a_gossiped_transaction_with_one_forged_signature_is_rejected(
    chain: Chain, core: Core, admission: Admission, forged_index: int
) -> None:
    forged = forge(chain, cosigned(chain), forged_index)
    valid = cosigned(chain)
    admission.on_gossip(PEER, [forged, valid])
    await until(lambda: core.mempool.get(wire_hash(valid)) is not None)
    assert len(core.mempool) == 1


@each_signer
async def test_a_block_with_one_forged_signature_is_rejected(
    chain: Chain, admission: Admission, forged_index: int
) -> None:
    valid = [cosigned(chain), cosigned(chain)]
    assert len(await admission.decode_and_verify(valid)) == 2
    with pytest.raises(InvalidSignature):
        await admission.decode_and_verify([valid[0], forge(chain, valid[1], forged_index)])


@each_signer
async def test_a_pending_transaction_does_not_validate_a_copy_with_a_forged_signature(
    chain: Chain, admission: Admission, forged_index: int
) -> None:
    """The copy has the same transaction id, because the id does not cover the signatures."""
    wire = cosigned(chain)
    await admission.submit([wire])
    with pytest.raises(InvalidSignature):
        await admission.decode_and_verify([forge(chain, wire, forged_index)])
