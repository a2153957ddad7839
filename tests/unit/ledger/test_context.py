"""Commit, rollback and the journal of an execution context."""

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


def context_over(stored: Mapping[bytes, Record]) -> ExecutionContext:
    return ExecutionContext(stored.get, ZERO_DIGEST, Height(1), TimeMs(1))


@given(TRANSACTIONS)
def test_only_committed_writes_remain_and_the_journal_lists_the_replaced_records(
    transactions: list[tuple[list[Write], bool]],
) -> None:
    stored: dict[bytes, Record] = {KEYS[0]: holding(10), KEYS[1]: holding(11)}
    context, expected = context_over(stored), dict[bytes, Record](stored)
    written: set[bytes] = set()
    for writes, is_committed in transactions:
        changes = []
        for key, amount in writes:
            changes.append((key, context.record(key), holding(amount)))
            context.put(key, holding(amount))
        assert context.journal == changes
        if is_committed:
            context.commit()
            expected.update({key: holding(amount) for key, amount in writes})
            written.update(key for key, _ in writes)
        else:
            context.roll_back()
        assert [context.record(key) for key in KEYS] == [expected.get(key) for key in KEYS]
    assert context.changed == {key: expected[key] for key in written}
