"""Hold orders of enforcement agencies."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from ledger.context import ExecutionContext
from ledger.errors import InsufficientBalance, InvalidOperation
from ledger.instruments.organisations import SecondAgencyMissing, check_agencies, check_until
from ledger.instruments.settlements import (
    SETTLEMENT_MS_MAX,
    Leg,
    Locked,
    Settlement,
    SettlementOutcome,
    add_settlement,
    settlement_id,
)
from ledger.operation import Event, Operation, Requirement, regulator_of
from ledger.records import Account, AssetClass, Holding, Record
from ledger.values import (
    DAY_MS,
    MEMO_BYTES_MAX,
    Address,
    Amount,
    AmountField,
    AssetField,
    Digest,
    TextField,
    TimeField,
    TimeMs,
    format_address,
    validate_text,
)

ALONE_MS_MAX: Final = 3 * DAY_MS
"""How long one agency alone can keep something from its owner."""

ALONE_PAUSE_MS: Final = 30 * DAY_MS
"""Before any agency alone may take the same asset of the same account again."""


class LoneOrder(Record, frozen=True):
    """When an asset of an account was last ordered aside by one agency alone."""

    prefix = b"\x0a"
    key_only_fields = (("owner", Address), ("asset", str))

    ordered_ms: TimeMs


class HoldOrdered(Event, frozen=True, tag=19):
    """An agency set somebody's property aside; why is in its operation, for all to read."""

    settlement: Digest
    owner: Address
    agency: Address
    second: Address
    document: Digest


class OrderHold(Operation, frozen=True, tag=20):
    """Set somebody's property aside; acts for an agency. The second pays it out by affirming."""

    owner: Address
    asset: AssetField
    amount: AmountField
    """At most; less if the owner has less."""
    beneficiary: Address
    second: Address
    """An agency of another organisation; it signs too if this shall last longer than three days."""
    document: Digest
    basis: TextField
    """Law and file number; no persons, because it can never be deleted."""
    until_ms: TimeField

    def validate(self) -> None:
        validate_text(self.basis, MEMO_BYTES_MAX)
        if self.owner in (self.beneficiary, self.second):
            raise InvalidOperation("expected another beneficiary and second agency than the owner")

    def requires(self, ledger: ExecutionContext) -> Requirement:
        return regulator_of(AssetClass.ENFORCEMENT)

    def apply(self, actor: Account, ledger: ExecutionContext) -> tuple[Event, ...]:
        ledger.require_account(self.beneficiary)
        if ledger.has_signed(self.second, as_admin=True):
            check_agencies(ledger, actor, self.second)
            check_until(ledger, self.until_ms, SETTLEMENT_MS_MAX)
        else:
            check_until(ledger, self.until_ms, ALONE_MS_MAX)
            _note_alone(self.owner, self.asset, ledger)
        key = Holding.key(self.owner, self.asset)
        holding = ledger.holding(key)
        amount = Amount(min(self.amount, holding.amount))
        if not amount:
            raise InsufficientBalance(f"{format_address(self.owner)} has no {self.asset}")
        ledger.put(key, replace(holding, amount=holding.amount - amount))
        name = settlement_id(actor.address, self)
        legs = (Leg(self.owner, self.beneficiary, self.asset, amount),)
        terms = (legs, (self.second,), (actor.address,), None, self.until_ms, True)
        add_settlement(name, Settlement(SettlementOutcome.OPEN, *terms), ledger)
        ordered = HoldOrdered(name, self.owner, actor.address, self.second, self.document)
        return ordered, Locked(name, self.owner, self.asset, amount)


def _note_alone(owner: Address, asset: str, ledger: ExecutionContext) -> None:
    """Raise if an agency alone has had this lately: else it could keep it for ever."""
    key = LoneOrder.key(owner, asset)
    last: LoneOrder | None = ledger.record(key)
    if last and ledger.time_ms < last.ordered_ms + ALONE_PAUSE_MS:
        raise SecondAgencyMissing("an agency alone had this aside less than 30 days ago")
    ledger.put(key, LoneOrder(ledger.time_ms))
