"""The checks of ``mbi doctor --home``, for a node that is stopped or running.

A node's *home* is the directory with its configuration, genesis, keys and database. It also has a
*member file* for each organisation, with the addresses and public keys of the organisation's nodes.

Every node has a *node key* for connections. The public half of this key is the node id. A validator
also has a *consensus key*, or validator key, which signs its votes.

The checks change nothing and never open the database. If a file is unusable, that is reported once,
and the checks that depend on the file are skipped.
"""

from __future__ import annotations

import errno
import os
import shlex
import shutil
import socket
import ssl
import stat
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from consensus.ports import PeerId
from ledger.crypto import SigningKey
from ledger.genesis import Genesis, chain_id
from ledger.values import time_text
from mbi.cli.common.base import Session
from mbi.cli.operator.checks import CheckResult
from mbi.cli.operator.homes import use_own_node
from mbi.errors import MbiError, command_line
from mbi.results import Json
from node.errors import NodeError
from node.health.clock_offsets import OFFSET_MS_MAX
from node.home.config import NodeConfig, PeerEntry, load_config
from node.home.directory import (
    DATA,
    MARKER,
    read_genesis,
    read_node_key,
    read_validator_keys,
    require_not_halted,
    validate_config_for_network,
)
from node.home.members import MEMBERS, load_peers, member_paths, read_members
from p2p.addresses import join_host_port, split_host_port
from p2p.errors import ChannelError
from p2p.identity import Identity, node_id_of
from p2p.messages import Goodbye, Hello, Message, decode_message
from p2p.protocol import FRAME_BYTES_MAX, FrameParser
from p2p.transport import describe_dial_error
from storage.errors import StorageError
from storage.signer import read_marker
from storage.staging import staging_path

DISK_FREE_BYTES_MIN: Final = 5 * 10**9
"""The free space below which the Prometheus alert MbiDiskLow fires."""
PROBE_TIMEOUT_S: Final = 3.0
"""Longest wait for each step of a connection to a peer."""
PROBE_THREADS: Final = 16
PROBE_READ_BYTES: Final = 4096
"""The most that is read from a peer, which is enough for the peer's first message. That message is
a Hello if the peer accepts the connection, and otherwise a Goodbye with the reason."""

T = TypeVar("T")


def check_home(session: Session, home: Path) -> list[CheckResult]:
    """Check a node's files, its machine, and the connections to its peers."""
    results: list[CheckResult] = []

    def attempt(name: str, read: Callable[[], T], describe: Callable[[T], str]) -> T | None:
        """Call ``read`` and add the outcome to ``results``. Return its value, or None on error."""
        try:
            value = read()
        except (NodeError, OSError) as error:
            results.append(CheckResult(name, str(error), ok=False))
            return None
        results.append(CheckResult(name, describe(value)))
        return value

    config = attempt("configuration", partial(load_config, home, os.environ), lambda _: "valid")
    genesis = attempt("genesis", partial(read_genesis, home), _describe_genesis)
    identity = attempt("node key", partial(read_node_key, home), lambda key: key.node_id.hex())
    results += [_check_permissions(home), _check_database(home), _check_disk(home)]
    results += _check_unfinished_restore(home)
    if config is None:
        return results
    peers = attempt("peer list", partial(load_peers, home, config), lambda _: "valid")
    if genesis is None or identity is None:
        return results
    attempt(
        "settings",
        partial(validate_config_for_network, home, config, genesis),
        lambda _: "allowed on this network",
    )
    keys = attempt(
        "validator key", partial(read_validator_keys, home, config, genesis), _describe_keys
    )
    are_member_files_valid = peers is not None
    if keys is not None and are_member_files_valid:
        results += _check_published_keys(home, identity, keys)

    status, peer_statuses = _ask_running_node(session, config, identity)
    if status is None:
        results.append(_check_port("p2p", config.p2p.host, config.p2p.port))
        results.append(_check_port("http", config.http.host, config.http.port))
    else:
        results.append(CheckResult("ports", "in use by this node, which is running"))
        results.append(_check_readiness(status))
    results.append(_check_clock(genesis, peer_statuses))
    if peers is not None:
        results += _check_peers(identity, genesis, peers, peer_statuses)
    return results


# --- Files ----------------------------------------------------------------------------------------


def _describe_genesis(genesis: Genesis) -> str:
    return f"{genesis.network}, chain id {chain_id(genesis).hex()}"


def _describe_keys(keys: Sequence[SigningKey]) -> str:
    """List the current consensus key and, during a key rotation, the next one."""
    return ", then ".join(key.public_key.hex() for key in keys) or "none; this node is an observer"


def _check_permissions(home: Path) -> CheckResult:
    """Check that the node can write its data, and that other users cannot change its settings."""
    for path in (home, home / DATA, home / MARKER):
        if path.exists() and not os.access(path, os.W_OK):
            advice = f"this user cannot write to {path}; run the command as the node's user"
            return CheckResult("permissions", advice, ok=False)
    settings = [home / name for name in ("config.toml", "genesis.json", "keys", MEMBERS)]
    for path in (home, *settings, *member_paths(home)):
        if _is_world_writable(path):
            remedy = shlex.join(["chmod", "o-w", str(path)])
            return CheckResult(
                "permissions", f"any user can change {path}; run: {remedy}", ok=False
            )
    return CheckResult("permissions", "other users cannot change the node's files")


