"""Plain values of the ledger: their types and ranges, the texts that people write, their encoding.

Each is a ``NewType`` over ``bytes`` or ``int``, so that a height cannot be passed where a view is
meant, at no run-time cost. It carries the size or range that the codec enforces while decoding, and
so do the ``*Field`` aliases: none that a peer writes may be negative, and msgpack itself ends at
2^64-1.

Free text is refused if two different byte strings could look alike or hide something. An address
has one text form, bech32m (BIP 350) with prefix ``mbi``.

On the wire everything is canonical msgpack: arrays only, one encoding for each value. A value is
accepted only if its bytes equal our own re-encoding of what they decode to, because msgpack
decoders take wide integers, wide lengths and trailing data without complaint. Length is bounded
before decoding, and every type is of fixed depth with a maximum length on each list, text and byte
string, which msgspec checks before it allocates. Normative text: ``docs/protocol.md`` sections 1
and 3.
"""

from __future__ import annotations

import re
import unicodedata
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Annotated, Final, Generic, NewType, TypeVar

import msgspec
from msgspec import Meta

from ledger.errors import (
    InvalidAddress,
    InvalidName,
    InvalidText,
    MalformedEncoding,
    NonCanonicalEncoding,
    TooLarge,
)
from ledger.errors import name_of as name_of

DIGEST_BYTES: Final = 32
ADDRESS_BYTES: Final = 20
PUBLIC_KEY_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64

Digest = NewType("Digest", Annotated[bytes, Meta(min_length=32, max_length=32)])
"""SHA-256 output."""

Address = NewType("Address", Annotated[bytes, Meta(min_length=20, max_length=20)])
"""First 20 bytes of the hash of who controlled the account when it was registered."""

PublicKey = NewType("PublicKey", Annotated[bytes, Meta(min_length=32, max_length=32)])
"""Ed25519 public key (RFC 8032)."""

Signature = NewType("Signature", Annotated[bytes, Meta(min_length=64, max_length=64)])
"""Ed25519 signature (RFC 8032)."""

Height = NewType("Height", Annotated[int, Meta(ge=0)])
"""Position of a block; genesis is 0."""

View = NewType("View", Annotated[int, Meta(ge=0)])
"""One attempt, by one leader, to add a block; from 1 in each epoch, 0 names the epoch's base."""

Epoch = NewType("Epoch", Annotated[int, Meta(ge=0)])
"""Number of validator-set changes so far."""

Nonce = NewType("Nonce", Annotated[int, Meta(ge=0)])
"""Sender's choice that makes (sender, nonce) unique within the validity window; 0 to 2^64-1."""

Amount = NewType("Amount", int)
"""Minor units of an asset; 0 < amount < 2^63 in operations."""

TimeMs = NewType("TimeMs", int)
"""Milliseconds since the Unix epoch, taken from block headers only."""

ZERO_DIGEST: Final = Digest(bytes(DIGEST_BYTES))
"""Stands for "none" where a digest field is not optional."""

AMOUNT_MAX: Final = 2**63 - 1
"""Largest amount and largest supply of an asset: fits a signed 64-bit integer everywhere."""

TIME_MS_MAX: Final = 2**53 - 1
"""Largest time in a transaction or genesis: an integer that every JSON reader keeps exactly."""

UINT64_MAX: Final = 2**64 - 1
"""Largest nonce, and the largest integer msgpack can carry."""


# --- Names, text and times ---

ORGANISATION_PATTERN: Final = r"[a-z][a-z0-9-]{1,31}"
ASSET_CODE_PATTERN: Final = r"[A-Z][A-Z0-9.]{0,11}"

ASSET_ID_BYTES_MAX: Final = 32 + 1 + 12 + 1 + 64
"""Organisation id, slash, code; for a title also colon and reference."""

MEMO_BYTES_MAX: Final = 256
NAME_BYTES_MAX: Final = 128
"""Display names of organisations, assets, validators and networks."""

TIME_TEXT_MS_MAX: Final = 253_402_300_799_999
"""The last millisecond that RFC 3339 can write; a later time is shown as this one."""
UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_ORGANISATION = re.compile(ORGANISATION_PATTERN)
_ASSET = re.compile(f"({ORGANISATION_PATTERN})/({ASSET_CODE_PATTERN})")
REFERENCE_PATTERN: Final = r"[A-Za-z0-9][A-Za-z0-9./-]{0,63}"
"""Of a title in its register, or of a record: one spelling for each, nothing that looks alike."""
_HIDDEN_CATEGORIES: Final = frozenset({"Cc", "Cf", "Cs", "Co", "Cn", "Zl", "Zp", "Zs"})


