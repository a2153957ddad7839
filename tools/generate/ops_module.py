"""Generates ``mbi/ops.py``, the SDK's classes, from the operations of the ledger.

``python -m tools.generate`` writes the file. It is committed, so that editors and type
checkers can read it.
"""

import re
import textwrap
from enum import IntEnum
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, Final, NewType, get_args, get_origin

from msgspec import Struct
from msgspec.structs import FieldInfo, fields

from ledger.instruments.assets import SetAsset
from ledger.instruments.governance import ChangeNetwork
from ledger.instruments.organisations import GrantLicence
from ledger.instruments.settlements import AffirmSettlement
from ledger.instruments.titles import Share
from ledger.json_codec import field_types, union_members
from ledger.operation import Operation
from ledger.records import AssetPolicy
from ledger.registry import OPERATIONS
from ledger.values import Address, Amount, TimeMs
from tools.generate.docstrings import class_description, field_description

PATH: Final = Path(__file__).parents[2] / "mbi" / "ops.py"
LINE_LENGTH: Final = 100

DEFAULTS: Final = {"salt": "0", "witnesses": "()", "scope": '""', "basis": '""'}
"""Defaults for fields that the protocol requires but that most callers leave empty."""
ALWAYS_REQUIRED: Final = {(SetAsset, "terms"), (GrantLicence, "sandbox")}
"""Optional fields that decide whether a stored value stays, so the caller must choose None."""
CHANGES: Final = union_members(field_types(ChangeNetwork)["change"])

HEADER: Final = '''\
"""One class for each operation of the ledger (protocol section 4).

Addresses are strings such as ``mbi1...``, and times are ``datetime`` objects with a time zone. The
values are validated when a request is sent. A list is copied into a tuple, so you can reuse it.

This file is generated from the ledger's classes by ``python -m tools.generate``.
"""

from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final, Literal

from msgspec import UNSET, UnsetType


@dataclass(frozen=True)
class MinorUnits:
    """An amount in the smallest unit of its asset. With two decimals, 1250 means 12.50."""

    value: int


type Amount = Decimal | str | MinorUnits
"""A ``Decimal`` or a string counts whole units, such as ``"12.50"``, and is never rounded. A
``float`` is rejected because it is inexact. An ``int`` is rejected because its unit is ambiguous,
and so is a string without a decimal point, unless the asset has no decimals."""

type Shares = int
"""A number of shares of a title."""

Bytes = bytes | str
"""A hash, public key, signature or secret, as bytes or in lower-case hex."""

UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
"""The time that the protocol writes as 0."""
'''

BASE_CLASSES: Final = '''\
def _copy(value: object) -> object:
    """Turn a list into a tuple, and copy a dict, such as a record from the HTTP API."""
    if isinstance(value, list | tuple):
        return tuple(_copy(item) for item in value)
    if isinstance(value, dict):
        return deepcopy(value)
    return value


class _CopiesFields:
    """A frozen dataclass alone would still change with a list that its creator refills."""

    def __post_init__(self) -> None:
        for name, value in vars(self).items():
            object.__setattr__(self, name, _copy(value))


@dataclass(frozen=True, kw_only=True)
class Operation(_CopiesFields):
    """Base class of all operations."""

    source: str | None = None
    """The account that performs the operation and must sign. None means the sender."""


@dataclass(frozen=True, kw_only=True)
class Change(_CopiesFields):
    """Base class of the changes that :class:`ChangeNetwork` applies."""
'''


class _Generator:
    """Collects the definitions, each after the definitions that it refers to."""

    def __init__(self) -> None:
        self.enums: dict[type, str] = {}
        self.classes: dict[type, str] = {}

    def add_class(self, structure: type[Struct]) -> None:
        if structure in self.classes:
            return
        base = ""
        if issubclass(structure, Operation):
            base = "(Operation)"
        elif structure in CHANGES:
            base = "(Change)"
        lines = [
            "@dataclass(frozen=True, kw_only=True)",
            f"class {structure.__name__}{base}:",
            _docstring(class_description(structure)),
            "",
        ]
        for field in fields(structure):
            if field.name not in Operation.__struct_fields__:
                lines += self._field_lines(structure, field)
        self.classes[structure] = "\n".join(lines) + "\n"

    def _field_lines(self, structure: type[Struct], field: FieldInfo) -> list[str]:
        annotation = self._annotation(field_types(structure)[field.name])
        if structure is Share:
            annotation = annotation.replace("Amount", "Shares")
        description = field_description(structure, field.name)
        description = re.sub(r",? in minor units", "", description)
        description = re.sub(r"\b[Nn]ull\b", "None", description)
        description = description.replace("``until_ms``", "``until``")
        name = field.name
        if annotation.startswith("datetime"):
            name = name.removesuffix("_ms")
            description = re.sub(r"\b0\b", "``UNIX_EPOCH``", description)
        default = _default(structure, field, annotation)
        if (structure, name) == (AffirmSettlement, "secret"):
            default = "field(default=None, repr=False)"
        if structure is AssetPolicy:  # `SetAsset` must tell an omitted field from a stated one.
            description += f" The default is {default}, but ``SetAsset`` requires a value."
            kind, separator, none = annotation.partition(" | ")
            annotation = f"{kind} | UnsetType{separator}{none}"
            default = "UNSET"
        line = f"    {name}: {annotation}" + ("" if default is None else f" = {default}")
        return [line, _docstring(description)] if description else [line]

    def _annotation(self, kind: Any) -> str:
        """Return the SDK's type for a type of the ledger."""
        if get_origin(kind) is Annotated:
            return self._annotation(get_args(kind)[0])
        names = {Address: "str", Amount: "Amount", TimeMs: "datetime", bytes: "Bytes"}
        if kind in names:
            return names[kind]
        if isinstance(kind, NewType):
            return self._annotation(kind.__supertype__)
        if get_origin(kind) is tuple:
            return f"Sequence[{self._annotation(get_args(kind)[0])}]"
        if members := union_members(kind):
            optional = ["None"] if NoneType in get_args(kind) else []
            return " | ".join([*map(self._annotation, members), *optional])
        if issubclass(kind, IntEnum):
            choices = "".join(f'    "{member.name.lower()}",\n' for member in kind)
            description = _docstring(class_description(kind), indent="")
            self.enums[kind] = f"{kind.__name__} = Literal[\n{choices}]\n{description}\n"
        elif issubclass(kind, Struct):
            self.add_class(kind)
        return str(kind.__name__)


def _default(structure: type[Struct], field: FieldInfo, annotation: str) -> str | None:
    if isinstance(field.default, Struct):
        return f"field(default_factory={annotation})"
    if not field.required:
        return repr(field.default)
    if annotation.endswith(" | None") and (structure, field.name) not in ALWAYS_REQUIRED:
        return "None"
    return DEFAULTS.get(field.name)


def _docstring(text: str, indent: str = "    ") -> str:
    return textwrap.fill(
        f'"""{text}"""',
        LINE_LENGTH,
        initial_indent=indent,
        subsequent_indent=indent,
        break_on_hyphens=False,
    )


def source() -> str:
    """Return the content of ``mbi/ops.py``."""
    generator = _Generator()
    for operation in OPERATIONS.values():
        generator.add_class(operation)
    definitions = "\n".join([HEADER, *generator.enums.values()])
    return "\n\n".join([definitions, BASE_CLASSES, *generator.classes.values()])
