"""Moving units of an asset between accounts, and the controls that instruments share.

An operation that moves money calls :func:`transfer`, which applies every control. Only mints,
burns, settlements and orders need the functions at the end of this module, which skip controls.

See protocol section 4.4.
"""

from msgspec.structs import replace

from ledger.context import ExecutionContext, validate_may_act
from ledger.errors import (
    AccountSuspended,
    AccountUnknown,
    ExecutionError,
    InsufficientBalance,
    InvalidOperation,
    LicenceMissing,
    NotIssuer,
)
from ledger.instruments.organisations import Licence, require_licence
from ledger.operation import Event
from ledger.records import (
    ENCUMBRANCES_MAX,
    Account,
    AccountStatus,
    Asset,
    AssetClass,
    Encumbrance,
    Holding,
)
from ledger.values import (
    DAY_MS,
    TITLE_SEPARATOR,
    Address,
    Amount,
    AmountField,
    AssetField,
    format_address,
)
from ledger.weight import AUTHORITY_WEIGHT, EVENT_WEIGHT, INSERT_WEIGHT, UPDATE_WEIGHT

# --- Errors and events ----------------------------------------------------------------------------


class ForeignIssuer(ExecutionError):
    """The issuer is not an account of the organisation in the asset's id."""


class SelfTransfer(ExecutionError):
    """The source and the receiver of a transfer are the same account."""


class HolderNotAuthorised(ExecutionError):
    """The asset's issuer has not authorised the receiver or the sender to hold it."""


class AssetPaused(ExecutionError):
    """The asset is paused, so it can be transferred only to its issuer."""


class TransferLimitExceeded(ExecutionError):
    """The amount exceeds the asset's limit for a single transfer."""


class DayLimitExceeded(ExecutionError):
    """The account's transfers on this UTC day would exceed the asset's daily limit."""


class MemoRequired(ExecutionError):
    """The asset's policy requires a memo, and the transaction has none."""


class ConsentMissing(ExecutionError):
    """The holder of a charge or caveat on the title has not consented."""


class Transferred(Event, frozen=True, tag=7):
    """Units of an asset moved from one account to another."""

    account_fields = ("source", "to")
    object_fields = ("asset",)
    balance_fields = ("source", "to")

    asset: AssetField
    source: Address
    to: Address
    amount: AmountField


# --- Transfers ------------------------------------------------------------------------------------


def transfer(
    context: ExecutionContext, giver: Account, to: Address, asset_id: str, amount: Amount
) -> Transferred:
    """Move an amount from one account to another, under every control of the ledger.

    The caller must establish that the giver consents: it is the actor, has co-signed, or has agreed
    in an earlier operation. The caller's weight must include :func:`transfer_weight` for each call.

    Args:
        context: The state to change.
        giver: The account that pays. Pass the operation's ``actor``, which is checked as it was
            before the transaction, or get another account from ``context.require_account``.
        to: The receiver's address.
        asset_id: The id of the asset or title.
        amount: A positive amount in minor units.

    Returns:
        The event. The operation must return it, because statements are made from events.

    Raises:
        ExecutionError: The giver is suspended or frozen, or a rule of ``transfer`` in protocol
            section 4.4 is broken.
    """
    # A new rule here also needs a condition in ledger.payments, which bypasses this function.
    if amount <= 0:
        raise InvalidOperation(f"expected a positive amount to transfer, got {amount}")
    validate_may_act(giver, context.time_ms)
    asset = context.require_asset(asset_id)
    if giver.address == to:
        raise SelfTransfer("the source and the receiver are the same account")
    validate_memo(context, asset)
    if asset.encumbrances:
        validate_consent(context, asset, giver.address)
    validate_receiver(context, asset, to)
    debit_unchecked(context, giver.address, asset, amount)
    apply_limits(context, asset, giver.address, to, amount)
    credit_unchecked(context, to, asset.id, amount)
    return Transferred(asset=asset.id, source=giver.address, to=to, amount=amount)


def transfer_weight(asset_id: str) -> int:
    """Return the weight of one call of :func:`transfer`, including its event."""
    return EVENT_WEIGHT + UPDATE_WEIGHT + INSERT_WEIGHT + consent_weight(asset_id)


# --- Single controls ------------------------------------------------------------------------------


def validate_memo(context: ExecutionContext, asset: Asset) -> None:
    """Raise MemoRequired if the asset's policy needs a memo and the transaction has none."""
    if asset.policy.memo_required and not context.transaction.memo:
        raise MemoRequired(f"transfers of {asset.id} require a memo")


