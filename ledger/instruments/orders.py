"""Court orders: an enforcement agency locks an account's assets without the owner's consent.

Such a *hold* is stored as a settlement (``ledger.instruments.settlements``): a pending transfer
from the owner to a beneficiary. A second agency, named in the order, can confirm it with
``affirm_settlement``, which pays the beneficiary. ``cancel_settlement`` lifts it, which takes both
agencies if both signed the order, and otherwise either. An expired hold is not released
automatically, but any account, including the owner, can then cancel it.

Orders are public, and the power of a single agency is limited. A hold that only one agency signs
expires within three days. For 30 days after such an order, any further hold on the same asset of
the same account needs the signatures of two agencies. See protocol section 4.7.
"""

from typing import Final

from ledger.context import ExecutionContext
from ledger.errors import InsufficientBalance, InvalidOperation
from ledger.instruments.organisations import (
    SecondAgencyMissing,
    require_two_agencies,
    validate_until,
)
from ledger.instruments.settlements import (
    SETTLEMENT_MS_MAX,
    Hold,
    Leg,
    Locked,
    ProposeSettlement,
    Settlement,
    SettlementOutcome,
    add_settlement,
    settlement_id,
)
from ledger.instruments.transfers import debit_unchecked
from ledger.operation import Agencies, Event, Operation, Requirement, admin_with_power
from ledger.records import Account, AssetClass, Holding, Record
from ledger.values import (
    DAY_MS,
    Address,
    AmountField,
    AssetField,
    Digest,
    TextField,
    TimeField,
    TimeMs,
    format_address,
    time_text,
)
from ledger.weight import AUTHORITY_WEIGHT, EVENT_WEIGHT, INSERT_WEIGHT, UPDATE_WEIGHT

SINGLE_AGENCY_HOLD_MS_MAX: Final = 3 * DAY_MS
"""The longest hold or freeze that one agency can order without a second agency's signature."""

SINGLE_AGENCY_INTERVAL_MS: Final = 30 * DAY_MS
"""The time that must pass before one agency may act alone again. It applies after a single-agency
hold on the same asset of the same account, and after any freeze of the same account. Without it,
one agency could repeat its order forever."""


class LoneOrder(Record, frozen=True):
    """The time of the latest single-agency hold on one asset of one account."""

    prefix = b"\x0a"
    key_only_fields = (("owner", Address), ("asset", str))
    collection = "lone_orders"

    ordered_ms: TimeMs
    """The time of the block that contained the order."""


class HoldOrdered(Event, frozen=True, tag=19):
    """An agency ordered a hold on an account's assets. The operation states the legal basis."""

    account_fields = ("owner", "agency", "second")
    object_fields = ("settlement",)

    settlement: Digest
    """Id of the settlement that holds the locked amount."""
    owner: Address
    agency: Address
    """The admin account of the ordering agency."""
    second: Address
    """The account that the order names to confirm it. It need not have signed, or be an agency."""
    document: Digest
    agencies: Agencies
    """The ordering agency, and the second agency if it signed."""


