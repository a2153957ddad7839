"""Derives command-line options from the fields of a ledger operation, and parses their values.

Every field becomes one option. An option accepts the field's JSON value. For some types of field,
it also accepts a more convenient form:

* An address or a public key can be the name of one of the user's keys.
* A hash can be the path of a file to hash.
* A secret can be the path of a file that contains the secret.
* A time can be a number of days from now, such as ``30d``.
* A list can be comma-separated.
* A nested structure can be its field values separated by spaces, with ``-`` for an omitted field.
  The id of a title may itself contain spaces.

The amount of a payment is always a decimal number such as ``100.50``. This differs from the JSON
form, which counts *minor units*, the smallest units of the asset.
"""

from __future__ import annotations

import ast
import contextlib
import inspect
import json
import re
import time
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, Final, TypeVar, get_args, get_origin

import click
from msgspec import structs
from msgspec.structs import FieldInfo

from ledger.errors import InvalidField
from ledger.instruments.assets import Burn, Mint, Transfer
from ledger.instruments.orders import OrderHold
from ledger.instruments.settlements import Leg
from ledger.json_codec import codec_for
from ledger.operation import Operation
from ledger.values import DAY_MS, TITLE_SEPARATOR, Address, Amount, Digest, PublicKey, TimeMs, Wire
from mbi.cli.base import Session, require_asset_id
from mbi.errors import UsageError
from mbi.wallet import minor_units

DECIMAL_AMOUNT_TYPES: Final = (Burn, Leg, Mint, OrderHold, Transfer)
"""Structures whose amount is entered as a decimal number. Their ``asset`` sets the precision."""

OPTION_DEFAULTS: Final = {
    "salt": 0,
    "witnesses": (),
    "scope": "",
    "basis": "",
    "transfer_threshold": 1,
    "admin_threshold": 1,
}
"""Defaults for fields that the protocol requires but that may be omitted on the command line."""

_THRESHOLD_FIELDS: Final = ("transfer_threshold", "admin_threshold")
"""The defaults of these fields apply only to an account with a single key. With several keys, a
default of 1 would let each key take over the account."""

_DAYS: Final = re.compile(r"(\d{1,4}) ?d(?:ays?)?", re.ASCII)
_BOOLEAN_WORDS: Final = {"yes": "true", "no": "false"}

Structure = TypeVar("Structure", bound=Wire)


class FieldOption(click.Option):
    """The command-line option for one field of an operation."""

    def __init__(self, operation_type: type[Operation], field: FieldInfo) -> None:
        flag = f"--{field.name.replace('_', '-')}"
        # A time can be given in days too, so `--until-ms` also has the shorter name `--until`.
        flags = dict.fromkeys([flag.removesuffix("-ms"), flag])  # Removes a duplicate name.
        is_optional = NoneType in get_args(field.type) or field.name in OPTION_DEFAULTS
        super().__init__(
            [field.name, *flags], required=field.required and not is_optional, metavar="VALUE"
        )
        self._operation_type = operation_type
        self._field = field

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        """Build the help text on demand, because building it parses the ledger's source code."""
        self.help = _describe_field(self._operation_type, self._field)
        return super().get_help_record(ctx)


def parse_fields(
    session: Session, structure: type[Structure], texts: Mapping[str, str | None]
) -> Structure:
    """Build an operation, or a structure nested in one, from command-line values.

    Args:
        session: Used to look up key names, and to ask the node for an asset's decimals.
        structure: The type to build.
        texts: The text for each field by name, or None if the field was omitted.

    Returns:
        The structure. Rules that involve several fields have not been validated.

    Raises:
        InvalidField: A value does not fit its field.
        MbiError: An amount is malformed, its asset cannot be looked up, or a threshold was
            omitted although there are several keys.
    """
    values: dict[str, Any] = {}
    for field in structs.fields(structure):
        text = texts[field.name]
        if text is None:
            # `keys` is declared before the thresholds, so it has already been parsed.
            if field.name in _THRESHOLD_FIELDS and len(values["keys"]) > 1:
                raise UsageError(
                    "with several keys, specify both --transfer-threshold and --admin-threshold"
                )
            if field.required:  # The structure has no default, so use the CLI's default or None.
                values[field.name] = OPTION_DEFAULTS.get(field.name)
            continue
        if _is_decimal_amount(structure, field):
            asset_id = require_asset_id(str(texts["asset"]))
            asset = session.client().get(f"/v1/assets/{asset_id}")["asset"]
            text = str(minor_units(text, asset["decimals"]))
        values[field.name] = _parse_value(session, text, field.type, f"--{field.name}")
    return structure(**values)