def _is_world_writable(path: Path) -> bool:
    # The mode bits alone are not enough, because they have no effect on a read-only volume, such as
    # a mounted secret. `os.access` returns False on such a volume, and for a missing path.
    return os.access(path, os.W_OK) and bool(path.stat().st_mode & stat.S_IWOTH)


def _check_database(home: Path) -> CheckResult:
    """Check that the database exists, and that the node has not halted on a safety violation."""
    try:
        require_not_halted(home)
        # The marker file is kept outside the database, so it survives the loss of the database.
        marker = read_marker(home / MARKER)
    except (NodeError, StorageError) as error:
        return CheckResult("database", str(error), ok=False)
    if os.access(home / DATA / "CURRENT", os.R_OK):  # Every LevelDB database has this file.
        return CheckResult("database", "present; `mbi audit verify` checks its content")
    rejoin = command_line("node", "rejoin", "--home", home)
    restore = command_line("node", "restore", "--home", home, "URL")
    recovery = f"run `{rejoin}`, or `{restore}` to start from a snapshot"
    if marker is None:
        # With neither a database nor a marker, the node either is new, or has lost its whole disk
        # and got its keys back from a backup. Only the operator knows which, so the advice covers
        # both cases. After a lost disk, `init` would let a validator contradict its earlier votes.
        init = command_line("node", "init", "--home", home)
        advice = f"if this node has never run, run `{init}`; if it has lost its disk, {recovery}"
    else:
        advice = f"the node has lost it; {recovery}"
    return CheckResult("database", f"{home / DATA} has no database; {advice}", ok=False)


def _check_unfinished_restore(home: Path) -> list[CheckResult]:
    staging = staging_path(home / DATA)
    if not os.access(staging, os.F_OK):
        return []
    problem = (
        f"{staging} is an unfinished database; unless its restore is still running, the next "
        "`mbi node restore`, `rejoin` or `start` deletes it"
    )
    return [CheckResult("restore", problem, ok=False)]


def _check_disk(home: Path) -> CheckResult:
    path = home / DATA if os.access(home / DATA, os.F_OK) else home
    free_bytes = shutil.disk_usage(path).free
    summary = f"{free_bytes / 10**9:.1f} GB free in {path}"
    if free_bytes < DISK_FREE_BYTES_MIN:
        advice = f"enlarge the disk to at least {DISK_FREE_BYTES_MIN // 10**9} GB of free space"
        return CheckResult("disk", f"{summary}; {advice}", ok=False)
    return CheckResult("disk", summary)


def _check_published_keys(
    home: Path, identity: Identity, keys: Sequence[SigningKey]
) -> list[CheckResult]:
    """Check that the home's node key and consensus key belong to the same validator.

    The member files list both keys of each validator. A home that has only one of a validator's two
    keys fails the check. ``keys`` are the home's consensus keys.
    """
    own_keys = {key.public_key.hex() for key in keys}
    for member in read_members(member_paths(home)):
        for validator in member.validators:
            has_node_key = validator.node_key == identity.node_id.hex()
            has_consensus_key = validator.consensus_key in own_keys
            if has_node_key != has_consensus_key:
                problem = (
                    f"keys/ has only one of the two keys of {validator.name}; restore it from its "
                    "backup, or add the current member file with `mbi node peers`"
                )
                return [CheckResult("key pair", problem, ok=False)]
    return []


# --- The node and its machine ---------------------------------------------------------------------


def _ask_running_node(
    session: Session, config: NodeConfig, identity: Identity
) -> tuple[Json | None, list[Json]]:
    """Ask this home's node for its status and peers. Return ``(None, [])`` if it is stopped."""
    use_own_node(session, config)  # Points the session's client at the configured HTTP port.
    try:
        client = session.client()
        status = client.get("/v1/status")
        if status.get("node_id") != identity.node_id.hex():  # Another node uses this port.
            return None, []
        return status, client.get("/v1/peers")["items"]
    except MbiError:
        return None, []


def _check_readiness(status: Json) -> CheckResult:
    summary = f"{status['role']} at height {status['height']}"
    if status["reason"]:  # The reason why the node is not ready.
        advice = "see section 4 of the operating guide"
        return CheckResult("node", f"{summary}, not ready: {status['reason']}; {advice}", ok=False)
    return CheckResult("node", f"{summary}, ready")


def _check_port(section: str, host: str, port: int) -> CheckResult:
    """Check that the node could listen on the port from this section of ``config.toml``."""
    name = f"{section} port"
    address = join_host_port(host, port)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.create_server((host, port), family=family).close()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            advice = f"is used by another process; stop it, or change {section}.port"
        else:
            advice = f"cannot be used ({error.strerror}); check {section}.host and {section}.port"
        return CheckResult(name, f"{address} {advice}", ok=False)
    return CheckResult(name, f"{address} is free")