class OrderHold(Operation, frozen=True, tag=20):
    """Lock an account's assets under a court order. An enforcement agency's admin must sign."""

    owner: Address
    """The account whose assets are locked."""
    asset: AssetField
    """Id of the asset or title."""
    amount: AmountField
    """The amount to lock, in minor units. If the balance is lower, the whole balance is locked."""
    beneficiary: Address
    """The account that receives the amount if the second agency confirms the order."""
    second: Address
    """The admin account of another agency, which can confirm the order with ``affirm_settlement``.
    It must also sign this transaction if the hold is to last longer than three days."""
    document: Digest
    """SHA-256 hash of the written order."""
    basis: TextField
    """The legal basis, such as a statute and a file number. This text is public and permanent, so
    it must not contain personal data."""
    until_ms: TimeField
    """The last block time at which the order can be confirmed. It may be up to 3 days ahead, or 366
    days if both agencies sign. Stay ten minutes below the maximum."""

    def weight(self) -> int:
        # Two events, two agencies' signatures, two new records (a Settlement and a LoneOrder), and
        # one update of the owner's holding.
        return 2 * (EVENT_WEIGHT + AUTHORITY_WEIGHT + INSERT_WEIGHT) + UPDATE_WEIGHT

    def validate(self) -> None:
        if self.owner in (self.beneficiary, self.second):
            raise InvalidOperation("the owner cannot be the beneficiary or the second agency")

    def requires(self, context: ExecutionContext) -> Requirement:
        return admin_with_power(AssetClass.ENFORCEMENT)

    def apply(self, actor: Account, context: ExecutionContext) -> tuple[Event, ...]:
        context.require_account(self.beneficiary)  # Raises if the account does not exist.
        is_joint = context.has_signed(self.second, as_admin=True)
        if is_joint:
            agencies = require_two_agencies(context, actor, self.second)
            validate_until(context, self.until_ms, SETTLEMENT_MS_MAX)
        else:
            agencies = (actor.organisation,)
            validate_until(context, self.until_ms, SINGLE_AGENCY_HOLD_MS_MAX)
            _record_single_agency_hold(context, self.owner, self.asset)

        holding = context.holding(Holding.key(self.owner, self.asset))
        amount = min(self.amount, holding.amount)
        if amount == 0:
            raise InsufficientBalance(f"{format_address(self.owner)} holds no {self.asset}")
        # No control on the owner or the asset stops an order.
        debit_unchecked(context, self.owner, context.require_asset(self.asset), amount)

        order_id = settlement_id(actor.address, self)
        leg = Leg(giver=self.owner, receiver=self.beneficiary, asset=self.asset, amount=amount)
        # The owner is not in `waiting`, so the amount counts as locked. The settlement is delivered
        # when the second agency affirms it.
        order = Settlement(
            outcome=SettlementOutcome.OPEN,
            legs=(leg,),
            waiting=(self.second,),
            witnesses=(actor.address,),
            lock=None,
            until_ms=self.until_ms,
            is_order=True,
            agencies=(actor.organisation, context.require_account(self.second).organisation),
            hold=Hold(
                requested=self.amount, document=self.document, basis=self.basis, is_joint=is_joint
            ),
        )
        add_settlement(context, order_id, order)
        ordered = HoldOrdered(
            settlement=order_id,
            owner=self.owner,
            agency=actor.address,
            second=self.second,
            document=self.document,
            agencies=agencies,
        )
        locked = Locked(
            settlement=order_id,
            giver=self.owner,
            receiver=self.beneficiary,
            asset=self.asset,
            amount=amount,
        )
        return ordered, locked


def settlement_terms(id_: Digest, settlement: Settlement) -> ProposeSettlement | OrderHold | None:
    """Rebuild the operation that created an open settlement, and check it against the id.

    This lets a signer check a record from an untrusted source (protocol section 4.6).

    Returns:
        The operation, whose ``source`` is the account that performed it. None if the record does
        not match the id, as is the case for every settlement that has ended.
    """
    terms = _rebuild_order(settlement) if settlement.is_order else _rebuild_proposal(settlement)
    if terms is None or terms.source is None or settlement_id(terms.source, terms) != id_:
        return None
    return terms


def _rebuild_proposal(settlement: Settlement) -> ProposeSettlement | None:
    if settlement.proposal is None or settlement.hold is not None:
        return None
    return ProposeSettlement(
        source=settlement.proposal.proposer,
        salt=settlement.proposal.salt,
        legs=settlement.legs,
        witnesses=settlement.witnesses,
        lock=settlement.lock,
        until_ms=settlement.until_ms,
    )


def _rebuild_order(order: Settlement) -> OrderHold | None:
    match order:
        case Settlement(
            legs=[leg], waiting=[second], witnesses=[agency], lock=None, proposal=None, hold=hold
        ) if hold is not None and leg.amount <= hold.requested:
            return OrderHold(
                source=agency,
                owner=leg.giver,
                asset=leg.asset,
                amount=hold.requested,
                beneficiary=leg.receiver,
                second=second,
                document=hold.document,
                basis=hold.basis,
                until_ms=order.until_ms,
            )
    return None


def _record_single_agency_hold(context: ExecutionContext, owner: Address, asset_id: str) -> None:
    """Record the time of a single-agency hold, or raise if the previous hold is too recent."""
    key = LoneOrder.key(owner, asset_id)
    previous: LoneOrder | None = context.record(key)
    if previous is not None and context.time_ms < previous.ordered_ms + SINGLE_AGENCY_INTERVAL_MS:
        raise SecondAgencyMissing(
            f"a single-agency hold on this asset was ordered at {time_text(previous.ordered_ms)}; "
            "another hold within 30 days needs a second agency's signature"
        )
    context.put(key, LoneOrder(ordered_ms=context.time_ms))
