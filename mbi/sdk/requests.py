"""Requests, and their conversion to the operations of the ledger.

The classes in :mod:`mbi.ops` hold convenient values, such as decimal amounts and ``datetime``
objects. They are converted to the protocol's JSON form, which the ledger's own codec then reads and
validates. The SDK therefore accepts exactly the operations that a node accepts.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, fields, is_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from ledger import operation as ledger
from ledger.errors import LedgerError
from ledger.idempotency import idempotency_record
from ledger.json_codec import operation_from_json
from ledger.transaction import OPERATIONS_MAX
from ledger.values import TITLE_SEPARATOR, UNIX_EPOCH, name_of, parse_address
from mbi import ops
from mbi.errors import UsageError

_DECIMAL_NUMBER: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]+))?")
_EXPONENT_MAX: Final = 100
"""Limit on the exponent of a Decimal, so that formatting a huge number cannot exhaust memory."""


@dataclass(frozen=True, init=False)
class Request:
    """Operations that take effect together or not at all, in one transaction.

    Args:
        *operations: From 1 to 100 operations, or to 99 with an idempotency key.
        memo: Public text of at most 256 bytes.
        idempotency_key: A public name for this request, such as an invoice number. An account's
            requests with the same key take effect at most once, ever. A key has up to 64 letters,
            digits, dots, slashes and hyphens, and starts with a letter or digit.
    """

    operations: tuple[ops.Operation, ...]
    memo: str
    idempotency_key: str | None

    def __init__(
        self, *operations: ops.Operation, memo: str = "", idempotency_key: str | None = None
    ) -> None:
        # A frozen dataclass does not allow ordinary assignments.
        object.__setattr__(self, "operations", operations)
        object.__setattr__(self, "memo", memo)
        object.__setattr__(self, "idempotency_key", idempotency_key)


class DecimalsUnknown(UsageError):
    """A decimal amount cannot be converted, because the decimals of its asset are not known."""

    code = "decimals_unknown"

    def __init__(self, asset: str) -> None:
        super().__init__(f"the decimals of {asset} are not known; give the amount as MinorUnits")
        self.asset = asset


@contextmanager
def as_usage_error() -> Iterator[None]:
    """Report the ledger's rejection of an argument as a :class:`UsageError`."""
    try:
        yield
    except LedgerError as error:
        raise UsageError(f"{error.code}: {error}") from error
    except UnicodeEncodeError as error:
        raise UsageError(f"a text is not valid Unicode: {error}") from error


def validate_address(text: str) -> None:
    """Raise :class:`UsageError` unless the text is a well-formed address."""
    if not isinstance(text, str):
        raise UsageError(f"expected an address such as 'mbi1...', got {type(text).__name__}")
    with as_usage_error():
        parse_address(text)


def ledger_operations(request: Request, decimals: Mapping[str, int]) -> list[ledger.Operation]:
    """Return the operations to sign, starting with the record of the idempotency key if any.

    Args:
        request: The request to convert.
        decimals: The decimal places of assets, by asset id.

    Raises:
        DecimalsUnknown: An amount needs the decimals of another asset.
        UsageError: The request is invalid.
    """
    _validate_shape(request)
    known_decimals = dict(decimals)
    operations = []
    with as_usage_error():
        for operation in request.operations:
            if isinstance(operation, ops.CreateAsset):
                known_decimals[operation.asset] = operation.decimals
            name = type(operation).__name__
            document = _structure_to_json(operation, name, "", known_decimals)
            operations.append(operation_from_json(document, name))
        if request.idempotency_key is not None:
            record = idempotency_record(request.idempotency_key, operations, request.memo)
            operations.insert(0, record)
    return operations