def _check_clock(genesis: Genesis, peer_statuses: Sequence[Json]) -> CheckResult:
    """Compare the clock with the peers' clocks. If no offset has been measured, ask systemd."""
    if genesis.time_ms > time.time_ns() // 1_000_000:
        problem = f"the network starts at {time_text(genesis.time_ms)}, which is in the future"
        return CheckResult("clock", f"{problem}; wait, or correct this machine's clock", ok=False)
    measured = [peer["clock_offset_ms"] for peer in peer_statuses]
    offsets_ms = sorted(offset for offset in measured if offset is not None)
    if offsets_ms:
        offset_ms = abs(offsets_ms[len(offsets_ms) // 2])
        summary = f"{offset_ms} ms from the median of the peers' clocks"
        if offset_ms > OFFSET_MS_MAX:
            return CheckResult("clock", f"{summary}; repair the time synchronization", ok=False)
        return CheckResult("clock", summary)
    match _ask_time_service():
        case "yes":
            return CheckResult("clock", "synchronized with NTP")
        case "no":
            return CheckResult("clock", "not synchronized; run: timedatectl set-ntp true", ok=False)
    return CheckResult("clock", "not checked; repeat this once the node has had a peer for 5 s")


def _ask_time_service() -> str:
    """Return whether systemd considers the clock synchronized: "yes", "no", or "" if unknown."""
    command = ["timedatectl", "show", "--property=NTPSynchronized", "--value"]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=PROBE_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.strip()


# --- Peers ----------------------------------------------------------------------------------------


def _check_peers(
    identity: Identity, genesis: Genesis, peers: Sequence[PeerEntry], peer_statuses: Sequence[Json]
) -> list[CheckResult]:
    others = [peer for peer in peers if peer.node_id != identity.node_id.hex()]
    validator_ids = {validator.node_key.hex() for validator in genesis.validators}
    is_only_validator = validator_ids == {identity.node_id.hex()}
    if not others and not is_only_validator:
        advice = "none are listed; add the members' files with `mbi node peers`"
        return [CheckResult("peers", advice, ok=False)]
    connected = {peer["node_id"] for peer in peer_statuses if peer["connected"]}
    # `allow` must come first, because a TLS context's trusted node keys are fixed when it is built.
    identity.allow(PeerId(bytes.fromhex(peer.node_id)) for peer in others)
    context = identity.client_context()
    expected_chain = chain_id(genesis)

    def check(peer: PeerEntry) -> CheckResult:
        name = f"peer {peer.name}"
        if peer.address is None:
            state = "connected" if peer.node_id in connected else "not connected"
            return CheckResult(name, f"{state}; it has no address, so it must dial this node")
        problem = _probe(context, peer.address, peer.node_id, expected_chain)
        if problem is not None:
            return CheckResult(name, problem, ok=False)
        return CheckResult(name, f"{peer.address} has the expected key and accepts this node")

    with ThreadPoolExecutor(PROBE_THREADS) as threads:
        return list(threads.map(check, others))


def _probe(context: ssl.SSLContext, address: str, node_id: str, chain: bytes) -> str | None:
    """Connect to a peer and read its Hello. Return the problem, or None if there is none.

    The probe sends no Hello of its own. It uses this home's node key, so the peer could otherwise
    mistake the probe for the node itself, and close its existing connection to the node.
    """
    host, port = split_host_port(address)
    wrong_key = (
        f"the node at {address} does not have the key {node_id}; ask its operator for the current "
        "member file"
    )
    try:
        with (
            socket.create_connection((host, port), PROBE_TIMEOUT_S) as connection,
            context.wrap_socket(connection) as channel,
        ):
            if node_id_of(channel.getpeercert(binary_form=True) or b"").hex() != node_id:
                return wrong_key
            message = _receive_first_message(channel)
    except ssl.SSLCertVerificationError:
        return wrong_key
    except OSError as error:
        return describe_dial_error(error, host, address)
    except ChannelError as error:
        return f"{address} does not follow the protocol ({error}); tell its operator"
    match message:
        case Hello() if message.chain_id == chain:
            return None
        case Hello():
            return f"{address} is on the chain {message.chain_id.hex()}; compare the genesis files"
        case Goodbye():
            return f"{address} rejects this node ({message.reason}); ask its operator for the cause"
    return (
        f"{address} does not accept this node; send its operator your member file, to add with "
        "`mbi node peers`"
    )


def _receive_first_message(channel: ssl.SSLSocket) -> Message | None:
    """Return the peer's first message, or None if it closes the connection instead."""
    try:
        data = channel.recv(PROBE_READ_BYTES)  # A node sends this message in one TLS record.
    except (ConnectionError, ssl.SSLError):
        return None
    parser = FrameParser(FRAME_BYTES_MAX)
    parser.feed(data)
    payload = parser.next_payload()
    return None if payload is None else decode_message(payload)
