"""Operations on accounts: registration, key rotation, suspension.

An account is registered by its organisation's admin and from then on controlled by its own keys.
Its address commits to them, so nobody can register other keys under an address that somebody has
given out (ADR 0005). A set of keys must be able to reach both thresholds, so nobody can lock an
account for ever by mistake. Normative text: ``docs/protocol.md`` section 4.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from ledger.crypto import check_public_key, tag, tagged_hash
from ledger.errors import AdminLockout, ExecutionError, InsufficientSignatures, InvalidOperation
from ledger.instrument import ADMIN, AssetClass, Event, Operation, Record, Requirement, admin_of
from ledger.values import (
    ADDRESS_BYTES,
    WEIGHT_MAX,
    Address,
    Height,
    OrganisationField,
    PublicKey,
    WeightField,
    Wire,
    encode,
    format_address,
)

if TYPE_CHECKING:
    from ledger.draft import Draft


KEYS_MAX: Final = 16
"""Keys of one account; bounds the work of adding up weights."""

THRESHOLD_MAX: Final = KEYS_MAX * WEIGHT_MAX

ThresholdField = Annotated[int, Meta(ge=1, le=THRESHOLD_MAX)]
AccountNumberField = Annotated[int, Meta(ge=0, le=2**32 - 1)]
"""Lets the same keys have several accounts."""


class AccountStatus(IntEnum):
    """Whether an account takes part."""

    ACTIVE = 1
    SUSPENDED = 2
    """Neither acts nor receives; set and lifted by its organisation's admin."""


class KeyWeight(Wire, frozen=True):
    """One key of an account and what its signature counts."""

    public_key: PublicKey
    weight: WeightField


KeysField = Annotated[tuple[KeyWeight, ...], Meta(min_length=1, max_length=KEYS_MAX)]


class Account(Record, frozen=True):
    """A registered participant. Keys rotate; the address stays."""

    prefix = b"\x01"
    own_names = ("address",)

    address: Address
    organisation: OrganisationField
    """Sponsor, which registered the account and answers for it."""
    keys: KeysField
    transfer_threshold: ThresholdField
    """Weight of signatures needed to send and to move assets."""
    admin_threshold: ThresholdField
    """Weight needed to change the account itself or to act for its organisation."""
    status: AccountStatus
    created_height: Height


def weight_of(account: Account, signers: tuple[PublicKey, ...]) -> int:
    """Return what the signatures of these keys weigh for an account."""
    weight = 0
    for key in account.keys:
        if key.public_key in signers:
            weight += key.weight
    return weight


ADDRESS_TAG: Final = tag("MBI-ADDR-v1")


def account_address(
    keys: KeysField, transfer_threshold: int, admin_threshold: int, number: int = 0
) -> Address:
    """Return the address of an account registered like this; no other can be registered under it.

    It names no sponsor, so that whoever has a key knows its address before anybody registers it.
    """
    terms = encode((keys, transfer_threshold, admin_threshold, number))
    return Address(tagged_hash(ADDRESS_TAG, terms)[:ADDRESS_BYTES])


def address_of(public_key: PublicKey) -> Address:
    """Return the address of the first account that this key controls alone."""
    return account_address((KeyWeight(public_key, 1),), 1, 1)


class AccountExists(ExecutionError):
    """The address of the new account is taken."""


class AccountRegistered(Event, frozen=True, tag=1):
    """An organisation admitted a new account."""

    account: Address
    organisation: OrganisationField
    admin: Address
    """Account that acted for the organisation."""


class KeysChanged(Event, frozen=True, tag=2):
    """An account replaced its keys and thresholds."""

    account: Address
    keys: KeysField
    transfer_threshold: ThresholdField
    admin_threshold: ThresholdField


class StatusChanged(Event, frozen=True, tag=3):
    """An organisation suspended or reactivated one of its accounts."""

    account: Address
    status: AccountStatus
    admin: Address


def validate_keys(keys: KeysField, transfer_threshold: int, admin_threshold: int) -> None:
    """Raise unless the keys are sound, distinct, and can reach both thresholds."""
    if len({key.public_key for key in keys}) != len(keys):
        raise InvalidOperation("expected distinct keys, got a duplicate")
    for key in keys:
        check_public_key(key.public_key)
    total = sum(key.weight for key in keys)
    highest = max(transfer_threshold, admin_threshold)
    if total < highest:
        raise InvalidOperation(f"keys weigh {total} in all and can never reach threshold {highest}")


