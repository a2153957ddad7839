"""Orders about a whole account: freezing it, and recovering it with new keys.

A hold (``ledger.instruments.orders``) locks only the balance that is available when the hold is
ordered. A *freeze* also covers assets that arrive later and assets that are locked in settlements.
A frozen account can receive, but it cannot act or co-sign, and a settlement in which it gives an
asset cannot be delivered.

Orders come from *agencies*, which are organisations with the enforcement power. A single agency can
freeze an account for at most three days, and only if the account has not been frozen in the last 30
days. Two agencies can extend or lift a freeze, but no order shortens it.

A *recovery* replaces the keys of an account after a loss, a theft or a death. It hands over
everything that the account owns, so it needs three organisations: two agencies and the *sponsor*,
which is the organisation that the account belongs to.

See protocol section 4.7 and ADR 0036.
"""

from typing import Final

from msgspec.structs import replace

from ledger.context import ExecutionContext
from ledger.errors import AdminLockout, InsufficientSignatures
from ledger.instruments.accounts import (
    replace_keys,
    validate_key_weights,
    validate_keys,
    validate_not_admin,
)
from ledger.instruments.orders import SINGLE_AGENCY_HOLD_MS_MAX, SINGLE_AGENCY_INTERVAL_MS
from ledger.instruments.organisations import (
    SecondAgencyMissing,
    UntilOutOfRange,
    require_licence,
    require_two_agencies,
    validate_until,
)
from ledger.operation import Agencies, Event, Operation, Requirement, admin_with_power
from ledger.records import Account, AssetClass, KeysField, ThresholdField
from ledger.values import (
    DAY_MS,
    Address,
    Digest,
    OrganisationField,
    TextField,
    TimeField,
    TimeMs,
    format_address,
    time_text,
)
from ledger.weight import AUTHORITY_WEIGHT, EVENT_WEIGHT, KEY_WEIGHT, UPDATE_WEIGHT

JOINT_FREEZE_MS_MAX: Final = 366 * DAY_MS
"""The longest freeze that two agencies can order. They must then review it and order it again."""

LIFT_FREEZE: Final = 0
"""The value of ``until_ms`` that lifts a freeze. Any other past time is rejected. If every past
time lifted the freeze, an order that was delayed beyond its ``until_ms`` would lift it too."""


class FreezeOrdered(Event, frozen=True, tag=23):
    """Agencies froze an account or lifted its freeze. The operation states the legal basis."""

    account_fields = ("account", "agency", "second")

    account: Address
    agency: Address
    """The admin account of the ordering agency."""
    second: Address | None
    """The admin account of the second agency. Null if one agency acted alone."""
    document: Digest
    until_ms: TimeField
    """The last block time at which the account is frozen, or 0 if the freeze was lifted."""
    agencies: Agencies
    """The one or two agencies that signed."""


class AccountRecovered(Event, frozen=True, tag=25):
    """Two agencies and the sponsor replaced an account's keys. A ``keys_changed`` event follows."""

    account_fields = ("account", "agency", "second", "sponsor")

    account: Address
    agency: Address
    """The admin account of the ordering agency."""
    second: Address
    """The admin account of the second agency."""
    sponsor: Address
    """The admin account of the account's sponsor."""
    document: Digest
    agencies: Agencies
    """The two agencies that signed."""
    sponsor_organisation: OrganisationField
    """The sponsor that signed."""


class FreezeAccount(Operation, frozen=True, tag=23):
    """Freeze an account, or lift its freeze. An enforcement agency's admin must sign."""

    account: Address
    """The account to freeze. It must not be the admin of an organisation that has powers."""
    second: Address | None
    """The admin account of another agency, which must also sign. Null means that one agency acts
    alone, which is not possible during a freeze of the account or in the 30 days after it."""
    document: Digest
    """SHA-256 hash of the written order."""
    basis: TextField
    """The legal basis, such as a statute and a file number. This text is public and permanent, so
    it must not contain personal data."""
    until_ms: TimeField
    """The last block time at which the account is frozen. It may be up to 3 days ahead, or 366 days
    with a second agency. Stay ten minutes below the maximum. With a second agency, 0 lifts the
    freeze. Any other time must not be before the end of a freeze that is in force."""

    def weight(self) -> int:
        return EVENT_WEIGHT + 3 * AUTHORITY_WEIGHT + UPDATE_WEIGHT

    def requires(self, context: ExecutionContext) -> Requirement:
        return admin_with_power(AssetClass.ENFORCEMENT)

    def apply(self, actor: Account, context: ExecutionContext) -> FreezeOrdered:
        account = context.require_account(self.account)
        sponsor = context.require_organisation(account.organisation)
        if sponsor.powers and sponsor.admin == account.address:
            # Otherwise one agency could freeze the agencies that are able to undo its order.
            raise AdminLockout(
                f"the admin account of {sponsor.id} cannot be frozen while that organisation has "
                "powers; only the validators can withdraw them"
            )
        agencies: Agencies = (actor.organisation,)
        if self.second is None:
            _validate_no_recent_freeze(context, account)
            validate_until(context, self.until_ms, SINGLE_AGENCY_HOLD_MS_MAX)
            updated = replace(account, frozen_until_ms=self.until_ms, is_freeze_joint=False)
        elif self.until_ms == LIFT_FREEZE:
            agencies = require_two_agencies(context, actor, self.second)
            if not account.is_frozen(context.time_ms):
                raise UntilOutOfRange(
                    f"until_ms 0 lifts a freeze, but {format_address(self.account)} is not frozen"
                )
            updated = account.unfrozen(context.time_ms)
        else:
            agencies = require_two_agencies(context, actor, self.second)
            validate_until(context, self.until_ms, JOINT_FREEZE_MS_MAX)
            _validate_not_shortened(account, self.until_ms)
            updated = replace(account, frozen_until_ms=self.until_ms, is_freeze_joint=True)
        context.put(Account.key(self.account), updated)
        return FreezeOrdered(
            account=self.account,
            agency=actor.address,
            second=self.second,
            document=self.document,
            until_ms=self.until_ms,
            agencies=agencies,
        )


