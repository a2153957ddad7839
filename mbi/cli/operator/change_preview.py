"""Describes the whole effect of a governance change, and finds its dangers.

A governance change replaces the validator set, the network's parameters or an organisation's
settings. A *danger* is a reason why the change could stop the network.

The effect is computed by comparing the change with the state that a node reports, so the author of
the change cannot mislead the operators with a false description. That state is only the node's
word, so every signed value is shown, even one that the node calls unchanged.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from ledger.errors import AdminLockout
from ledger.instruments.governance import (
    PROTOCOL_VERSION,
    Change,
    SetOrganisation,
    SetParameters,
    SetTooSmall,
    SetValidators,
    validate_next_sizes,
)
from ledger.json_codec import codec_for, field_types, from_json, to_json
from ledger.records import Account, AccountStatus, AssetClass, Organisation, Parameters
from ledger.validators import Validator, ValidatorSet, mask_of
from ledger.values import Address, format_address, time_text, validate_node_name
from mbi.cli.common.confirm import Preview, change_text
from mbi.cli.common.output import quote_name
from mbi.cli.operator.genesis_preview import (
    chamber_sizes,
    describe_classes,
    describe_keys,
    describe_validator,
)
from mbi.localnet.network import chamber_size_advice, describe_quorum, sole_validator_warning
from mbi.results import Json
from mbi.sdk.client import Client

VALIDITY_WINDOW_MS_MIN: Final = 300_000
"""The lowest safe value of the parameter ``validity_window_ms``, which limits how far in the future
a transaction may expire. Clients set the expiry this far ahead by default. A lower value would make
the network reject their transactions, even a transaction that would raise the value again."""


def current_validators(consensus: Json) -> list[Validator]:
    """Return the validators in a response from ``/v1/consensus``.

    Raises:
        LedgerError: They break the ledger's rules for names, or are no valid set.
    """
    # The API adds status fields, such as `connected`, which `from_json` would reject.
    validators = [
        from_json(Validator, {name: item[name] for name in Validator.__struct_fields__})
        for item in consensus["validators"]
    ]
    # A node must not write sentences into a preview, or fill it with thousands of validators.
    ValidatorSet(validators)
    for validator in validators:
        validate_node_name(validator.name)
    return validators


def add_effect(preview: Preview, client: Client, consensus: Json, change: Change) -> None:
    """Add the effect of a change to a preview, as values before and after.

    Args:
        preview: The preview to extend.
        client: The node that supplies the values before the change.
        consensus: That node's response from ``/v1/consensus``.
        change: The change.
    """
    unchecked = {"below": "all current values, and which values are unchanged"}
    preview.add(f"Only the word of node {client.url}", unchecked)
    match change:
        case SetValidators():
            _add_validators(preview, current_validators(consensus), change.validators)
        case SetParameters():
            before = to_json(from_json(Parameters, client.get("/v1/parameters"), "parameters"))
            preview.add("Parameters", _compare(before, to_json(change.parameters)))
        case SetOrganisation():
            _add_organisation(preview, client, change)


def parameter_dangers(change: Change) -> list[str]:
    """Return the reasons why a change's parameters could stop the network."""
    if not isinstance(change, SetParameters):
        return []
    dangers = []
    version = change.parameters.protocol_version
    if version > PROTOCOL_VERSION:
        dangers.append(
            f"this program implements protocol version {PROTOCOL_VERSION}, so every node that runs "
            f"it would stop permanently at version {version}; upgrade all nodes first"
        )
    window_ms = change.parameters.validity_window_ms
    if window_ms < VALIDITY_WINDOW_MS_MIN:
        dangers.append(
            f"clients sign transactions for {VALIDITY_WINDOW_MS_MIN} ms by default, so a "
            f"validity_window_ms of {window_ms} would reject them, even one that undoes this change"
        )
    return dangers


def quorum_dangers(preview: Preview, client: Client, change: Change) -> list[str]:
    """Report a danger if the nodes that could vote at once are no quorum of the new set.

    A joining validator must sign the change, but its signature shows only that its key exists. Its
    node may be stopped, behind or halted, or may lack the sign floor that only a quorum can give it
    (protocol section 8.12). In the last case, the chain could stop permanently.

    Args:
        preview: The preview, which gets a warning if the node has too few peers to tell.
        client: The node to ask about itself and its peers.
        change: The change.

    Returns:
        A list with one reason, or an empty list.
    """
    if not isinstance(change, SetValidators):
        return []
    peers = [peer for peer in client.get("/v1/peers")["items"] if peer["connected"]]
    nodes = [client.get("/v1/status"), *peers]
    online_ids = {node["node_id"] for node in nodes}
    if not _is_quorum(current_validators(client.get("/v1/consensus")), online_ids):
        preview.warnings.append(
            f"cannot tell whether the new set would have a quorum, because {client.url} is "
            "connected to too few of the current validators; ask a validator with --node URL"
        )
        return []
    able_ids = {node["node_id"] for node in nodes if node["can_vote"]}
    if _is_quorum(change.validators, able_ids):
        return []
    unable = sorted(item.name for item in change.validators if item.node_key.hex() not in able_ids)
    return [
        "the new set would have no quorum, and the stop could be permanent. As far as "
        f"{client.url} can see, these nodes could not vote at once: {', '.join(unable)}. Start "
        "them, make them peers of all validators with `mbi node peers`, and let them catch up. "
        "Then ask a validator again"
    ]


