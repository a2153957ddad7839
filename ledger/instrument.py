"""What an operation is: the fields that people sign, who must sign, and the rule.

A family of operations is one module with its records, operations, events and refusals; the class is
all there is to write. Its name in JSON, on the command line and in the documents is the class name
in lower case with underscores, its tag on the wire stands in the class line.

The engine checks ``requires`` in one place (``ledger.execution``) before it calls ``apply``, so a
rule holds nothing else. A rule reads and writes through the ledger it is given, returns what it
did as events, and refuses by raising an ExecutionError; the engine undoes whatever it had written.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, IntEnum
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final

from msgspec import Meta, Struct

from ledger.values import Address, Wire

if TYPE_CHECKING:
    from ledger.accounts import Account
    from ledger.draft import Draft


class Record(Wire, frozen=True):
    """A kind of record that an instrument adds: all there is to register is in its class."""

    prefix: ClassVar[bytes]
    """First byte of its keys."""
    named_by: ClassVar[tuple[tuple[str, Any], ...]] = ()
    """Name and type of what stands in the key and not in the record: addresses, digests, last a
    text."""
    own_names: ClassVar[tuple[str, ...]] = ()
    """Fields that stand in the key, too. Where there are neither, one record is all there is."""

    def held(self) -> Iterable[tuple[str, int]]:
        """Return (asset, amount) of all value in this record: it counts towards the supply."""
        return ()

    def own_key(self) -> bytes:
        """Return the key of a record that holds its own names."""
        return self.key(*(getattr(self, name) for name in self.own_names))

    @classmethod
    def key(cls, *parts: bytes | int | str) -> bytes:
        """Return the state key of an object: prefix, then what names it; integers in 8 bytes."""
        key = cls.prefix
        for part in parts:
            if isinstance(part, int):
                key += part.to_bytes(8, "big")
            else:
                key += part.encode() if isinstance(part, str) else part
        return key


class AssetClass(IntEnum):
    """What an organisation may be licensed for; issuing an asset needs a licence of its class."""

    E_MONEY = 1
    DEPOSIT = 2
    SECURITY = 3
    COMMODITY = 4
    VOUCHER = 5
    LAND = 6
    """The first kind of register: its units are unique things (``ledger.titles``)."""
    PROPERTY = 7
    """Intellectual property."""
    RECEIVABLE = 8
    GOODS = 9
    MEMBERSHIP = 10
    """To sponsor accounts. The last class that a regulator can grant."""
    ENFORCEMENT = 11
    """To order holds. Given by the validators only, never by one organisation to another."""


LicencesField = Annotated[tuple[AssetClass, ...], Meta(max_length=len(AssetClass))]


class Threshold(Enum):
    """Which of an account's two thresholds the signatures must reach."""

    TRANSFER = "transfer"
    ADMIN = "admin"


class Requirement(Struct, frozen=True, gc=False):
    """What must hold for the acting account before a rule runs."""

    threshold: Threshold = Threshold.TRANSFER
    admin_of: str | None = None
    """The acting account is the admin of this organisation."""
    issuer_of: str | None = None
    """The acting account is the issuer of this asset."""
    licence: AssetClass | None = None
    """The acting account's organisation holds a licence of this class, in force now.

    Alone it admits every customer of that organisation: see ``admin_of``.
    """
    power: AssetClass | None = None
    """The acting account is the admin of an organisation that has this power."""


TRANSFER: Final = Requirement()
ADMIN: Final = Requirement(Threshold.ADMIN)


def regulator_of(power: AssetClass) -> Requirement:
    """Return what asks for the word of an organisation that has a power."""
    return Requirement(Threshold.ADMIN, power=power)


def admin_of(organisation: str, licence: AssetClass | None = None) -> Requirement:
    """Return what asks for the word of an organisation's admin."""
    return Requirement(Threshold.ADMIN, admin_of=organisation, licence=licence)


class Event(Wire, frozen=True):
    """What an operation did. Its accounts and objects find it in their history by the fields.

    If it changed balances of ``asset`` by ``amount``, the class says whose: statements add them up.
    """

    loses: ClassVar[str] = ""
    """Field of the account that has less now."""
    gains: ClassVar[str] = ""
    """Field of the account that has more."""


class Operation(Wire, frozen=True):
    """First field of every operation; on the wire the tag stands before it."""

    source: Address | None
    """Account that the operation acts for; None for the sender."""

    def check(self) -> None:
        """Check the fields without state; raises a LedgerError."""

    def requires(self, ledger: Draft) -> Requirement:
        """Return who must have signed: by default the actor, for what it owns."""
        return TRANSFER

    def apply(self, actor: Account, ledger: Draft) -> Event | tuple[Event, ...]:
        """Do it, or raise the ExecutionError that refuses it."""
        raise NotImplementedError