class RecoverAccount(Operation, frozen=True, tag=24):
    """Replace an account's keys under a legal order. Two agencies and the sponsor must sign.

    The account keeps its address, its assets, its status and any freeze.
    """

    validates_keys = True

    account: Address
    """The account to recover. It must not be an organisation's admin account."""
    keys: KeysField
    """The new public keys and their weights."""
    transfer_threshold: ThresholdField
    """The total signature weight needed to send transactions and move assets."""
    admin_threshold: ThresholdField
    """The total signature weight needed to change the account. At least the transfer threshold."""
    second: Address
    """The admin account of another agency. Neither agency may be the account's sponsor."""
    document: Digest
    """SHA-256 hash of the written order."""
    basis: TextField
    """The legal basis, such as a statute and a file number. This text is public and permanent, so
    it must not contain personal data."""

    def weight(self) -> int:
        return 2 * EVENT_WEIGHT + 4 * AUTHORITY_WEIGHT + UPDATE_WEIGHT + len(self.keys) * KEY_WEIGHT

    def validate(self) -> None:
        validate_keys(self.keys, self.transfer_threshold, self.admin_threshold)

    def validate_except_curve_points(self) -> None:
        validate_key_weights(self.keys, self.transfer_threshold, self.admin_threshold)

    def requires(self, context: ExecutionContext) -> Requirement:
        return admin_with_power(AssetClass.ENFORCEMENT)

    def apply(self, actor: Account, context: ExecutionContext) -> tuple[Event, ...]:
        account = context.require_account(self.account)
        validate_not_admin(context, account)
        agencies = require_two_agencies(context, actor, self.second)
        sponsor = context.require_organisation(account.organisation)
        if sponsor.admin in (actor.address, self.second):
            raise SecondAgencyMissing(
                f"{sponsor.id} sponsors the account, so two other agencies must sign its recovery"
            )
        # The sponsor must still be licensed to register accounts. This raises if it is not.
        require_licence(context, sponsor.id, AssetClass.MEMBERSHIP)
        if not context.has_signed(sponsor.admin, as_admin=True):
            raise InsufficientSignatures(
                f"the admin account of the sponsor {sponsor.id} must sign with its admin threshold"
            )
        recovered = AccountRecovered(
            account=self.account,
            agency=actor.address,
            second=self.second,
            sponsor=sponsor.admin,
            document=self.document,
            agencies=agencies,
            sponsor_organisation=sponsor.id,
        )
        keys_changed = replace_keys(
            context, self.account, self.keys, self.transfer_threshold, self.admin_threshold
        )
        return recovered, keys_changed


def _validate_not_shortened(account: Account, until_ms: TimeMs) -> None:
    """Reject an earlier end, because the order may predate the freeze or belong to another case."""
    if until_ms < account.frozen_until_ms:
        raise UntilOutOfRange(
            f"the account is frozen until {time_text(account.frozen_until_ms)}, and this order "
            f"would end that earlier, at {time_text(until_ms)}; to shorten the freeze on purpose, "
            "lift it and order a new one in the same transaction"
        )


def _validate_no_recent_freeze(context: ExecutionContext, account: Account) -> None:
    """Reject a single agency's order during a freeze of the account, and for 30 days after it."""
    was_ever_frozen = account.frozen_until_ms > 0
    if was_ever_frozen and context.time_ms < account.frozen_until_ms + SINGLE_AGENCY_INTERVAL_MS:
        raise SecondAgencyMissing(
            f"the account's latest freeze runs to {time_text(account.frozen_until_ms)}; until 30 "
            "days after that, another order needs a second agency's signature"
        )
