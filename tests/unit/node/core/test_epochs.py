"""A node tracks the current and scheduled validator sets, and the participation of each member."""

from collections import Counter

import pytest
from msgspec.structs import replace

from consensus.rules import leader_order
from ledger.errors import BodyMismatch, LedgerError, NonCanonicalEncoding
from ledger.instruments.governance import SetParameters
from ledger.values import Epoch, Height, encode
from node.core.epochs import Epochs, Participation, decode_validators, validate_next_validators
from tests.support.chain import Chain, make_header
from tests.support.genesis import make_network, validator
from tests.support.node import make_core

MEMBERS = Chain(make_network()).members


def next_set_sizes(epochs: Epochs) -> list[int]:
    """Return the size of the next set for blocks that certify the heights 0 to 4."""
    epochs.reload()
    return [len(epochs.next_set(Height(height)) or ()) for height in range(5)]


def test_a_set_is_due_from_the_height_that_scheduled_it_until_its_boundary_block() -> None:
    """A set that is scheduled after the certified height waits for the next epoch (rule V5)."""
    chain = Chain(make_network())
    epochs, joining = make_core(chain).epochs, validator("gov-8")
    assert (epochs.current.base, epochs.closing_certificates(), next_set_sizes(epochs)) == (
        chain.base,
        (),
        [0] * 5,
    )
    chain.submit_change(SetParameters(chain.state.parameters))  # This also ends the epoch.
    chain.block()
    chain.schedule_set_change(joining)
    assert next_set_sizes(epochs) == [0, 5, 5, 6, 6]
    assert epochs.current_and_scheduled_members() == {
        one.node_key: one.name for one in (*MEMBERS, joining)
    }
    chain.blocks(1)
    assert next_set_sizes(epochs) == [0, 0, 0, 6, 6]
    assert (epochs.current.number, epochs.current.base_hash) == (1, chain.steps[4].digest)


def test_a_closed_epoch_keeps_its_set_and_its_closing_certificate() -> None:
    chain = Chain(make_network()).run_set_changes()
    epochs, boundaries = (
        make_core(chain).epochs,
        [s for s in chain.steps if s.block.next_validators],
    )
    assert list(epochs.closing_certificates()) == [step.certificate for step in boundaries]
    sets = [MEMBERS.members, *(step.block.next_validators for step in boundaries)]
    assert [tuple(epochs.validators_of(Epoch(epoch)) or ()) for epoch in range(4)] == sets
    assert epochs.validators_of(Epoch(4)) is None


# --- The body of a boundary block -----------------------------------------------------------------


def test_the_next_validators_must_match_the_header() -> None:
    members = MEMBERS.members
    header = replace(make_header(1), next_validator_set_hash=MEMBERS.hash)
    validate_next_validators(header, members)
    for wrong in ((), members[:-1], members[::-1], members[:1] * 2):
        with pytest.raises(LedgerError):
            validate_next_validators(header, wrong)
    with pytest.raises(BodyMismatch):
        validate_next_validators(make_header(1), members)


def test_validators_must_be_canonically_encoded() -> None:
    members = MEMBERS.members
    payload = encode(members)
    assert decode_validators(payload) == members
    for wrong in (payload + b"\0", payload[:-1], b"", b"\xc0"):
        with pytest.raises(LedgerError):
            decode_validators(wrong)
    with pytest.raises(NonCanonicalEncoding):
        decode_validators(b"\xdc\x00" + bytes([len(members)]) + payload[1:])


# --- Participation --------------------------------------------------------------------------------


def test_participation_is_counted_by_name_across_set_changes() -> None:
    chain = Chain(make_network())
    epochs = make_core(chain).epochs
    participation, proposed, signed = (
        Participation(chain.chain_id, chain.base, epochs),
        Counter[str](),
        Counter[str](),
    )
    for _, block, _, certificate in Chain(make_network()).run_set_changes().steps[1:]:
        proposed[chain.members[block.header.proposer].name] += 1
        signed.update(member.name for member in chain.members)
        chain.add(block)
        epochs.reload()
        participation.on_executed(block.header, certificate)
    assert (participation.proposed, participation.signed, participation.missed.total()) == (
        proposed,
        signed,
        0,
    )
    # Views restart at 1 in a new epoch, so a block in view 3 means that two leaders missed theirs.
    participation.on_executed(chain.add_boundary(chain.members.members), None)
    epochs.reload()
    participation.on_executed(replace(chain.next_block().header, view=3), None)
    order = leader_order(chain.chain_id, chain.epoch, chain.members)
    assert participation.missed == {chain.members[index].name: 1 for index in order[1:3]}