def _validate_shape(request: Request) -> None:
    if not isinstance(request, Request):
        raise UsageError(f"expected an mbi.Request, got {type(request).__name__}")
    for operation in request.operations:
        if not isinstance(operation, ops.Operation):
            raise UsageError(f"expected an operation from mbi.ops, got {type(operation).__name__}")
    if not isinstance(request.memo, str) or not isinstance(request.idempotency_key, str | None):
        raise UsageError("the memo and the idempotency key must be strings")
    count_max = OPERATIONS_MAX if request.idempotency_key is None else OPERATIONS_MAX - 1
    if not 1 <= len(request.operations) <= count_max:
        raise UsageError(f"expected 1 to {count_max} operations, got {len(request.operations)}")


def _structure_to_json(
    structure: Any, path: str, outer_asset: str, decimals: Mapping[str, int]
) -> dict[str, Any]:
    """Convert an instance of a class in :mod:`mbi.ops` to the protocol's JSON form."""
    # An amount counts the `asset` of its own structure, or else that of the enclosing structure.
    asset = str(getattr(structure, "asset", outer_asset))
    document: dict[str, Any] = {}
    if isinstance(structure, ops.Operation | ops.Change):
        document["type"] = name_of(type(structure))
    for field in fields(structure):
        value = getattr(structure, field.name)
        field_path = f"{path}.{field.name}"
        if value is None:
            continue  # The ledger's codec rejects the omission unless the field is optional.
        # The annotations of a dataclass are strings, such as "Amount | None".
        match str(field.type).removesuffix(" | None"):
            case "Amount":
                document[field.name] = str(_to_minor_units(value, field_path, asset, decimals))
            case "Shares":
                document[field.name] = str(_require_integer(value, field_path))
            case "datetime":
                document[f"{field.name}_ms"] = to_time_ms(value, field_path)
            case _:
                document[field.name] = _value_to_json(value, field_path, asset, decimals)
    return document


def _value_to_json(value: object, path: str, asset: str, decimals: Mapping[str, int]) -> Any:
    if is_dataclass(value):
        return _structure_to_json(value, path, asset, decimals)
    if isinstance(value, list | tuple):
        return [_value_to_json(item, path, asset, decimals) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    return value


def _to_minor_units(amount: object, path: str, asset: str, decimals: Mapping[str, int]) -> int:
    if isinstance(amount, ops.MinorUnits):
        return _require_integer(amount.value, path)
    if isinstance(amount, Decimal):
        amount = f"{amount:f}" if abs(amount.adjusted()) <= _EXPONENT_MAX else str(amount)
    if not isinstance(amount, str):
        raise UsageError(
            f'{path}: expected an amount such as "12.50", Decimal("12.50") or MinorUnits(1250), '
            f"got the {type(amount).__name__} {amount!r}"
        )
    if TITLE_SEPARATOR in asset:  # A title is owned in whole shares.
        return minor_units(amount, decimals=0)
    if asset not in decimals:
        raise DecimalsUnknown(asset)
    return minor_units(amount, _require_integer(decimals[asset], f"the decimals of {asset}"))


def _require_integer(value: object, path: str) -> int:
    if type(value) is not int:
        raise UsageError(f"{path}: expected an integer, got {value!r}")
    return value


def minor_units(text: str, decimals: int) -> int:
    """Convert a decimal number to minor units: with two decimals, ``1.5`` is 150.

    Raises:
        UsageError: The text is not a plain number, or it would have to be rounded.
    """
    match = _DECIMAL_NUMBER.fullmatch(text)
    fraction = (match[2] or "").rstrip("0") if match else ""
    if match is None or len(fraction) > decimals:
        raise UsageError(
            f"amount {text[:80]!r} must be a number with up to {decimals} digits after the point"
        )
    return int(match[1] + fraction.ljust(decimals, "0"))


def to_time_ms(moment: object, name: str) -> int:
    """Convert a time to milliseconds since the Unix epoch, or raise :class:`UsageError`."""
    if not isinstance(moment, datetime) or moment.utcoffset() is None:
        raise UsageError(f"{name}: expected a datetime with a time zone, got {moment!r}")
    return (moment - UNIX_EPOCH) // timedelta(milliseconds=1)
