"""Builds the help of ``mbi tx op NAME`` from the docstrings of the operation's fields.

An operation is one action in a transaction, such as a transfer. Its command has one option for each
of its fields, including the fields of nested structures such as an asset's policy.
"""

import json
import shlex
from enum import IntEnum
from functools import cache
from importlib.resources import files
from typing import Any, Final, get_args, get_origin

import click

from ledger.instruments.assets import SetAsset
from ledger.json_codec import base_type, codec_for, field_types
from ledger.operation import Operation
from ledger.records import AssetPolicy
from ledger.values import Address, Amount, Digest, PublicKey, TimeMs, name_of
from mbi.cli.common.units import TIME_FORMATS, is_structure
from mbi.cli.tx.operation_options import THRESHOLD_FIELDS, OptionField, option_fields
from node import PACKAGE

EXAMPLE_WIDTH: Final = 72
"""Width at which an example command continues on the next line."""

TYPE_EXAMPLE_VALUES: Final[dict[Any, str]] = {
    Address: "bob",
    Amount: "100.50",
    Digest: "document.pdf",
    TimeMs: "2d",
    bool: "yes",
    bytes: "secret.bin",
    int: "1",
    str: "sample",
}
"""The example value of an option, by the type of its field."""

EXAMPLE_VALUES: Final = {
    "asset": "issuer/MYR",
    "asset_class": "e_money",
    "basis": "Sample Act, file 12",
    "beneficiary": "gov-1-admin",
    "change": '{"type": "set_organisation", ...}',
    "day_max": "20000",
    "decimals": "2",
    "is_paused": "no",
    "issuer": "issuer",
    "keys": "mary 1",
    "kind": "commercial",
    "legs": "alice bob issuer/MYR 100, bob alice gov-2/LAND:GRN-1024 1",
    "licence_class": "e_money",
    "lock": "secret.bin",
    "memo_required": "no",
    "name": "Bank Three",
    "organisation": "issuer",
    "owners": "alice 1, bob 1",
    "reference": "GRN-2048",
    "register": "gov-2/LAND",
    "sandbox_asset": "company/POINTS",
    "sandbox_holders_max": "100",
    "sandbox_supply_max": "50000",
    "scope": "Prepaid cards",
    "second": "gov-2-admin",
    "settlement": "5f0c...",
    "signatures": "[...]",
    "status": "suspended",
    "terms": "prospectus.pdf",
    "title": "gov-2/LAND:GRN-1024",
    "transfer_max": "5000",
    "witnesses": "carol",
}
"""Values that override ``TYPE_EXAMPLE_VALUES``, by the option's Python name."""

OPERATION_EXAMPLE_VALUES: Final = {
    "anchor_record": {"reference": "invoice-17"},
    "charge_title": {"owners": "alice"},
    "create_asset": {"asset": "issuer/GIFT", "name": "Gift money"},
    "grant_licence": {"holder": "com-1", "until_ms": "365d"},
    "register_organisation": {"organisation": "bank-three"},
    "revoke_licence": {"holder": "com-1"},
    "set_asset": {"transfer_max": "5000"},
}
"""Values that override ``EXAMPLE_VALUES``, by operation name. The operation's example command
includes these options even if they are not required."""

_FORMATS: Final[dict[Any, tuple[str, str]]] = {
    Address: ("ACCOUNT", "An address or the name of one of your keys."),
    Amount: (
        "AMOUNT",
        "A decimal number in the units of the asset. Append `minor` to a value from --json or the "
        "API: with two decimals, 10050minor is 100.50.",
    ),
    Digest: ("HASH", "64 hex digits."),
    PublicKey: ("KEY", "64 hex digits or the name of one of your keys."),
    TimeMs: ("TIME", f"Use {TIME_FORMATS}."),
    bool: ("yes|no", ""),
    bytes: ("SECRET", "64 hex digits, or a file with the 32 bytes."),
    int: ("NUMBER", ""),
    str: ("TEXT", ""),
}
"""For each field type, the placeholder in the help (click's metavar) and the accepted format."""


class FieldOption(click.Option):
    """The command-line option for one field of an operation."""

    def __init__(self, operation_type: type[Operation], option: OptionField) -> None:
        # The usual flag omits the suffix "-ms", as in --until. The field's full name, --until-ms,
        # is accepted too. Without that suffix the flags are equal, and `fromkeys` keeps only one.
        field_flag = f"--{option.name.replace('_', '-')}"
        flags = dict.fromkeys([option.flag, field_flag])
        placeholder, _ = _describe_format(option.field.type)
        super().__init__([option.name, *flags], required=option.is_required, metavar=placeholder)
        self._operation_type = operation_type
        self._option = option

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        """Build the help text on demand, because building it parses the ledger's source code."""
        self.help = _describe_option(self._operation_type, self._option)
        return super().get_help_record(ctx)


