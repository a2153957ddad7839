"""The execution context: the view of the state that operations read and write.

A context collects the writes of one block on top of the unchanged state. Reads see those writes.
Each write of the current transaction is also recorded in a journal, together with the record that
it replaced. The journal is used to roll back a failed transaction, and to check that a successful
transaction did not create or destroy value.
"""

from collections.abc import Callable, Sized
from typing import Any, Protocol

from msgspec.structs import replace

from ledger.errors import (
    AccountFrozen,
    AccountSuspended,
    AccountUnknown,
    AssetUnknown,
    OrganisationUnknown,
)
from ledger.records import (
    EMPTY_HOLDING,
    Account,
    AccountStatus,
    Asset,
    Holding,
    Organisation,
    Parameters,
    Record,
    ValidatorsRecord,
    signed_weight,
)
from ledger.values import (
    TITLE_SEPARATOR,
    Address,
    Digest,
    Height,
    PublicKey,
    TimeMs,
    format_address,
    time_text,
)


class TransactionFields(Protocol):
    """The fields of ``ledger.transaction.Transaction`` that operations may read."""

    @property
    def signers(self) -> tuple[PublicKey, ...]: ...

    @property
    def memo(self) -> str: ...

    @property
    def operations(self) -> Sized: ...


class RecordReader:
    """Typed lookups shared by ``State`` and ``ExecutionContext``, which implement ``record``."""

    def record(self, key: bytes, /) -> Any:
        """Return the record under a key, or None. The key's prefix determines the type."""
        raise NotImplementedError

    @property
    def parameters(self) -> Parameters:
        """The network's current parameters."""
        parameters: Parameters = self.record(Parameters.prefix)
        return parameters

    @property
    def validators(self) -> ValidatorsRecord:
        """The current and the scheduled validator set."""
        validators: ValidatorsRecord = self.record(ValidatorsRecord.prefix)
        return validators

    def account(self, address: Address) -> Account | None:
        """Return the account with this address, or None."""
        account: Account | None = self.record(Account.prefix + address)
        return account

    def require_account(self, address: Address) -> Account:
        """Return the account with this address, or raise AccountUnknown."""
        account = self.account(address)
        if account is None:
            raise AccountUnknown(f"account {format_address(address)} is not registered")
        return account

    def organisation(self, organisation_id: str) -> Organisation | None:
        """Return the organisation with this id, or None."""
        organisation: Organisation | None = self.record(Organisation.key(organisation_id))
        return organisation

    def asset(self, asset_id: str) -> Asset | None:
        """Return the asset with this id, or None.

        A *title* is a unique item, such as a plot of land, that is listed in a *register*. Both are
        stored as assets. A title is returned with its register's current issuer and terms.
        """
        asset: Asset | None = self.record(Asset.prefix + asset_id.encode())
        if asset is None or not asset.is_title:
            return asset
        register_id = asset_id.partition(TITLE_SEPARATOR)[0]
        register: Asset | None = self.record(Asset.key(register_id))
        # Only a genesis that is still being validated can lack the register.
        return None if register is None else _with_register_settings(asset, register)


def _with_register_settings(title: Asset, register: Asset) -> Asset:
    """Return a title with its register's current settings. The stored title may have older ones."""
    encumbrances = []
    for encumbrance in title.encumbrances:
        # A caveat without an expiry always belongs to the current registrar, which is the
        # register's issuer, even if an earlier registrar entered the caveat.
        holder = register.issuer if encumbrance.belongs_to_registrar else encumbrance.holder
        encumbrances.append(replace(encumbrance, holder=holder))
    return replace(
        title,
        issuer=register.issuer,
        terms=register.terms,
        encumbrances=tuple(encumbrances),
    )


def frozen_error(account: Account) -> AccountFrozen:
    """Return the error for a frozen account that tries to act, co-sign or give in a settlement."""
    return AccountFrozen(
        f"account {format_address(account.address)} is frozen by an enforcement agency "
        f"until {time_text(account.frozen_until_ms)}"
    )


def validate_may_act(account: Account, time_ms: int) -> None:
    """Raise AccountSuspended or AccountFrozen if an account may not act or pay at a block time."""
    if account.status is not AccountStatus.ACTIVE:
        raise AccountSuspended(f"account {format_address(account.address)} is suspended")
    if account.is_frozen(time_ms):
        raise frozen_error(account)


class ExecutionContext(RecordReader):
    """The state during the execution of one block, with rollback for the current transaction."""

    def __init__(
        self,
        load: Callable[[bytes], Any],
        chain_id: Digest,
        height: Height,
        time_ms: TimeMs,
    ) -> None:
        """Start a block with no writes.

        Args:
            load: Returns the record under a key in the state before the block, or None.
            chain_id: The network's chain id, needed to verify signatures inside operations.
            height: The height of the block.
            time_ms: The time of the block. It is the only clock that operations can read.
        """
        self.load = load
        """Returns the record under a key as it was before the block, or None."""
        self.chain_id = chain_id
        self.height = height
        self.time_ms = time_ms
        self.changed: dict[bytes, Any] = {}
        """The latest record under each key that the block has written."""
        self.journal: list[tuple[bytes, Record | None, Record]] = []
        """The current transaction's writes in order, as (key, old record, new record)."""
        self.transaction: TransactionFields
        """The current transaction. ``ledger.execution`` sets it before running any operation."""

    def record(self, key: bytes, /) -> Any:
        return self.changed.get(key) or self.load(key)

    def put(self, key: bytes, record: Record) -> None:
        """Write a record. Later reads in this block see it unless it is rolled back."""
        self.journal.append((key, self.changed.get(key) or self.load(key), record))
        self.changed[key] = record

    def commit(self) -> None:
        """Keep the writes made since the last commit or rollback."""
        self.journal.clear()

    def roll_back(self) -> None:
        """Undo the writes made since the last commit or rollback."""
        while self.journal:
            key, old_record, _ = self.journal.pop()
            # If this restores the record from before the block, the key is no longer changed.
            if old_record == self.load(key):
                self.changed.pop(key, None)
            else:
                self.changed[key] = old_record

    def require_organisation(self, organisation_id: str) -> Organisation:
        """Return the organisation with this id, or raise OrganisationUnknown."""
        organisation = self.organisation(organisation_id)
        if organisation is None:
            raise OrganisationUnknown(f"organisation {organisation_id} does not exist")
        return organisation

    def require_asset(self, asset_id: str) -> Asset:
        """Return the asset with this id, or raise AssetUnknown."""
        asset = self.asset(asset_id)
        if asset is None:
            raise AssetUnknown(f"asset {asset_id!r} does not exist")
        return asset

    def holding(self, key: bytes) -> Holding:
        """Return the holding under a ``Holding.key``, or an empty holding if there is none."""
        return self.changed.get(key) or self.load(key) or EMPTY_HOLDING

    def has_signed(self, address: Address, *, as_admin: bool = False) -> bool:
        """Return whether the current transaction's signatures reach an account's threshold.

        The account may be suspended, and it does not have to be the sender or an operation's
        actor. The threshold is the admin threshold if ``as_admin`` is set, or else the transfer
        threshold.

        Raises:
            AccountUnknown: The account is not registered.
            AccountFrozen: The account has signed, but it is frozen.
        """
        account = self.require_account(address)
        threshold = account.admin_threshold if as_admin else account.transfer_threshold
        if signed_weight(account, self.transaction.signers) < threshold:
            return False
        if account.is_frozen(self.time_ms):
            raise frozen_error(account)
        return True
