"""The records that one block has changed, with undo for a single transaction.

Writes stay here until the block is finished, and hide what the state has under their keys. Each is
noted in a journal with what it replaced, so a transaction that fails is undone exactly, and one
that succeeds can be checked for value that it made or lost.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Any, Protocol

from ledger.errors import AccountUnknown, AssetUnknown, OrganisationUnknown
from ledger.records import (
    EMPTY_HOLDING,
    Account,
    Asset,
    Holding,
    Organisation,
    Parameters,
    Record,
    ValidatorsRecord,
    weight_of,
)
from ledger.values import Address, Digest, Height, PublicKey, TimeMs, format_address


class TransactionFields(Protocol):
    """The parts of a transaction that operations read."""

    @property
    def signers(self) -> tuple[PublicKey, ...]: ...
    @property
    def memo(self) -> str: ...
    @property
    def operations(self) -> Sized: ...


class Records:
    """Typed reads, the same of the state and of a draft."""

    def record(self, key: bytes, /) -> Any:
        """Return the record under a key, or None; the key's first byte decides its type."""
        raise NotImplementedError

    @property
    def parameters(self) -> Parameters:
        """Limits of the network."""
        found: Parameters = self.record(Parameters.prefix)
        return found

    @property
    def validators(self) -> ValidatorsRecord:
        """Who votes on the next block, and what the next boundary block will bring."""
        found: ValidatorsRecord = self.record(ValidatorsRecord.prefix)
        return found

    def account(self, address: Address) -> Account | None:
        """Return an account, or None."""
        found: Account | None = self.record(Account.prefix + address)
        return found

    def organisation(self, organisation: str) -> Organisation | None:
        """Return an organisation, or None."""
        found: Organisation | None = self.record(Organisation.key(organisation))
        return found

    def asset(self, asset: str) -> Asset | None:
        """Return an asset, or None."""
        found: Asset | None = self.record(Asset.prefix + asset.encode())
        return found


class ExecutionContext(Records):
    """Records of the state as one block sees and changes them."""

    def __init__(
        self,
        load: Callable[[bytes], Any],
        chain_id: Digest,
        height: Height,
        time_ms: TimeMs,
    ) -> None:
        self._load = load
        self.changed: dict[bytes, Any] = {}
        """Records that were written, as they are now."""
        self.journal: list[tuple[bytes, Record | None, Record]] = []
        """Writes of the present transaction in order: key, what it replaced, what it wrote."""
        self.chain_id = chain_id
        """Stands in what operations carry signatures of."""
        self.height = height
        """Of the block being executed."""
        self.transaction: TransactionFields
        """The one being executed."""
        self.time_ms = time_ms
        """Of the block being executed: the only clock that execution sees."""

    def record(self, key: bytes, /) -> Any:
        return self.changed.get(key) or self._load(key)

    def put(self, key: bytes, record: Record) -> None:
        """Replace the record under ``key`` for the rest of the block, unless rolled back."""
        self.journal.append((key, self.changed.get(key) or self._load(key), record))
        self.changed[key] = record

    def commit(self) -> None:
        """Keep what was written since the last commit or roll-back."""
        self.journal.clear()

    def roll_back(self) -> None:
        """Undo what was written since the last commit or roll-back."""
        while self.journal:
            key, before, _ = self.journal.pop()
            self.changed[key] = before
            if before == self._load(key):
                del self.changed[key]

    # --- Typed reads ---

    def require_account(self, address: Address) -> Account:
        """Return an account; raises AccountUnknown."""
        account = self.account(address)
        if account is None:
            raise AccountUnknown(f"account {format_address(address)} is not registered")
        return account

    def has_signed(self, address: Address, *, as_admin: bool = False) -> bool:
        """Return whether an account has signed this transaction; it need not act or be active."""
        account = self.require_account(address)
        weight = weight_of(account, self.transaction.signers)
        return weight >= (account.admin_threshold if as_admin else account.transfer_threshold)

    def require_organisation(self, organisation: str) -> Organisation:
        """Return an organisation; raises OrganisationUnknown."""
        record = self.organisation(organisation)
        if record is None:
            raise OrganisationUnknown(f"no organisation {organisation}")
        return record

    def require_asset(self, asset: str) -> Asset:
        """Return an asset; raises AssetUnknown."""
        record = self.asset(asset)
        if record is None:
            raise AssetUnknown(f"no asset {asset!r}")
        return record

    def holding(self, key: bytes) -> Holding:
        """Return the holding under its key; an account holds nothing of what it never received."""
        return self.changed.get(key) or self._load(key) or EMPTY_HOLDING