def validate_text(text: str, bytes_max: int) -> None:
    """Raise InvalidText unless ``text`` can be shown to people as it is."""
    if text.isascii():
        if len(text) > bytes_max:
            raise InvalidText(f"expected at most {bytes_max} bytes of text, got {len(text)}")
        if not text.isprintable():
            raise InvalidText("expected no control characters")
        return
    if len(text) > bytes_max:  # bounds the work below; the exact limit is in bytes
        raise InvalidText(f"expected at most {bytes_max} bytes of text")
    for character in text:
        category = unicodedata.ucd_3_2_0.category(character)
        if category in _HIDDEN_CATEGORIES and character != " ":
            raise InvalidText(f"character U+{ord(character):04X} is not allowed in text")
    if len(text.encode()) > bytes_max:
        raise InvalidText(f"expected at most {bytes_max} bytes of text, got {len(text.encode())}")
    if unicodedata.normalize("NFC", text) != text:
        raise InvalidText("expected text in Unicode normalisation form C")


def validate_organisation_id(text: str) -> None:
    """Raise InvalidName unless ``text`` is an organisation id."""
    if _ORGANISATION.fullmatch(text) is None:
        raise InvalidName(f"expected an organisation id {ORGANISATION_PATTERN}, got {text[:64]!r}")


def organisation_of_asset(asset: str) -> str:
    """Return ORG of an asset id ``ORG/CODE``; raises InvalidName."""
    match = _ASSET.fullmatch(asset)
    if match is None:
        raise InvalidName(
            f"expected an asset id {ORGANISATION_PATTERN}/{ASSET_CODE_PATTERN}, got {asset[:64]!r}"
        )
    return match.group(1)


def units_text(amount: int, decimals: int) -> str:
    """Return an amount of minor units as people read and type it."""
    digits = str(amount).rjust(decimals + 1, "0")
    whole = len(digits) - decimals
    return f"{digits[:whole]}.{digits[whole:]}" if decimals else digits


def time_text(time_ms: int) -> str:
    """Return a time as people write it: RFC 3339 in UTC with milliseconds."""
    moment = UNIX_EPOCH + timedelta(milliseconds=min(time_ms, TIME_TEXT_MS_MAX))
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


# --- Fields ---

DAY_MS: Final = 86_400_000
"""A UTC day: the period of an asset's day limit."""

WEIGHT_MAX: Final = 1000
"""Largest weight of one key, and of one organisation's share of throughput."""

STATE_KEY_BYTES_MAX: Final = 255
"""A key's length is one byte in its leaf of the state tree."""

AmountField = Annotated[Amount, Meta(ge=1, le=AMOUNT_MAX)]
BalanceField = Annotated[Amount, Meta(ge=0, le=AMOUNT_MAX)]
AssetField = Annotated[str, Meta(min_length=1, max_length=ASSET_ID_BYTES_MAX)]
OrganisationField = Annotated[str, Meta(min_length=2, max_length=32)]
NameField = Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX)]
WeightField = Annotated[int, Meta(ge=1, le=WEIGHT_MAX)]
TimeField = Annotated[TimeMs, Meta(ge=0, le=TIME_MS_MAX)]
TextField = Annotated[str, Meta(max_length=MEMO_BYTES_MAX)]


# --- Addresses ---

ADDRESS_PREFIX: Final = "mbi"

ADDRESS_TEXT_LENGTH: Final = len(ADDRESS_PREFIX) + 1 + 32 + 6
"""Prefix, separator, 160 bits in groups of five, checksum."""

BECH32: Final = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_VALUES: Final = {character: value for value, character in enumerate(BECH32)}
_GENERATORS: Final = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_BECH32M: Final = 0x2BC830A3
_PREFIX_VALUES: Final = (
    [ord(c) >> 5 for c in ADDRESS_PREFIX] + [0] + [ord(c) & 31 for c in ADDRESS_PREFIX]
)

_TEXT_CACHE_SIZE: Final = 65_536
"""Text forms kept for repeated display; about 15 MB when full."""