def _parse_value(session: Session, text: str, annotation: Any, option: str) -> Any:
    """Parse the text of one field. ``option`` names the field in error messages."""
    value_type = _base_type(annotation)
    if get_origin(value_type) is tuple and not text.startswith("["):
        item_type = get_args(value_type)[0]
        items = (item.strip() for item in text.split(","))
        return tuple(_parse_value(session, item, item_type, option) for item in items)
    if _is_structure(value_type) and not text.startswith("{"):
        names = value_type.__struct_fields__
        words = [None if word == "-" else word for word in _split_fields(text, names)]
        if len(words) == len(names):
            return parse_fields(session, value_type, dict(zip(names, words, strict=True)))

    text = _expand_shorthand(session, text, value_type)
    codec = codec_for(annotation)
    # Try the text as a JSON string first, and then as any other JSON value, such as a number.
    with contextlib.suppress(InvalidField):
        return codec.read(text, option)
    try:
        json_value = json.loads(_BOOLEAN_WORDS.get(text, text))
    except ValueError:
        json_value = text
    return codec.read(json_value, option)


def _split_fields(text: str, names: tuple[str, ...]) -> list[str]:
    """Split a structure's text at spaces, except for the spaces inside the id of a title."""
    words = text.split()
    # If there are more words than fields, the surplus words may belong to a title id in `asset`.
    surplus = len(words) - len(names)
    if "asset" in names and surplus > 0:
        start = names.index("asset")
        end = start + surplus + 1
        if TITLE_SEPARATOR in words[start]:
            words[start:end] = [" ".join(words[start:end])]
    return words


def _expand_shorthand(session: Session, text: str, value_type: Any) -> str:
    """Replace a key name, file path or number of days by the value that it stands for."""
    if value_type is Address:
        return session.resolve_address(text)
    if value_type is PublicKey and session.keys.path(text).exists():
        return session.keys.open(text).public_key.hex()
    if value_type is Digest and Path(text).is_file():
        return sha256(Path(text).read_bytes()).hexdigest()
    if value_type is bytes and Path(text).is_file():
        return Path(text).read_bytes().hex()
    if value_type is TimeMs and (days := _DAYS.fullmatch(text)):
        return str(time.time_ns() // 1_000_000 + int(days[1]) * DAY_MS)
    return text


def _base_type(annotation: Any) -> Any:
    """Strip ``Annotated[...]`` and ``| None`` from a type annotation."""
    is_wrapped = get_origin(annotation) is Annotated or NoneType in get_args(annotation)
    return _base_type(get_args(annotation)[0]) if is_wrapped else annotation


def _is_structure(value_type: Any) -> bool:
    return isinstance(value_type, type) and issubclass(value_type, Wire)


def _is_decimal_amount(structure: type[Wire], field: FieldInfo) -> bool:
    return structure in DECIMAL_AMOUNT_TYPES and _base_type(field.type) is Amount


# --- Help texts -----------------------------------------------------------------------------------


def _describe_field(operation_type: type[Operation], field: FieldInfo) -> str:
    """Return an option's help text: the field's docstring and the accepted format."""
    meaning = _field_docstrings(operation_type).get(field.name, "")
    # The docstrings describe the JSON form, which uses null and minor units.
    meaning = meaning.replace("Null means", "Omitting it means")
    meaning = meaning.replace("Null ", "Omit it ").replace("Otherwise null", "Otherwise omit it")
    if _is_decimal_amount(operation_type, field):
        meaning = meaning.replace(", in minor units", "")
        value_format = "a decimal number, such as 100.50"
    else:
        value_format = _describe_format(field.type)
    if field.name in _THRESHOLD_FIELDS:
        meaning += " Required with several keys, and otherwise 1 by default."
    return f"{meaning.replace('``', '`')} Format: {value_format}.".lstrip()


def _describe_format(annotation: Any) -> str:
    value_type = _base_type(annotation)
    if get_origin(value_type) is tuple:
        return f"a comma-separated list, each item {_describe_format(get_args(value_type)[0])}"
    if _is_structure(value_type):
        fields = structs.fields(value_type)
        template = " ".join(field.name.upper() for field in fields)
        uses_minor_units = any(
            _base_type(field.type) is Amount and not _is_decimal_amount(value_type, field)
            for field in fields
        )
        return f"'{template}', with amounts in minor units" if uses_minor_units else f"'{template}'"
    if value_type is Address:
        return "an address or a key name"
    if value_type is TimeMs:
        return "days from now, such as 30d, or Unix time in milliseconds"
    description = codec_for(annotation).description
    if value_type is Digest:
        return f"{description}, or the path of a file to hash"
    if value_type is bytes:
        return f"{description}, or the path of a file with the raw bytes"
    return description


@cache
def _field_docstrings(operation_type: type[Operation]) -> dict[str, str]:
    """Return the docstring of each field by name. Python keeps these only in the source code."""
    docstrings = {}
    for owner in (Operation, operation_type):
        (class_node,) = ast.parse(inspect.getsource(owner)).body
        assert isinstance(class_node, ast.ClassDef)
        # A field's docstring is a string literal that directly follows the field's annotation.
        for statement, following in pairwise(class_node.body):
            match statement, following:
                case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(ast.Constant(str(text))):
                    docstrings[name] = " ".join(text.split())
    return docstrings
