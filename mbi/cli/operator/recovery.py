"""Checks that a validator can vote again after ``mbi node rejoin`` or ``mbi node restore``.

A validator with a new database starts in *quarantine*, which only a quorum of the other validators
can end (rule RS2 in protocol section 8.12). The check believes the node that it asks. That is safe,
because a false response can only cause a needless refusal, or a quarantine that does not end.
"""

from collections.abc import Iterable
from pathlib import Path

from ledger.errors import InvalidValueError
from ledger.genesis import Genesis
from ledger.json_codec import from_json
from ledger.validators import Validator, ValidatorSet, mask_of
from ledger.values import PublicKey, validate_node_name
from mbi.cli.common.base import Session
from mbi.errors import MbiError, OperationFailed, UsageError
from mbi.results import Json
from mbi.sdk.client import Client
from node.home.directory import NODE_KEY, is_observer_home, read_node_key
from node.home.members import Member
from storage.errors import READ_RECOVERY_GUIDE
from storage.files import path_exists


class QuorumNeedsValidator(UsageError):
    """The validator set has no quorum without this validator, so its quarantine could not end."""

    code = "quorum_needs_validator"


def check_recovery(
    session: Session,
    home: Path,
    chain_id: str,
    known_set: ValidatorSet,
    *,
    url: str | None = None,
    force: bool,
) -> list[str]:
    """Check that the other validators can end this node's quarantine.

    Args:
        session: The command's session.
        home: The node's home directory. An observer is exempt. Without keys, there is a warning.
        chain_id: The id of the node's chain, in hex.
        known_set: The validator set to assume if no running node reports the current one.
        url: The running node to ask, unless ``--node`` was given.
        force: Whether to warn instead of raising an error.

    Returns:
        Warnings for the operator.

    Raises:
        QuorumNeedsValidator: The validator set has no quorum without this node.
    """
    if is_observer_home(home):
        return []
    if not path_exists(home / NODE_KEY):
        warning = (
            f"cannot tell whether this node is a validator, because {home / NODE_KEY} is missing. "
            "If it is one, it votes again only when the other validators have a quorum without it"
        )
        return [warning]
    node_id = read_node_key(home).node_id
    if url is None or "node" in session.flags:
        url = session.settings.node
    warnings = []
    try:
        validators, voting_keys = _ask_for_validators(session, url, chain_id)
    except MbiError as error:
        voting_keys = None
        validators = known_set
        warnings.append(
            f"cannot tell whether the other validators have a quorum now ({error}). This validator "
            "votes again only when they have one; --node URL selects the running node to ask"
        )

    own_index = validators.index_of_node(node_id)
    others = [index for index in range(validators.size) if index != own_index]
    if not validators.has_quorum(mask_of(others)):
        problem = (
            f"the known validator set ({', '.join(member.name for member in validators)}) has no "
            "quorum without this validator, so with a new database it would never vote again"
        )
        if not force:
            raise QuorumNeedsValidator(
                f"{problem}; nothing was changed. If the set has grown since, name a running node "
                f"with --node URL, or use --force. Otherwise, {READ_RECOVERY_GUIDE}"
            )
        warnings = [problem]
    elif voting_keys is not None and own_index is not None:
        voting = [index for index in others if validators[index].node_key in voting_keys]
        if not validators.has_quorum(mask_of(voting)):
            absent = ", ".join(validators[index].name for index in others if index not in voting)
            warnings.append(
                f"the other validators do not seem to have a quorum now (not voting: {absent}), "
                "and this validator cannot vote until they have one. If they cannot regain it, "
                f"{READ_RECOVERY_GUIDE}"
            )
    return warnings


def is_certainly_observer(home: Path, genesis: Genesis, members: Iterable[Member]) -> bool:
    """Return whether a node has no consensus key, and no file lists it as a validator.

    The keys alone do not show this, because a validator's consensus key may be restored later.
    """
    if not is_observer_home(home):
        return False
    validators = list(genesis.validators)
    for member in members:
        validators += member.ledger_validators()
    node_key = PublicKey(read_node_key(home).node_id)
    return all(validator.node_key != node_key for validator in validators)


def _ask_for_validators(
    session: Session, url: str, chain_id: str
) -> tuple[ValidatorSet, set[bytes]]:
    """Return a node's validator set and the node keys of those who vote, or raise ``MbiError``."""
    with Client(url, timeout=session.settings.timeout, retry=False) as client:
        try:
            status = client.get("/v1/status")
            if status["chain_id"] != chain_id:
                raise UsageError(f"the node at {client.url} is on another chain")
            if status.get("state") in ("catching_up", "needs_snapshot"):
                raise UsageError(
                    f"the node at {client.url} is behind, and may know only an old set"
                )
            items = client.get("/v1/consensus")["validators"]
            validators = ValidatorSet(map(_read_validator, items))
            return validators, {_read_validator(item).node_key for item in items if item["voting"]}
        except (KeyError, TypeError, InvalidValueError) as error:
            raise OperationFailed(
                f"the node at {client.url} sent an invalid response: {error!r}"
            ) from error


def _read_validator(status: Json) -> Validator:
    fields = {name: status[name] for name in Validator.__struct_fields__}
    validator = from_json(Validator, fields, "validators")
    validate_node_name(validator.name)
    return validator
