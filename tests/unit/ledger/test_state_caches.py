"""The caches of the state are bounded in bytes, and eviction does not change what is read."""

import pytest

from ledger import state as module
from ledger.instruments.accounts import RegisterAccount, account_address
from ledger.records import KEYS_MAX, AssetClass
from node.home.directory import Database
from tests.support.chain import Chain
from tests.support.genesis import key_weight, make_economy
from tests.support.operations import grant

CACHE_BYTES = 10_000


def test_large_records_do_not_grow_the_caches_beyond_their_limits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "DECODED_LARGE_BYTES_MAX", CACHE_BYTES)
    chain = Chain(make_economy())
    chain.expect_ok("central", grant("bank", AssetClass.MEMBERSHIP, chain.until()))
    state = chain.state = Database(chain.store, chain.chain_id, CACHE_BYTES).state
    keys = tuple(key_weight(f"key {number}") for number in range(KEYS_MAX))
    chain.expect_ok("bank", *(RegisterAccount(None, "bank", keys, 1, 1, n) for n in range(50)))
    for number in range(50):
        account = state.account(account_address(keys, 1, 1, number))
        assert account is not None
        assert account.keys == keys
        caches = vars(state)
        assert sum(map(len, caches["_encoded_cache"].values())) <= CACHE_BYTES
        decoded = caches["_decoded_cache"].values()
        assert sum(getattr(record, "keys", ()) == keys for record in decoded) <= 17