def validate_receiver(context: ExecutionContext, asset: Asset, to: Address) -> None:
    """Check that an account may receive an asset.

    Args:
        context: The state to read.
        asset: The asset to be received.
        to: The receiver's address.

    Raises:
        AccountUnknown: The receiver is not registered.
        AccountSuspended: The receiver is suspended.
        AssetPaused: The asset is paused, so only the issuer may receive it.
        LicenceMissing: The asset's sandbox has ended, so only the issuer may receive it.
        HolderNotAuthorised: The policy requires an authorisation that the receiver lacks.
    """
    receiver = context.account(to)
    if receiver is None:
        raise AccountUnknown(f"receiver {format_address(to)} is not registered")
    if receiver.status is not AccountStatus.ACTIVE:
        raise AccountSuspended(f"receiver {format_address(to)} is suspended")
    is_restricted = asset.is_paused or asset.policy.holder_authorisation
    if not is_restricted or to == asset.issuer:
        return
    _validate_in_circulation(context, asset)
    # A paused asset has raised above, so here the policy requires authorisation.
    if not context.holding(Holding.key(to, asset.id)).is_authorised:
        raise HolderNotAuthorised(f"{format_address(to)} is not authorised to hold {asset.id}")


def apply_limits(
    context: ExecutionContext, asset: Asset, giver: Address, to: Address, amount: int
) -> None:
    """Enforce an asset's policy on a giver, and add the amount to the giver's total of the day.

    Args:
        context: The state to change.
        asset: The asset that is given.
        giver: The account that gives the amount.
        to: The receiver's address. Payments from or to the issuer are neither limited nor counted.
        amount: The amount in minor units.

    Raises:
        ExecutionError: The giver is not authorised, or the amount exceeds a limit.
    """
    if asset.issuer in (giver, to):
        return
    _validate_giver_authorised(context, asset, giver)
    policy = asset.policy
    if policy.transfer_max is not None and amount > policy.transfer_max:
        raise TransferLimitExceeded(
            f"a single transfer is limited to {asset.format_amount(policy.transfer_max)}, "
            f"got {asset.format_amount(amount)}"
        )
    if policy.day_max is None:
        return
    key = Holding.key(giver, asset.id)
    holding = context.holding(key)
    today = context.time_ms // DAY_MS
    sent_earlier = holding.day_sent if holding.day == today else 0
    sent_today = sent_earlier + amount
    if sent_today > policy.day_max:
        raise DayLimitExceeded(
            f"the daily limit is {asset.format_amount(policy.day_max)}, "
            f"and today's total would be {asset.format_amount(sent_today)}"
        )
    context.put(key, replace(holding, day=today, day_sent=sent_today))


def validate_still_transferable(
    context: ExecutionContext, asset: Asset, giver: Address, to: Address
) -> None:
    """Check that an amount that was locked in a settlement may still be delivered.

    Without this check, locking units in advance would keep them tradable after a pause.

    Args:
        context: The state to read.
        asset: The locked asset.
        giver: The account that locked the amount.
        to: The receiver's address. Delivery to the issuer is always allowed.

    Raises:
        AssetPaused: The asset is paused.
        LicenceMissing: The asset's sandbox has ended.
        HolderNotAuthorised: The policy requires an authorisation that the giver lacks.
    """
    if to == asset.issuer:
        return
    _validate_in_circulation(context, asset)
    _validate_giver_authorised(context, asset, giver)


def binding_encumbrances(
    context: ExecutionContext, title: Asset, owner: Address
) -> list[Encumbrance]:
    """List the encumbrances whose holders must consent before an owner's shares can move.

    Args:
        context: Provides the block time.
        title: The title. Other assets have no encumbrances.
        owner: The owner of the shares.

    Returns:
        The unexpired charges and caveats on those shares, highest priority first. They include
        the ones on the whole title, whose ``owner`` is None.
    """
    return [
        encumbrance
        for encumbrance in title.encumbrances
        if encumbrance.owner in (None, owner) and encumbrance.is_in_force(context.time_ms)
    ]


def consent_weight(asset_id: str) -> int:
    """Return the weight of :func:`validate_consent`. Only a title can have encumbrances."""
    return ENCUMBRANCES_MAX * AUTHORITY_WEIGHT if TITLE_SEPARATOR in asset_id else 0


def validate_consent(context: ExecutionContext, title: Asset, owner: Address) -> None:
    """Check that the holders of all ``binding_encumbrances`` have signed the current transaction.

    Args:
        context: The state and the current transaction.
        title: The title whose shares are affected.
        owner: The owner of the shares.

    Raises:
        ConsentMissing: The holder of a charge or caveat has not signed, or the title is charged
            and the transaction has other operations.
        ExecutionError: The registrar has signed, but has lost its authority.
    """
    for encumbrance in binding_encumbrances(context, title, owner):
        if not context.has_signed(encumbrance.holder):
            raise ConsentMissing(
                f"{format_address(encumbrance.holder)} holds a charge or caveat on {title.id} "
                "and must sign"
            )
        if encumbrance.is_charge and len(context.transaction.operations) > 1:
            # This prevents a fraud. A buyer or lender signs a transaction that also contains their
            # payment, and expects a title without charges. Just before it executes, the owner
            # charges the title to an account whose key signs that transaction anyway. The
            # signature would count as consent, and the payment would be made for a charged title.
            raise ConsentMissing(
                f"{title.id} is charged, so this must be the only operation in its transaction; "
                "to sell the title, keep the charge and make its holder a witness of a settlement; "
                "otherwise, a discharge belongs only at the start of a transaction that repays the "
                "holder by `transfer` or grants it a new charge"
            )
        validate_may_consent(context, title, encumbrance)


