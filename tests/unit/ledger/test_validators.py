"""Validator sets and the quorum rule (protocol section 8.1)."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidValidatorSet
from ledger.validators import VALIDATORS_MAX, Chamber, ValidatorSet, mask_of, members_of
from tests.support.engine import validators


def plain_quorum(members: ValidatorSet, chosen: tuple[int, ...]) -> bool:
    """Apply the quorum rule of protocol section 8.1 literally."""
    if not 3 * len(chosen) > 2 * len(members):
        return False
    for chamber in Chamber:
        inside = [i for i, member in enumerate(members) if member.chamber is chamber]
        if inside and not 2 * len(set(inside) & set(chosen)) >= len(inside):
            return False
    return True


@pytest.mark.parametrize("government", range(11))
def test_quorum_matches_the_specification_for_all_sets_of_up_to_ten(government: int) -> None:
    """Covers every split into chambers and every subset of the members."""
    for commercial in range(11 - government):
        if government + commercial == 0:
            continue
        members = validators(government, commercial)
        for size in range(len(members) + 1):
            for chosen in combinations(range(len(members)), size):
                is_quorum = plain_quorum(members, chosen)
                assert members.has_quorum(mask_of((*chosen, *chosen))) == is_quorum
                assert (members.missing_for_quorum(mask_of(chosen)).members == 0) == is_quorum
                assert tuple(members_of(mask_of(chosen))) == chosen


@pytest.mark.parametrize(("size", "blocking"), [(1, 1), (3, 1), (4, 2), (5, 2), (6, 2), (7, 3)])
def test_a_third_of_the_members_is_blocking(size: int, blocking: int) -> None:
    members = validators(size, 0)
    assert members.is_blocking(mask_of(range(blocking)))
    assert not members.is_blocking(mask_of(range(blocking - 1)))


def test_members_are_sorted_and_found_by_their_keys() -> None:
    members = validators(2, 3)
    keys = [member.consensus_key for member in members]
    assert keys == sorted(keys)
    for index, member in enumerate(members):
        assert members.index_of_key(member.consensus_key) == index
        assert members.index_of_node(member.node_key) == index
    assert members.index_of_node(bytes(32)) is None


@pytest.mark.parametrize("field", ["consensus_key", "node_key"])
def test_duplicate_keys_are_rejected(field: str) -> None:
    """A duplicate key would let one validator count twice."""
    first, second = validators(1, 1)
    twin = replace(second, **{field: getattr(first, field)})
    with pytest.raises(InvalidValidatorSet, match="expected 2 different"):
        ValidatorSet([first, twin])


@pytest.mark.parametrize("size", [0, VALIDATORS_MAX + 1])
def test_an_empty_or_oversized_set_is_rejected(size: int) -> None:
    with pytest.raises(InvalidValidatorSet, match=f"got {size}"):
        validators(size, 0)
