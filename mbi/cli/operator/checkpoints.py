"""Reads checkpoints from the command line and from a running node.

A *checkpoint* is the trusted hash of the block that opened an epoch, written as ``EPOCH:HASH``.
Only a checkpoint tells the real chain from one that retired validator keys have signed (protocol
section 10.5). A node that replays the chain therefore keeps checkpoints in its database.

A running node is believed without a proof, because a chain that has stopped may have none. A
dishonest node can thus supply an outdated checkpoint, which protects less, or a false one, which
the new node reaches only on a fork.
"""

import re
from typing import Final, NamedTuple

import click

from ledger.block import block_hash
from ledger.genesis import Genesis, chain_id, genesis_block
from ledger.values import Digest, Epoch, checkpoint_text
from mbi.cli.common.base import Session
from mbi.cli.common.output import node_text
from mbi.cli.common.staleness import stale_reason
from mbi.errors import MbiError, UsageError
from mbi.results import Json
from mbi.sdk.client import Client
from node.errors import CheckpointMismatch

Checkpoints = dict[Epoch, Digest]
"""The hashes of the blocks that opened some epochs, by epoch."""

EPOCHS_COMPARED_MAX: Final = 100
"""The number of a node's latest epochs that are read. It is the largest page of a list."""

_CHECKPOINT: Final = re.compile(r"(0|[1-9][0-9]{0,18}):([0-9a-f]{64})", re.ASCII)

# The node may be the one that is wrong, so this advice must not make an operator drop a checkpoint.
_MISMATCH_ADVICE: Final = (
    "Compare yours with the one that was published for this chain. If they are equal, keep it, and "
    "ask another node with --node URL"
)

checkpoint_option = click.option(
    "--checkpoint",
    "checkpoints",
    multiple=True,
    metavar="EPOCH:HASH",
    help="Trusted hash of the block that opened an epoch; see `mbi audit checkpoints`. Repeatable.",
)


class CheckpointRequired(UsageError):
    """The validators may have changed, so the genesis alone cannot authenticate the chain."""

    code = "checkpoint_required"


class NodeCheckpoints(NamedTuple):
    """The checkpoints that a running node reports."""

    listed: Checkpoints
    """The checkpoints of its latest epochs, or none if it gave no valid list for this chain."""
    problem: str | None
    """The reason why the node is no source of the latest checkpoint, or None if it is one."""

    @property
    def latest(self) -> Checkpoints:
        """The latest checkpoint, or no checkpoint if there is a problem."""
        if self.problem is not None:
            return {}
        epoch = max(self.listed)
        return {epoch: self.listed[epoch]}


def parse_checkpoints(texts: tuple[str, ...]) -> Checkpoints:
    """Return the hashes in ``EPOCH:HASH`` arguments by epoch, or raise UsageError."""
    hashes: Checkpoints = {}
    for text in texts:
        match = _CHECKPOINT.fullmatch(text.strip().lower())
        if match is None:
            raise UsageError(
                f"invalid checkpoint {text!r}: expected EPOCH:HASH, a number and 64 hex digits"
            )
        digest = Digest(bytes.fromhex(match[2]))
        if hashes.setdefault(Epoch(int(match[1])), digest) != digest:
            raise UsageError(f"two checkpoints give different hashes for epoch {match[1]}")
    return hashes