def _is_quorum(members: Sequence[Validator], node_ids: Collection[str]) -> bool:
    """Return whether the validators with these node ids, in hex, are a quorum of ``members``."""
    validators = ValidatorSet(members)
    indices = (index for index, item in enumerate(validators) if item.node_key.hex() in node_ids)
    return validators.has_quorum(mask_of(indices))


def _compare(before: Mapping[str, object], after: Mapping[str, object]) -> dict[str, str]:
    """Return the text "old -> new" or "new (unchanged)" for each label in ``after``."""
    return {label: change_text(before[label], value) for label, value in after.items()}


def _add_validators(
    preview: Preview, current: Sequence[Validator], proposed: Sequence[Validator]
) -> None:
    before = {item.name: describe_validator(item) for item in current}
    after = {item.name: describe_validator(item) for item in proposed}
    names = before.keys() | after.keys()
    unchanged = {name for name in names if before.get(name) == after.get(name)}
    for name in sorted(unchanged):
        preview.add(f"Validator {name} is unchanged", after[name])
    # The differences come last, so that they are still on the screen when the operator confirms.
    for name in sorted(names - unchanged):
        if name not in before:
            preview.add(f"Validator {name} joins", after[name])
        elif name not in after:
            preview.add(f"Validator {name} leaves", before[name])
        else:
            preview.add(f"Validator {name} changes", _compare(before[name], after[name]))
    preview.add("Validator set", _compare(_describe_set(current), _describe_set(proposed)))
    if before == after:
        preview.warnings.append("the proposed validator set is the same as the current one")
    if warning := _rotation_warning(current, proposed):
        preview.warnings.append(warning)
    if warning := sole_validator_warning(*chamber_sizes(proposed)):
        preview.warnings.append(warning)
    if advice := chamber_size_advice(*chamber_sizes(proposed)):
        preview.warnings.append(advice)
    try:
        validate_next_sizes(current, proposed)
    except SetTooSmall as error:
        preview.warnings.append(f"this change would fail with {error.code}: {error}")


def _rotation_warning(current: Sequence[Validator], proposed: Sequence[Validator]) -> str | None:
    """Return a warning if several nodes would have to switch to another consensus key."""
    keys_by_node = {item.node_key: item.consensus_key for item in current}
    staying = [item for item in proposed if item.node_key in keys_by_node]
    names = [item.name for item in staying if item.consensus_key != keys_by_node[item.node_key]]
    if len(names) < 2:
        return None
    return (
        f"this change gives {len(names)} validators a new key ({', '.join(sorted(names))}). A node "
        "loads its new key only when the change takes effect, and if two nodes cannot load theirs, "
        "the chain can stop until one of them is repaired. Rotate only one validator's key in each "
        "change: delete this change's file, and propose the rotations one after another"
    )


def _describe_set(validators: Sequence[Validator]) -> dict[str, object]:
    government, commercial = chamber_sizes(validators)
    return {
        "government chamber": government,
        "commercial chamber": commercial,
        "quorum": describe_quorum(government, commercial),
    }


def _describe_settings(
    weight: int, powers: Iterable[AssetClass], admin: Address
) -> dict[str, object]:
    return {"weight": weight, "powers": describe_classes(powers), "admin": format_address(admin)}


def _add_organisation(preview: Preview, client: Client, change: SetOrganisation) -> None:
    current: Json = client.get(f"/v1/organisations/{change.organisation}")
    admin = format_address(change.admin)
    # Each value is parsed, so that the node cannot put its own words beside the signed ones.
    types = field_types(Organisation)
    weight, powers, old_admin = (
        codec_for(types[name]).read(current[name], name) for name in ("weight", "powers", "admin")
    )
    before = _describe_settings(weight, powers, old_admin)
    after = _describe_settings(change.weight, change.powers, change.admin)
    organisation = quote_name(change.organisation)
    # The change also affects the admin account, which acts for the organisation:
    # - The account moves to this organisation, which is then called the account's sponsor.
    # - If the account is suspended, it is reactivated.
    # - If the account is frozen and the organisation will have any powers, the freeze is lifted.
    detail: Json = client.get(f"/v1/accounts/{admin}")
    account = from_json(Account, detail["account"])
    if account.organisation != change.organisation:
        sponsor: Json = client.get(f"/v1/organisations/{account.organisation}")
        if sponsor["admin"] == admin:
            preview.warnings.append(
                f"this change would fail with {AdminLockout.code}: {admin} is the admin account "
                f"of {quote_name(account.organisation)}"
            )
    freeze_text = f"until {time_text(account.frozen_until_ms)}" if detail["is_frozen"] else "no"
    preview.add(
        f"Admin account {admin}",
        {
            "keys": describe_keys(account),
            "sponsor": change_text(quote_name(account.organisation), organisation),
            "status": change_text(account.status.name.lower(), AccountStatus.ACTIVE.name.lower()),
            "frozen": change_text(freeze_text, "no" if change.powers else freeze_text),
        },
    )
    # The signed values come last, so that an account with many keys cannot push them out of sight.
    preview.add(f"Organisation {organisation}", _compare(before, after))
