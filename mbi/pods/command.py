"""``mbi pod``: the commands that the Helm chart runs in its pods (ADR 0047).

A *release* is one installation of the chart. A node's *home* is the directory with its keys,
configuration and database. A *source* is a running node that supplies a snapshot or a checkpoint.

A validator with a new database may have voted before it lost its old one. It therefore starts in
*quarantine*: it does not vote until the other validators have reported how far consensus has
advanced. A *founder*, one of the first validators of a new network, skips the quarantine on its
first start (see :mod:`mbi.pods.founding`).
"""

import os
import socket
import time
from pathlib import Path
from typing import Final

import click
import msgspec

from ledger.validators import ValidatorSet
from mbi.cli.common.base import (
    EXISTING_DIRECTORY,
    PATH,
    TIMEOUT_OPTION,
    LocalCommand,
    MbiGroup,
    Session,
)
from mbi.cli.operator.checkpoints import Checkpoints, ask_for_checkpoints, parse_checkpoints
from mbi.cli.operator.homes import install_genesis, use_own_node
from mbi.cli.operator.recovery import check_recovery
from mbi.cli.operator.restore import restore_node
from mbi.errors import MbiError, Unreachable, UsageError
from mbi.pods.founding import claim_founding
from mbi.pods.home import Pod, Restore, read_seed
from mbi.pods.trial import store_trial_files, trial_files
from mbi.results import Json
from mbi.sdk.client import Client
from node.home.config import load_config
from node.home.directory import DATA, checkpoint_texts, init_home, read_genesis
from storage.files import is_directory

POLL_INTERVAL_S: Final = 1.0
NO_CHECKPOINT_WARNING: Final = (
    "no source supplied a checkpoint, and restore.checkpoint is not set. If a validator or a "
    "validator's key has ever changed, retired keys could make this validator vote twice (see "
    "docs/kubernetes.md#empty-and-lost-volumes)"
)

_home_option = click.option(
    "--home", type=EXISTING_DIRECTORY, required=True, help="The node's home directory."
)


class _SourceStatus(msgspec.Struct):
    """The fields of a source's ``/v1/status`` that decide how a database is created."""

    chain_id: str
    height: int
    first_height: int


@click.group(cls=MbiGroup)
def pod() -> None:
    """Prepare and stop nodes on Kubernetes. The Helm chart runs these commands."""


@pod.command(params=[TIMEOUT_OPTION], cls=LocalCommand)
@click.argument("name")
@_home_option
@click.option(
    "--mounts", type=EXISTING_DIRECTORY, required=True, help="Where the chart mounts its files."
)
def prepare(session: Session, name: str, home: Path, mounts: Path) -> None:
    """Assemble the home of the pod NAME, and create its database if there is none.

    The database is restored from a snapshot, or is created with checkpoints so that the node
    fetches the whole chain. In both cases a validator starts in quarantine, so it does not vote at
    once. Only the founders of a new network skip the quarantine, and only on their first start.
    """
    own_pod = Pod(name, mounts)
    genesis_file = own_pod.network / "genesis.json"
    with install_genesis(home, genesis_file, expected_id=None) as (_, chain_id):
        node_id = own_pod.assemble_home(home)
        if is_directory(home / DATA) and any((home / DATA).iterdir()):
            session.output.result({"database": "kept"}, f"keeping the database in {home / DATA}")
        else:
            _create_database(session, own_pod, home, chain_id=chain_id, node_id=node_id)


def _create_database(
    session: Session, own_pod: Pod, home: Path, *, chain_id: str, node_id: str
) -> None:
    """Found the network, restore a snapshot, or create a database that has only the genesis."""
    settings = own_pod.plan.restore
    sources = _find_sources(session, settings, chain_id)
    founding = own_pod.plan.founding if own_pod.is_validator else None
    # `claim_founding` records this start in Kubernetes, and returns True at most once. It is called
    # even if the network is already running, because a validator that joins late also votes. If
    # that validator loses its volume afterwards, it must not count as a founder.
    is_first_start = founding is not None and claim_founding(founding, f"{chain_id}.{node_id}")
    is_network_running = any(status.height > 0 for status in sources.values())
    if is_first_start and not is_network_running:
        message = init_home(home, rejoin=False)
        session.output.result({"database": "founded"}, message)
    elif any(_needs_snapshot(status, settings) for status in sources.values()):
        _restore_from_any(session, home, list(sources), settings)
    elif settings.url is not None and not sources:
        raise Unreachable("the node at restore.url did not respond; correct or remove that value")
    else:
        session.output.note("the node will fetch the whole chain from its peers")
        known_set = ValidatorSet(read_genesis(home).validators)
        url = next(iter(sources), None)
        for warning in check_recovery(session, home, chain_id, known_set, url=url, force=True):
            session.output.warn(warning)
        checkpoints = _find_checkpoints(session, list(sources), settings, chain_id)
        if own_pod.is_validator and not checkpoints:
            session.output.warn(NO_CHECKPOINT_WARNING)
        # `rejoin` starts the quarantine.
        message = init_home(home, rejoin=True, checkpoints=checkpoints)
        result = {"database": "rejoined", "checkpoints": checkpoint_texts(checkpoints)}
        session.output.result(result, message)


