"""The working copy of one block's records: undone exactly, and aware of what it replaced."""

from __future__ import annotations

from collections.abc import Mapping

from hypothesis import given
from hypothesis import strategies as st

from ledger.context import ExecutionContext
from ledger.records import Holding, Record
from ledger.values import ZERO_DIGEST, Amount, Height, TimeMs

KEYS = [b"\x04%d" % number for number in range(4)]

Write = tuple[bytes, int]
TRANSACTIONS = st.lists(
    st.tuples(
        st.lists(st.tuples(st.sampled_from(KEYS), st.integers(0, 3)), max_size=4), st.booleans()
    )
)


def holding(amount: int) -> Holding:
    return Holding(Amount(amount), is_authorised=False, day=0, day_sent=Amount(0))


def view_over(stored: Mapping[bytes, Record]) -> ExecutionContext:
    return ExecutionContext(stored.get, ZERO_DIGEST, Height(1), TimeMs(1))


@given(TRANSACTIONS)
def test_only_what_was_committed_stays_and_is_known_with_what_it_replaced(
    transactions: list[tuple[list[Write], bool]],
) -> None:
    stored: dict[bytes, Record] = {KEYS[0]: holding(10), KEYS[1]: holding(11)}
    view, expected = view_over(stored), dict[bytes, Record](stored)
    written: set[bytes] = set()
    for writes, is_kept in transactions:
        changes = []
        for key, amount in writes:
            changes.append((key, view.record(key), holding(amount)))
            view.put(key, holding(amount))
        assert view.journal == changes
        if is_kept:
            view.commit()
            expected.update({key: holding(amount) for key, amount in writes})
            written.update(key for key, _ in writes)
        else:
            view.roll_back()
        assert [view.record(key) for key in KEYS] == [expected.get(key) for key in KEYS]
    assert view.changed == {key: expected[key] for key in written}
