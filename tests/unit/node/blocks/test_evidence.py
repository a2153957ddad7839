"""Evidence of equivocation is verified, stored, and relayed to peers once."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from consensus.ports import PeerId
from ledger.crypto import verify
from ledger.values import Epoch, encode
from node.blocks.evidence import Case, EvidencePool
from p2p.messages import EvidenceMessage, Priority, decode_message
from p2p.network import Network
from storage.chain import Evidence
from tests.support.chain import Chain
from tests.support.genesis import make_network
from tests.support.node import make_core

PEER = PeerId(b"p" * 32)


VOTES = Chain(make_network()).double_vote()


MEMBERS = Chain(make_network()).members


class Harness:
    """An evidence pool on a test chain, with a mock network and a counted signature check."""

    def __init__(self) -> None:
        self.chain = Chain(make_network())
        self.network = Mock(Network)
        self.penalize = Mock()
        self.verify = Mock(side_effect=verify)
        self.evidence = self.load_pool()

    def load_pool(self) -> EvidencePool:
        """Return a pool that has just read the database, as after a restart."""
        core = make_core(self.chain)
        core.verify = self.verify
        return EvidencePool(core, self.network, penalize=self.penalize, save=self.chain.store.write)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_evidence_from_a_peer_is_stored_and_relayed_once(harness: Harness) -> None:
    """It is not sent back to its source, and it is not relayed again after a restart."""
    harness.evidence.on_message(PEER, EvidenceMessage(*VOTES))
    harness.evidence.on_message(PEER, EvidenceMessage(*VOTES[::-1]))
    assert harness.verify.call_count == 2, "repeated evidence is not verified again"
    restarted = harness.load_pool()
    assert restarted.cases() == harness.evidence.cases()
    restarted.on_message(PEER, EvidenceMessage(*VOTES))
    restarted.add(Evidence(*VOTES))
    assert list(harness.chain.chain.evidence()) == [Evidence(*VOTES)]
    harness.network.broadcast.assert_called_once_with(
        EvidenceMessage(*VOTES), priority=Priority.CONSENSUS, exclude=(PEER,)
    )
    harness.penalize.assert_not_called()


def test_invalid_evidence_is_dropped_and_its_sender_is_penalized(harness: Harness) -> None:
    first, second = VOTES
    forged = replace(second, signature=bytes(64))
    pairs = [(first, first), (first, forged), (forged, first)]
    pairs += [(replace(first, voter=n), replace(second, voter=n)) for n in (1, 99, 2**40, -1)]
    for number, pair in enumerate(pairs, 1):
        harness.evidence.on_message(PEER, EvidenceMessage(*pair))
        harness.penalize.assert_called_with(PEER, "invalid_evidence")
        assert harness.penalize.call_count == number
    assert list(harness.chain.chain.evidence()) == []
    harness.network.broadcast.assert_not_called()


@pytest.mark.parametrize("epoch", [1, 2, 2**63, 2**64 - 1])
def test_evidence_from_a_future_epoch_is_ignored_without_a_penalty(
    harness: Harness, epoch: int
) -> None:
    """The peer may be ahead. Any epoch number can be decoded, and none may crash the node."""
    first, second = (replace(vote, epoch=Epoch(epoch)) for vote in VOTES)
    decoded = decode_message(encode(EvidenceMessage(first, second)))
    assert isinstance(decoded, EvidenceMessage)
    harness.evidence.on_message(PEER, decoded)
    assert list(harness.chain.chain.evidence()) == []
    harness.penalize.assert_not_called()


def test_known_evidence_is_listed_and_sent_to_newly_connected_peers(harness: Harness) -> None:
    harness.evidence.on_connected(PEER)
    assert harness.evidence.cases() == []
    harness.network.send.assert_not_called()
    harness.evidence.add(Evidence(*VOTES))
    harness.evidence.on_connected(PEER)
    assert harness.evidence.cases() == [Case(Evidence(*VOTES), MEMBERS[0])]
    harness.network.send.assert_called_once_with(
        PEER, EvidenceMessage(*VOTES), priority=Priority.CONSENSUS
    )