def validate_may_consent(context: ExecutionContext, title: Asset, encumbrance: Encumbrance) -> None:
    """Check that the holder of an encumbrance has the authority to consent.

    Only a registrar's own caveat is restricted: the registrar may consent only while it also has
    the authority to remove the caveat.

    Args:
        context: The state and the block time.
        title: The encumbered title.
        encumbrance: The charge or caveat whose holder has consented.

    Raises:
        LicenceMissing: The register's organisation has no licence in force.
        ForeignIssuer: The registrar has moved to another sponsor.
    """
    if encumbrance.belongs_to_registrar:
        registrar = context.require_account(encumbrance.holder)
        validate_issuer(context, registrar, title, licence=title.asset_class)


def validate_issuer(
    context: ExecutionContext, actor: Account, asset: Asset, licence: AssetClass | None
) -> None:
    """Check that an account may act as the issuer of an asset (protocol section 3.3).

    Args:
        context: The state and the block time.
        actor: The acting account.
        asset: The asset, register or title.
        licence: The class for which the asset's organisation needs a licence, if any.

    Raises:
        NotIssuer: Another account is the issuer.
        LicenceMissing: The asset's organisation has no such licence in force.
        ForeignIssuer: The account has moved to another sponsor.
    """
    if asset.issuer != actor.address:
        raise NotIssuer(f"only the issuer of {asset.id} may do this")
    if licence is not None:
        require_licence(context, asset.organisation, licence)
    validate_issuer_belongs(actor, asset.organisation)


def validate_issuer_belongs(issuer: Account, organisation: str) -> None:
    """Raise ForeignIssuer unless an account belongs to the organisation of an asset."""
    if issuer.organisation != organisation:
        raise ForeignIssuer(
            f"the issuer must be an account of {organisation}, "
            f"but it belongs to {issuer.organisation}"
        )


def creator_licence(context: ExecutionContext, asset: Asset) -> Licence:
    """Return the licence of the organisation that created an asset, even if it has expired."""
    licence: Licence = context.record(Licence.key(asset.organisation, asset.asset_class))
    return licence


def _validate_in_circulation(context: ExecutionContext, asset: Asset) -> None:
    """Raise if a pause or the end of a sandbox leaves the issuer as the only valid receiver."""
    if asset.is_paused:
        raise AssetPaused(f"{asset.id} is paused and can only be returned to its issuer")
    # An asset that is minted under a sandbox licence always has holder_authorisation, so the
    # licence lookup is unnecessary for other assets.
    if not asset.policy.holder_authorisation:
        return
    licence = creator_licence(context, asset)
    if licence.sandbox is None:
        return
    if licence.sandbox.asset != asset.id or context.time_ms > licence.until_ms:
        raise LicenceMissing(
            f"no sandbox licence covers {asset.id} any more, "
            "so it can only be returned to its issuer"
        )


def _validate_giver_authorised(context: ExecutionContext, asset: Asset, giver: Address) -> None:
    needs_authorisation = asset.policy.holder_authorisation and giver != asset.issuer
    if needs_authorisation and not context.holding(Holding.key(giver, asset.id)).is_authorised:
        raise HolderNotAuthorised(
            f"{format_address(giver)} is not authorised to hold {asset.id} "
            "and can only return it to its issuer"
        )


# --- Changing a balance without the controls ------------------------------------------------------


def debit_unchecked(context: ExecutionContext, owner: Address, asset: Asset, amount: int) -> None:
    """Subtract minor units from a balance, or raise InsufficientBalance. Prefer :func:`transfer`.

    This skips the owner's freeze and suspension, a pause, the end of a sandbox, the asset's policy,
    and charges and caveats. The caller must also emit an event that ``ledger.movements`` knows.
    """
    key = Holding.key(owner, asset.id)
    holding = context.holding(key)
    if holding.amount < amount:
        raise InsufficientBalance(
            f"the account needs {asset.format_amount(amount)}, "
            f"but holds {asset.format_amount(holding.amount)}"
        )
    context.put(key, replace(holding, amount=holding.amount - amount))


def credit_unchecked(context: ExecutionContext, to: Address, asset_id: str, amount: int) -> None:
    """Add minor units to a balance. Prefer :func:`transfer`.

    This skips the receiver's registration, suspension and authorisation, a pause, and the end of a
    sandbox. The caller must also emit an event that ``ledger.movements`` knows.
    """
    key = Holding.key(to, asset_id)
    holding = context.holding(key)
    context.put(key, replace(holding, amount=holding.amount + amount))
