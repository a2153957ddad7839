"""What the vectors of idempotency keys cannot show: unstored blocks, simulation and export."""

from typing import Final

import pytest
from msgspec.structs import replace

from ledger import execution
from ledger import genesis as genesis_module
from ledger.errors import TooLarge
from ledger.execution import BlockOutcome, simulate
from ledger.genesis import Genesis, genesis_json, parse_genesis, successor_genesis
from ledger.idempotency import IdempotencyEntry
from ledger.values import ZERO_DIGEST, TimeMs
from storage.idempotency import idempotency_entries, verify_idempotency_keys
from tests.support.chain import Chain
from tests.support.genesis import make_genesis
from tests.support.operations import pay

DUPLICATE: Final = "idempotency_duplicate"
CONFLICT: Final = "idempotency_conflict"
PAYMENT: Final = pay("bob", 5)


def test_the_payment_shortcut_gives_the_same_block_as_the_general_rules(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def execute() -> BlockOutcome:
        chain = Chain()
        attempts = [("a", 2_000), ("a", 5), ("a", 5), ("a", 6), ("", 5), ("b", 5)]
        payments = [
            chain.transaction("alice", pay("bob", amount), idempotency_key=key)
            for key, amount in attempts
        ]
        return chain.execute(*payments, chain.transaction("alice", idempotency_key="c"))

    with_shortcut = execute()
    codes = [receipt.code for receipt in with_shortcut.receipts]
    assert codes == ["insufficient_balance", "ok", DUPLICATE, CONFLICT, "ok", "ok", "ok"]
    monkeypatch.setattr(execution, "apply_ordinary_payment", lambda *_: None)
    assert execute() == with_shortcut


def test_a_key_is_used_before_its_block_is_stored() -> None:
    chain = Chain()
    steps = [
        chain.apply(chain.next_block([chain.wire("alice", PAYMENT, idempotency_key=key)]))
        for key in ("a", "b", "a")
    ]
    assert [step.outcome.receipts[0].code for step in steps] == ["ok", "ok", DUPLICATE]
    repeats = [chain.transaction("alice", PAYMENT, idempotency_key=key) for key in ("a", "b")]
    for step in steps:
        for repeat in repeats:
            assert simulate(chain.state, repeat, chain.next_time_ms)[0].code == DUPLICATE
        chain.save(step)
    verify_idempotency_keys(chain.store)


def test_a_simulation_names_the_original_and_uses_no_key() -> None:
    chain = Chain()
    payment = chain.transaction("alice", PAYMENT, idempotency_key="a")
    giving_up = chain.transaction("alice", idempotency_key="b")
    for transaction in (payment, giving_up):
        assert simulate(chain.state, transaction, chain.next_time_ms)[0].code == "ok"
    chain.block(payment.wire, giving_up.wire)
    for key, amount, code, original, advice in (
        ("a", 5, DUPLICATE, payment, "do not sign it again"),
        ("a", 6, CONFLICT, payment, "a different request"),
        ("b", 5, CONFLICT, giving_up, "was given up"),
    ):
        repeat = chain.transaction("alice", pay("bob", amount), idempotency_key=key)
        receipt, message, writes = simulate(chain.state, repeat, chain.next_time_ms)
        assert (receipt, writes) == (chain.execute(repeat).receipts[0], {})
        assert receipt.code == code
        assert original.id.hex() in message
        assert advice in message
        assert f"idempotency key {key} " in message


def test_giving_up_a_key_twice_is_not_reported_as_a_request_that_was_carried_out() -> None:
    chain = Chain()
    first, second = (chain.transaction("alice", idempotency_key="a") for _ in range(2))
    chain.block(first.wire)
    receipt, message, _ = simulate(chain.state, second, chain.next_time_ms)
    assert receipt.code == DUPLICATE
    assert f"given up earlier, by transaction {first.id.hex()}" in message


# --- Export ---------------------------------------------------------------------------------------


def export(chain: Chain, since_ms: int = 0) -> Genesis:
    return successor_genesis(
        chain.genesis,
        [(key, chain.state.record(key)) for key in chain.state.keys(b"") if key],
        chain.chain.head().header.time_ms,
        chain.genesis.validators,
        idempotency_entries=idempotency_entries(chain.store),
        since_ms=since_ms,
    )


@pytest.mark.parametrize(
    ("later_ms", "codes"),
    [(-1_000, [DUPLICATE, DUPLICATE]), (0, ["ok", DUPLICATE]), (1, ["ok", "ok"])],
)
def test_an_export_keeps_the_keys_from_a_time_on(later_ms: int, codes: list[str]) -> None:
    chain = Chain()
    chain.block(chain.wire("alice", PAYMENT, idempotency_key="a"))
    last = chain.block(chain.wire("alice", PAYMENT, idempotency_key="b"))
    successor = Chain(parse_genesis(genesis_json(export(chain, last.time_ms + later_ms))))
    assert [successor.send("alice", PAYMENT, idempotency_key=key).code for key in "ab"] == codes
    verify_idempotency_keys(successor.store)


def test_an_export_stops_at_more_keys_than_a_genesis_file_can_hold(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    entry_bytes = genesis_module._IDEMPOTENCY_ENTRY_JSON_BYTES_MIN  # noqa: SLF001
    shortest = IdempotencyEntry(ZERO_DIGEST, ZERO_DIGEST, ZERO_DIGEST, TimeMs(0))
    one, two = (replace(make_genesis(), idempotency_keys=(shortest,) * count) for count in (1, 2))
    assert len(genesis_json(two)) - len(genesis_json(one)) >= entry_bytes

    chain = Chain()
    monkeypatch.setattr(genesis_module, "GENESIS_BYTES_MAX", 10 * entry_bytes)
    chain.block(*(chain.wire("alice", idempotency_key=str(number)) for number in range(10)))
    assert len(export(chain).idempotency_keys) == 10
    last = chain.block(chain.wire("alice", idempotency_key="10"))
    with pytest.raises(TooLarge, match="more than 10 idempotency keys"):
        export(chain)
    assert len(export(chain, last.time_ms).idempotency_keys) == 1
