"""The packed nonce keys give the same results as the plain sets, in bounded memory."""

from __future__ import annotations

from random import Random

import pytest

from ledger.block_rules import NONCE_PERIOD_MS, AncestorNonces, UsedNonces
from ledger.values import TimeMs
from storage import nonces
from storage.nonces import FinalNonces


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nonces, "UNPACKED_KEYS_MAX", 3)
    monkeypatch.setattr(nonces, "BUCKETS", 2)


def test_packed_keys_agree_with_plain_sets_through_reuse_and_expiry() -> None:
    """The keys are mostly zeros, so they also occur across the boundaries between entries."""
    random = Random(1)
    keys = [bytes(shift) + b"\x01" + bytes(27 - shift) for shift in range(28)] + [bytes(28)]
    plain, packed = UsedNonces(), FinalNonces()
    time_ms = TimeMs(0)
    blocks_with_packed_keys = 0
    for _ in range(300):
        time_ms = TimeMs(time_ms + random.randrange(NONCE_PERIOD_MS))
        block = UsedNonces()
        for key in random.sample(keys, random.randrange(4)):
            block.add(time_ms + random.randrange(5 * NONCE_PERIOD_MS), key)
        plain.merge_block(time_ms, block)
        packed.merge_block(time_ms, block)
        collections = packed.conflicting(time_ms)
        assert sum(len(each) for each in collections if isinstance(each, set)) <= 3
        blocks_with_packed_keys += not all(isinstance(each, set) for each in collections)
        later_ms = TimeMs(time_ms + random.randrange(3 * NONCE_PERIOD_MS))
        expected, actual = (AncestorNonces(later_ms, [used]) for used in (plain, packed))
        for key in keys:
            assert (key in packed) == (key in plain) != packed.isdisjoint({key})
            assert (key in actual) == (key in expected) != actual.isdisjoint({key})
    assert blocks_with_packed_keys > 100
    packed.merge_block(TimeMs(time_ms + 6 * NONCE_PERIOD_MS), UsedNonces())
    assert packed.conflicting(TimeMs(0)) == []
