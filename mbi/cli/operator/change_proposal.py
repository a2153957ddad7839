"""Builds a governance change from the options of ``mbi network propose``.

A change states its complete result, such as the whole new validator set. The options state only the
differences, so the other values come from the node.

The output file may already contain a *pending* change, one that has not been applied yet. The other
values then come from the pending change instead, so that the options amend it.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from ledger.errors import InvalidName, LedgerError
from ledger.genesis import chain_id
from ledger.instruments.governance import Change, SetOrganisation, SetParameters, SetValidators
from ledger.json_codec import from_json, to_json
from ledger.records import AssetClass, Parameters
from ledger.validators import Chamber, Validator, ValidatorSet
from ledger.values import PublicKey, parse_address, validate_node_name
from mbi.cli.common.base import path_segment
from mbi.cli.operator.change_preview import current_validators
from mbi.cli.operator.homes import load_config_and_keys
from mbi.errors import UsageError
from mbi.results import Json
from mbi.sdk.client import Client
from node.home.directory import read_genesis, read_node_key
from node.home.members import read_members


@dataclass(frozen=True)
class ProposalOptions:
    """The command-line options of ``mbi network propose``."""

    member_files: tuple[Path, ...]
    """``--member``: member files. The validators in each replace those of its organisation."""
    joining_home: Path | None
    """``--join``: the home directory of a node that is to become a validator."""
    leaving: tuple[str, ...]
    """``--remove``: the names of the validators to remove."""
    settings: tuple[str, ...]
    """``--set``: network parameters, each as ``NAME=NUMBER``."""
    organisation: str | None
    """The organisation that runs the joining node, or whose weight, powers or admin change."""
    weight: int | None
    powers: tuple[str, ...]
    no_powers: bool
    admin: str | None


def build_change(client: Client, pending: Change | None, options: ProposalOptions) -> Change:
    """Return the change that the options describe.

    Args:
        client: The node that supplies the current values.
        pending: The change to amend, or None.
        options: The command's options.

    Raises:
        UsageError: The options conflict with each other, or with the pending change.
    """
    changes_validators = bool(options.member_files or options.joining_home or options.leaving)
    changes_parameters = bool(options.settings)
    changes_organisation = bool(
        options.weight or options.powers or options.no_powers or options.admin
    )
    if sum((changes_validators, changes_parameters, changes_organisation)) != 1:
        raise UsageError(
            "specify exactly one kind of change: validators (--member, --join, --remove), "
            "parameters (--set), or organisation settings (--organisation with --weight, "
            "--power, --no-powers or --admin)"
        )
    uses_organisation = changes_organisation or options.joining_home is not None
    if options.organisation is not None and not uses_organisation:
        raise UsageError("--organisation has no effect on this change; leave it out")
    if changes_parameters:
        change: Change = _parameters_change(client, pending, options.settings)
    elif changes_organisation:
        change = _organisation_change(client, pending, options)
    else:
        change = _validators_change(client, pending, options)
    # A pending change can be amended only by options that affect the same part of the network.
    if pending is not None and _subject(pending) != _subject(change):
        raise UsageError(
            f"the file already contains a pending change of {_subject(pending)}, which would be "
            "lost; submit that change first, or delete the file"
        )
    return change


def _subject(change: Change) -> str:
    """Name the part of the network that a change affects, such as "the validators"."""
    if isinstance(change, SetOrganisation):
        return f"the organisation {change.organisation}"
    return "the parameters" if isinstance(change, SetParameters) else "the validators"


def _validators_change(
    client: Client, pending: Change | None, options: ProposalOptions
) -> SetValidators:
    if isinstance(pending, SetValidators):
        validators = list(pending.validators)
    else:
        validators = current_validators(client.get("/v1/consensus"))
    for member in read_members(options.member_files):
        validators = [item for item in validators if item.organisation != member.organisation.id]
        validators += member.ledger_validators()
    names = {item.name for item in validators}
    for name in options.leaving:
        if name not in names:
            raise UsageError(
                f"no validator named {name!r}; the validators are: {', '.join(sorted(names))}"
            )
    validators = [item for item in validators if item.name not in options.leaving]
    if options.joining_home is not None:
        joining = _joining_validator(client, options.joining_home, validators, options.organisation)
        # If the node is already a validator, as in a key rotation, replace its entry.
        validators = [item for item in validators if item.node_key != joining.node_key]
        validators.append(joining)
    # ValidatorSet puts the validators into the order that the ledger requires.
    return SetValidators(ValidatorSet(validators).members)


def _joining_validator(
    client: Client, home: Path, validators: Iterable[Validator], organisation: str | None
) -> Validator:
    """Describe the node in ``home`` as a validator.

    A node that is already a validator keeps its name and, by default, its organisation.
    """
    config, keys = load_config_and_keys(home)
    if chain_id(read_genesis(home)).hex() != client.get("/v1/status")["chain_id"]:
        raise UsageError(
            f"{home} belongs to another chain than the node at {client.url}; name a node of its "
            "network with --node"
        )
    joining_node_key = PublicKey(read_node_key(home).node_id)
    name = config.name
    for validator in validators:
        if validator.node_key == joining_node_key:
            name = validator.name
            organisation = organisation or validator.organisation
    try:
        validate_node_name(name)
    except InvalidName as error:
        raise UsageError(f"node.name in {home / 'config.toml'}: {error}") from error
    if organisation is None:
        raise UsageError("specify the organisation that runs the node with --organisation ID")
    # An organisation's kind, government or commercial, is the chamber of its validators.
    kind: str = client.get(f"/v1/organisations/{path_segment(organisation)}")["kind"]
    return Validator(
        name=name,
        organisation=organisation,
        chamber=Chamber[kind.upper()],
        consensus_key=keys[-1].public_key,  # During a key rotation, this is the new key.
        node_key=joining_node_key,
    )


def _parameters_change(
    client: Client, pending: Change | None, settings: tuple[str, ...]
) -> SetParameters:
    parameters: Json = dict(client.get("/v1/parameters"))
    if isinstance(pending, SetParameters):
        parameters = to_json(pending.parameters)
    seen_names = set()
    for setting in settings:
        name, _, text = setting.partition("=")
        if name in seen_names:
            raise UsageError(f"--set {name} was given more than once")
        seen_names.add(name)
        # Text that is not a number is passed on, so that `from_json` reports the valid range.
        parameters[name] = int(text) if text.isascii() and text.isdigit() else text
    return SetParameters(from_json(Parameters, parameters, path="--set"))


def _organisation_change(
    client: Client, pending: Change | None, options: ProposalOptions
) -> SetOrganisation:
    if options.organisation is None:
        raise UsageError("specify the organisation to change with --organisation ID")
    if options.powers and options.no_powers:
        raise UsageError("specify either --power or --no-powers, not both")
    current: Json = client.get(f"/v1/organisations/{path_segment(options.organisation)}")
    if isinstance(pending, SetOrganisation):
        current = to_json(pending)
    # A power is the right to regulate one asset class, and is named after that class.
    power_names = () if options.no_powers else (options.powers or current["powers"])
    try:
        admin = parse_address(options.admin or current["admin"])
    except LedgerError as error:
        raise UsageError(f"--admin: expected an address mbi1...: {error}") from error
    return SetOrganisation(
        organisation=options.organisation,
        weight=options.weight or int(current["weight"]),
        powers=tuple(sorted({AssetClass[name.upper()] for name in power_names})),
        admin=admin,
    )