def example_options(operation_type: type[Operation]) -> list[str]:
    """Return the options of an operation's example command, each with its quoted value."""
    operation_values = OPERATION_EXAMPLE_VALUES.get(name_of(operation_type), {})
    return [
        f"{option.flag} {_example_value(operation_type, option)}"
        for option in option_fields(operation_type)
        if option.is_required or option.name in operation_values
    ]


def example_paragraph(command: str, operation_type: type[Operation], last_options: str) -> str:
    """Return the paragraph of a help text with a complete example command.

    Args:
        command: The start of the command, such as ``mbi tx op transfer``.
        operation_type: The operation that the command builds.
        last_options: Options that follow those of the operation.
    """
    lines = [f"  {command}"]
    for option in [*example_options(operation_type), last_options]:
        if len(lines[-1]) + len(option) > EXAMPLE_WIDTH:
            lines[-1] += " \\"
            lines.append("     ")  # The indentation of a continuation line.
        lines[-1] += f" {option}"
    # click does not rewrap a paragraph that starts with a backspace character.
    return "\n".join(["\b", "Example:", *lines])


def _example_value(operation_type: type[Operation], option: OptionField) -> str:
    """Return an option's quoted example value, or its placeholder if it has no example yet."""
    values = EXAMPLE_VALUES | OPERATION_EXAMPLE_VALUES.get(name_of(operation_type), {})
    placeholder, _ = _describe_format(option.field.type)
    default = TYPE_EXAMPLE_VALUES.get(base_type(option.field.type), placeholder)
    return shlex.quote(values.get(option.name, default))


def _describe_option(operation_type: type[Operation], option: OptionField) -> str:
    """Return an option's help text: the field's docstring, the accepted format and an example."""
    # A new field has no description until `python -m tools.generate` has run.
    properties = _api_schemas().get(option.owner.__name__, {}).get("properties", {})
    meaning = properties.get(option.field.name, {}).get("description", "").replace("``", "`")
    # The docstrings describe the JSON form, so reword them for the command line. There, null is an
    # omitted option, true and false are yes and no, and amounts are decimals, not minor units.
    meaning = meaning.replace(", in minor units", "").replace("True to", "Yes to")
    meaning = meaning.replace("False to", "No to").replace("Otherwise null", "Otherwise omit it")
    meaning = meaning.replace("an amount of 1250 means 12.50", "the smallest amount is 0.01")
    if option.owner is AssetPolicy:
        meaning = meaning.replace("Null means", "`none` means")
        if operation_type is SetAsset:  # It edits an existing policy.
            meaning += " Omit it to keep the current value."
        else:
            meaning += " It is off by default."
    meaning = meaning.replace("Null means", "Omitting it means")
    meaning = meaning.replace("Null keeps", "Omitting it keeps").replace("Null ", "Omit it ")
    if option.name in THRESHOLD_FIELDS:
        meaning += " Required with several keys, and otherwise 1 by default."
    _, value_format = _describe_format(option.field.type)
    # Every hash except a settlement's id is the hash of a file, which the command can compute.
    if base_type(option.field.type) is Digest and option.name != "settlement":
        value_format = "Give the path of the file, or its hash as 64 hex digits."
    example = f"Example: {_example_value(operation_type, option)}"
    return " ".join(filter(None, [meaning, value_format, example]))


def _describe_format(annotation: Any) -> tuple[str, str]:
    """Return the placeholder and the description of a field's values."""
    value_type = base_type(annotation)
    if value_type in _FORMATS:
        return _FORMATS[value_type]
    if get_origin(value_type) is tuple:
        item_type = get_args(value_type)[0]
        if is_structure(item_type):
            types = field_types(item_type)
            description = f"A comma-separated list of '{' '.join(types).upper()}'."
            if "amount" in types:
                description += f" AMOUNT: {_FORMATS[Amount][1]}"
            return "LIST", description
        return "LIST", f"A comma-separated list. Each item: {_describe_format(item_type)[1]}"
    if isinstance(value_type, type) and issubclass(value_type, IntEnum):
        return "CHOICE", f"{codec_for(value_type).description.capitalize()}."
    # The remaining type is the governance change in the operation `change_network`.
    return "JSON", "`mbi network` prepares this value."


@cache
def _api_schemas() -> Any:
    """Return the schemas of the OpenAPI document by class name.

    They hold the docstrings of the fields, which Python does not keep at run time.
    """
    document = json.loads(files(PACKAGE).joinpath("http/openapi.json").read_bytes())
    return document["components"]["schemas"]