def _find_sources(session: Session, settings: Restore, chain_id: str) -> dict[str, _SourceStatus]:
    """Return the status of each source that responds, by URL. This release's nodes come first."""
    urls = settings.own_urls if settings.url is None else (*settings.own_urls, settings.url)
    sources = {}
    for url in urls:
        with Client(url, timeout=session.settings.timeout, retry=False) as client:
            try:
                status = msgspec.convert(client.get("/v1/status"), _SourceStatus)
            except Unreachable:
                session.output.note(f"no node is available at {client.url}")
                continue
            except (MbiError, msgspec.ValidationError) as error:
                session.output.warn(f"the node at {client.url} is not usable: {error}")
                continue
        if status.chain_id != chain_id:
            raise UsageError(
                f"the node at {client.url} is on the chain {status.chain_id}, not {chain_id}"
            )
        sources[url] = status
    return sources


def _find_checkpoints(
    session: Session, urls: list[str], settings: Restore, chain_id: str
) -> Checkpoints:
    """Return ``restore.checkpoint`` and each source's latest. For one epoch, the first one wins."""
    checkpoints = parse_checkpoints(settings.checkpoints)
    for url in urls:
        reported = ask_for_checkpoints(session, url, chain_id)
        if reported.problem is not None:
            session.output.note(f"a source supplies no checkpoint: {reported.problem}")
        checkpoints = reported.latest | checkpoints
    return checkpoints


def _needs_snapshot(status: _SourceStatus, settings: Restore) -> bool:
    """Return whether a source's chain is too long to replay, or its first blocks are pruned."""
    return status.height >= settings.min_height or status.first_height > 0


def _restore_from_any(session: Session, home: Path, urls: list[str], settings: Restore) -> None:
    """Restore from each source in turn, until one succeeds.

    If all fail, the last error is raised, and Kubernetes runs ``mbi pod prepare`` again later.
    """
    for url in urls:
        try:
            restore_node(
                session,
                source=url,
                home=home,
                checkpoints=settings.checkpoints,
                trust_validator_changes=url in settings.own_urls,
                force=True,  # The volume is empty, so a refusal would save nothing.
            )
        except MbiError as error:
            if url == urls[-1]:
                raise
            session.output.warn(f"{error}; trying the next source")
        else:
            return


@pod.command("wait-to-stop")
@_home_option
@click.option(
    "--service",
    metavar="HOST",
    help="Stop waiting when this host name no longer exists, as after `helm uninstall`.",
)
def wait_to_stop(session: Session, home: Path, service: str | None) -> None:
    """Wait while the network needs this validator because another one is not voting.

    Unlike `mbi wait --can-stop`, this command also ends when waiting cannot help. That is the case
    if the node does not respond or does not vote, if the network has already stopped, or if the
    network is too small to spare any validator.
    """
    use_own_node(session, load_config(home, os.environ))
    client = session.client()
    while service is None or _host_exists(service):
        try:
            if not should_keep_running(client.get("/v1/consensus")):
                break
        except Unreachable:
            break
        time.sleep(POLL_INTERVAL_S)
    session.output.result({"stop": True}, "the node may stop now")


def should_keep_running(consensus: Json) -> bool:
    """Return whether a validator should delay its shutdown.

    It should if the network is finalizing blocks, would stop without this validator, and has
    another validator that is not voting. When the other validator returns, this one may be spared.

    Args:
        consensus: The validator's response from ``/v1/consensus``.
    """
    validators = consensus["validators"]
    is_needed = any(
        item["name"] == consensus["validator"] and item["voting"] and not item["can_stop"]
        for item in validators
    )
    is_network_finalizing = consensus["reason"] is None  # `reason` describes any problem.
    is_another_absent = not all(item["voting"] for item in validators)
    return is_needed and is_network_finalizing and is_another_absent


def _host_exists(host: str) -> bool:
    try:
        socket.getaddrinfo(host, None)
    except socket.gaierror as error:
        # Any other error means that DNS has failed, so the host is assumed to exist still.
        return error.errno != socket.EAI_NONAME
    return True


@pod.command(cls=LocalCommand)
@click.argument("release")
@click.option("--validators", type=int, required=True, help="The number of validators.")
@click.option("--seed-file", type=PATH, required=True, help="The secret from which keys derive.")
def trial(session: Session, release: str, validators: int, seed_file: Path) -> None:
    """Create the genesis and keys of a trial network as a ConfigMap and Secrets.

    Objects that already exist are kept.
    """
    files = trial_files(validators, read_seed(seed_file))
    store_trial_files(release, files)
    names = sorted(files.validators)
    session.output.result({"validators": names}, f"the validators are {', '.join(names)}")