def new_account(
    height: Height,
    organisation: str,
    keys: KeysField,
    transfer_threshold: int,
    admin_threshold: int,
    number: int,
) -> Account:
    """Return an account as it is when it is registered."""
    address = account_address(keys, transfer_threshold, admin_threshold, number)
    thresholds = transfer_threshold, admin_threshold
    return Account(address, organisation, keys, *thresholds, AccountStatus.ACTIVE, height)


def add_account(ledger: Draft, account: Account) -> None:
    """Write a new account down; raises AccountExists."""
    if ledger.account(account.address) is not None:
        raise AccountExists(f"account {format_address(account.address)} is registered already")
    ledger.put(Account.key(account.address), account)


class RegisterAccount(Operation, frozen=True, tag=1):
    """Admit a new account; acts for the organisation's admin."""

    organisation: OrganisationField
    keys: KeysField
    transfer_threshold: ThresholdField
    admin_threshold: ThresholdField
    number: AccountNumberField = 0

    def check(self) -> None:
        validate_keys(self.keys, self.transfer_threshold, self.admin_threshold)

    def requires(self, ledger: Draft) -> Requirement:
        return admin_of(self.organisation, AssetClass.MEMBERSHIP)

    def apply(self, actor: Account, ledger: Draft) -> AccountRegistered:
        terms = self.keys, self.transfer_threshold, self.admin_threshold, self.number
        account = new_account(ledger.height, self.organisation, *terms)
        add_account(ledger, account)
        return AccountRegistered(account.address, self.organisation, actor.address)


class SetKeys(Operation, frozen=True, tag=2):
    """Replace all keys and thresholds of the acting account."""

    keys: KeysField
    transfer_threshold: ThresholdField
    admin_threshold: ThresholdField

    check = RegisterAccount.check

    def requires(self, ledger: Draft) -> Requirement:
        return ADMIN

    def apply(self, actor: Account, ledger: Draft) -> KeysChanged:
        changed = replace(
            ledger.registered_account(actor.address),
            keys=self.keys,
            transfer_threshold=self.transfer_threshold,
            admin_threshold=self.admin_threshold,
        )
        ledger.put(Account.key(actor.address), changed)
        return KeysChanged(actor.address, self.keys, self.transfer_threshold, self.admin_threshold)


def moved_to(organisation: str, address: Address, ledger: Draft) -> Account:
    """Return an account as it is with another sponsor: active.

    Raises AccountUnknown, or AdminLockout if its present one would lose its admin account.
    """
    account = ledger.registered_account(address)
    former = ledger.existing_organisation(account.organisation)
    if former.admin == address:
        raise AdminLockout(f"{former.id} would have no working admin account")
    return replace(account, organisation=organisation, status=AccountStatus.ACTIVE)


class AdoptAccount(Operation, frozen=True, tag=22):
    """Take over an account that wants it, even suspended: no sponsor can keep what it has."""

    organisation: OrganisationField
    account: Address

    def requires(self, ledger: Draft) -> Requirement:
        return admin_of(self.organisation, AssetClass.MEMBERSHIP)

    def apply(self, actor: Account, ledger: Draft) -> AccountRegistered:
        moved = moved_to(self.organisation, self.account, ledger)
        if not ledger.has_signed(self.account, as_admin=True):
            raise InsufficientSignatures(f"{format_address(self.account)} has not signed")
        ledger.put(Account.key(self.account), moved)
        return AccountRegistered(self.account, self.organisation, actor.address)


class SetStatus(Operation, frozen=True, tag=3):
    """Suspend or reactivate an account; acts for the admin of that account's organisation."""

    account: Address
    status: AccountStatus

    def requires(self, ledger: Draft) -> Requirement:
        return admin_of(ledger.registered_account(self.account).organisation)

    def apply(self, actor: Account, ledger: Draft) -> StatusChanged:
        current = ledger.registered_account(self.account)
        organisation = ledger.existing_organisation(current.organisation)
        if organisation.admin == self.account:
            raise AdminLockout(f"{organisation.id} would have no working admin account")
        ledger.put(Account.key(self.account), replace(current, status=self.status))
        return StatusChanged(self.account, self.status, actor.address)