def ask_for_checkpoints(session: Session, url: str, expected_chain_id: str) -> NodeCheckpoints:
    """Read the checkpoints of a node's latest epochs. A failure is reported as its ``problem``.

    Args:
        session: The command's session, which sets the timeout.
        url: The node to ask.
        expected_chain_id: The id of the chain, in hex.
    """
    with Client(url, timeout=session.settings.timeout, retry=False) as client:
        try:
            status = client.get("/v1/status")
            if status["chain_id"] != expected_chain_id:
                return NodeCheckpoints({}, f"the node at {client.url} is on another chain")
            # This comes before the list is read, because the node may catch up in between.
            problem = stale_reason(client, status)
            # A node that is cut off serves reads for another minute. A stalled disk hides that
            # state, and also keeps the node from storing a new epoch.
            if status.get("state") in ("cut_off", "disk_stalled"):
                problem = f"the node at {client.url} is in the state {status['state']}"
            page = client.get("/v1/epochs", order="desc", limit=EPOCHS_COMPARED_MAX)
        except MbiError as error:
            return NodeCheckpoints({}, str(error))
        except KeyError, TypeError:
            return NodeCheckpoints({}, f"the node at {client.url} sent an invalid status")
    if listed := _read_page(page):
        return NodeCheckpoints(listed, problem)
    return NodeCheckpoints({}, f"the node at {client.url} sent an invalid list of epochs")


def _read_page(page: Json) -> Checkpoints:
    """Return the checkpoints in a page of ``/v1/epochs``, or none if the page is invalid."""
    try:
        # `repr` keeps a string from passing for a number.
        texts = tuple(f"{item['epoch']!r}:{item['hash']}" for item in page["items"])
        return parse_checkpoints(texts)
    except KeyError, TypeError, UsageError:
        return {}


def collect_checkpoints(
    session: Session, genesis: Genesis, genesis_id: str, given: Checkpoints, *, is_observer: bool
) -> tuple[Checkpoints, list[str]]:
    """Choose the checkpoints for ``mbi node rejoin``.

    Args:
        session: The command's session, which selects the running node to ask.
        genesis: The genesis of the node's chain.
        genesis_id: Its chain id, in hex.
        given: The values of ``--checkpoint``.
        is_observer: Whether the node is certainly an observer, which may have no checkpoint.

    Returns:
        The given checkpoints with the latest one of the running node, and any warnings.

    Raises:
        CheckpointMismatch: The running node lists another hash for the epoch of a given checkpoint,
            or it is up to date and has not reached that epoch.
        CheckpointRequired: There is no checkpoint, and the node may be a validator.
    """
    reported = ask_for_checkpoints(session, session.settings.node, genesis_id)
    for epoch, given_hash in given.items():
        listed_hash = reported.listed.get(epoch, given_hash)
        if listed_hash != given_hash:
            raise CheckpointMismatch(
                f"the node reports the checkpoint {checkpoint_text(epoch, listed_hash)}, which "
                f"contradicts --checkpoint {checkpoint_text(epoch, given_hash)}; nothing was "
                f"changed. {_MISMATCH_ADVICE}"
            )
    reached_epoch = max(reported.listed, default=0)
    given_epoch = max(given, default=Epoch(0))
    if reported.problem is None:
        if given_epoch > reached_epoch:
            raise CheckpointMismatch(
                f"the node's chain ends in epoch {reached_epoch}, before --checkpoint "
                f"{checkpoint_text(given_epoch, given[given_epoch])}; nothing was changed. "
                f"{_MISMATCH_ADVICE}"
            )
        return given | reported.latest, []
    problem = node_text(reported.problem)
    # Even a stale node can show that the genesis's checkpoint, or a given one, is outdated.
    if reached_epoch > given_epoch:
        problem += f"; it has already reached epoch {reached_epoch}"
    finding = f"cannot learn the latest checkpoint ({problem})"
    if given:
        return given, [f"{finding}, so the database has only what --checkpoint gave"]
    if is_observer:
        warning = (
            f"{finding}, so retired keys could lead this node onto a fork (see "
            "docs/operating/changing-the-network.md#checkpoints-and-retired-keys)"
        )
        return {}, [warning]
    header = genesis_block(genesis)
    first = checkpoint_text(header.epoch, block_hash(chain_id(genesis), header))
    raise CheckpointRequired(
        f"{finding}. Without one, retired keys could make a validator vote twice, so nothing was "
        "changed. Name a running node of an operator whom you trust with --node URL, or give the "
        "last published checkpoint with --checkpoint EPOCH:HASH. Only if no validator and no "
        f"validator's key has ever changed, use that of the genesis: {first}"
    )