def _polymod(values: list[int]) -> int:
    checksum = 1
    for value in values:
        top = checksum >> 25
        checksum = (checksum & 0x1FFFFFF) << 5 ^ value
        for bit, generator in enumerate(_GENERATORS):
            if top >> bit & 1:
                checksum ^= generator
    return checksum


@lru_cache(maxsize=_TEXT_CACHE_SIZE)
def format_address(address: Address) -> str:
    """Return the bech32m text of an address."""
    if len(address) != ADDRESS_BYTES:
        raise InvalidAddress(f"expected {ADDRESS_BYTES} bytes, got {len(address)}")
    number = int.from_bytes(address, "big")
    data = [number >> shift & 31 for shift in range(155, -1, -5)]
    checksum = _polymod(_PREFIX_VALUES + data + [0] * 6) ^ _BECH32M
    data += [checksum >> shift & 31 for shift in range(25, -1, -5)]
    return f"{ADDRESS_PREFIX}1" + "".join([BECH32[value] for value in data])


def parse_address(text: str) -> Address:
    """Return the address that ``text`` names; raises InvalidAddress, which says what is wrong."""
    shown = repr(text[:64])
    if len(text) != ADDRESS_TEXT_LENGTH:
        raise InvalidAddress(f"expected {ADDRESS_TEXT_LENGTH} characters, got {len(text)}: {shown}")
    if not text.startswith(f"{ADDRESS_PREFIX}1"):
        raise InvalidAddress(f"expected an address that begins with {ADDRESS_PREFIX}1, got {shown}")
    data = [_VALUES.get(character, -1) for character in text[len(ADDRESS_PREFIX) + 1 :]]
    if -1 in data:
        raise InvalidAddress(f"expected only the characters {BECH32} after mbi1, got {shown}")
    if _polymod(_PREFIX_VALUES + data) != _BECH32M:
        raise InvalidAddress(f"wrong checksum, mistyped address? got {shown}")
    number = 0
    for value in data[:-6]:
        number = number << 5 | value
    return Address(number.to_bytes(ADDRESS_BYTES, "big"))


# --- The wire format ------------------------------------------------------------------------------


T = TypeVar("T")
S = TypeVar("S", bound=msgspec.Struct)


class Wire(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A value with one encoding: the array of its fields, in order, and nothing else."""


encode: Final = msgspec.msgpack.Encoder().encode
"""Return the canonical bytes of a structure, list, integer, text, byte string, boolean or None."""

DECODING_ERRORS: Final = (msgspec.MsgspecError, ValueError, OverflowError, RecursionError)
"""Everything the decoder raises for hostile bytes; a UnicodeDecodeError is a ValueError."""


class StrictDecoder(Generic[T]):
    """Decodes canonical bytes of one type and refuses everything else."""

    __slots__ = ("_bytes_max", "_decode", "_name")

    def __init__(self, type_: type[T], bytes_max: int) -> None:
        self._decode = msgspec.msgpack.Decoder(type_).decode
        self._bytes_max = bytes_max
        self._name = getattr(type_, "__name__", str(type_))

    def decode(self, data: bytes) -> T:
        """Return the value that ``data`` encodes.

        Raises TooLarge, MalformedEncoding or NonCanonicalEncoding.
        """
        if len(data) > self._bytes_max:
            raise TooLarge(
                f"{self._name}: expected at most {self._bytes_max} bytes, got {len(data)}"
            )
        try:
            value = self._decode(data)
        except DECODING_ERRORS as error:
            raise MalformedEncoding(f"{self._name}: {error}") from error
        if encode(value) != data:
            raise NonCanonicalEncoding(f"{self._name}: bytes differ from the canonical encoding")
        return value


def in_order_of_tags(base: type[S]) -> list[type[S]]:
    """Return the kinds of a tagged structure, one class for each, in the order of their tags."""
    return sorted(base.__subclasses__(), key=lambda kind: int(kind.__struct_config__.tag or 0))


ReferenceField = Annotated[str, Meta(min_length=1, max_length=64)]


def validate_reference(text: str) -> None:
    """Raise InvalidName unless ``text`` is a reference."""
    if re.fullmatch(REFERENCE_PATTERN, text) is None:
        raise InvalidName(f"expected a reference {REFERENCE_PATTERN}, got {text!r}")
