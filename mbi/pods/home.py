"""Assembles a node's home directory from the files that the Helm chart mounts into its pod.

::

    MOUNTS/plan/validator.json, observer.json   the :class:`Plan` of each role
    MOUNTS/network/                             genesis.json and the member files
    MOUNTS/seed/seed                            the secret from which the observers' keys derive
    MOUNTS/keys/INDEX/                          the Secret of each validator

A *release* is one installation of the chart. It runs validators, which vote on blocks, and
observers, which only follow the chain. A *member file* describes one organisation of the network
and lists its validators. A node's *node id* is the public key that authenticates its connections.

A validator's keys are copied from its Secret to ``HOME/keys``, which is a volume in memory. The
running node cannot write there, so it never creates a key that exists only in the pod. Every key
is in the Secret, and survives the loss of the pod.
"""

import json
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from mbi.errors import UsageError
from mbi.localnet.genesis import KeySource
from mbi.pods.founding import Founding
from node.home.config import NodeConfig
from node.home.directory import NODE_KEY, read_node_key
from node.home.files import replace_file
from node.home.keyfiles import encode_key, replace_private_file
from node.home.members import MEMBERS, read_members
from node.home.settings import format_toml, parse_settings
from storage.files import list_directory, path_exists

P2P_PORT: Final = 26100
HTTP_PORT: Final = 26101
PASSPHRASE_FILE: Final = "keys/passphrase"
NAMES_FILE: Final = "names.json"
"""An optional file beside the genesis, with display names by address."""
SEED_CHARACTERS_MIN: Final = 32
"""Minimum length of the seed. Anyone who guesses it can derive an observer's key, and use that key
to connect to the validators."""


class OwnValidator(Struct, frozen=True, forbid_unknown_fields=True):
    """A validator that the same release runs."""

    name: str
    """The validator's name in the member file."""
    host: str
    """The validator's host name within the cluster."""


class Restore(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings for filling an empty volume, with another node's snapshot or checkpoint."""

    own_urls: tuple[str, ...]
    """The URLs of the release's own Services. Their snapshots need no ``checkpoint``."""
    min_height: int
    """The chain height from which a snapshot is used. Below it, the node replays all blocks if they
    are still available, and so gets the complete history."""
    url: str | None = None
    """A node outside the release. It supplies a checkpoint, or a snapshot if no node of the release
    can."""
    checkpoint: str | None = None
    """A trusted block hash, as ``EPOCH:HASH``. If the validator set has changed, a snapshot from
    ``url`` needs it, because former validators could have forged the snapshot. A node that fetches
    the whole chain stores it."""

    @property
    def checkpoints(self) -> tuple[str, ...]:
        """``checkpoint`` in the form of the option ``--checkpoint``."""
        return () if self.checkpoint is None else (self.checkpoint,)


class Plan(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings that the chart passes to all pods of one role."""

    validators: tuple[OwnValidator, ...]
    """The validators, in the order of their pods' indexes."""
    observers_max: int
    """The number of observers whose keys the validators accept."""
    host_names: tuple[str, ...]
    """The names of the Services. They are added to ``http.allowed_hosts``."""
    domain: str
    """The name of the headless Service, which gives each pod the host name ``POD.DOMAIN``."""
    config: dict[str, dict[str, Any]]
    """The sections of ``config.toml``, without the settings that this module adds."""
    restore: Restore
    founding: Founding | None = None
    """The permission to found a network, or None if the validators join an existing one."""


class Pod:
    """One pod of a release, and the files that are mounted into it.

    Args:
        name: The pod's name, ``RELEASE-validator-INDEX`` or ``RELEASE-observer-INDEX``.
        mounts: The directory that the module's docstring describes.

    Raises:
        UsageError: The name, the plan or the seed is invalid.
    """

    def __init__(self, name: str, mounts: Path) -> None:
        self.name = name
        self.network = mounts / "network"
        self._mounts = mounts
        match name.split("-"):
            case [*_, "validator" | "observer" as role, index] if index.isdecimal():
                self.is_validator = role == "validator"
                self._index = int(index)
            case _:
                raise UsageError(f"the pod name {name!r} must end like -validator-0 or -observer-0")
        plan_file = mounts / "plan" / f"{role}.json"
        try:
            self.plan = msgspec.json.decode(plan_file.read_bytes(), type=Plan)
        except msgspec.DecodeError as error:
            raise UsageError(
                f"{plan_file}: {error}; use a chart and an image of the same version"
            ) from error
        self._seed_keys = read_seed(mounts / "seed" / "seed")
        if not self.is_validator and self._index >= self.plan.observers_max:
            raise UsageError(
                f"the validators accept only {self.plan.observers_max} observers; raise the value "
                "maxReplicas with `helm upgrade`"
            )

    def assemble_home(self, home: Path) -> str:
        """Write the keys, the configuration and the link to the member files. Return the node id.

        Raises:
            UsageError: The keys and the member files do not belong together.
            NodeError: A key, a member file or a setting is invalid.
        """
        node_ids = self._validator_node_ids()
        self._write_keys(home)
        node_id = read_node_key(home).node_id.hex()
        if self.is_validator:
            name = self.plan.validators[self._index].name
            if node_id != node_ids[name]:
                raise UsageError(
                    f"the Secret of {name} has the node key {node_id}, but its member file lists "
                    f"{node_ids[name]}; create the Secret from that validator's keys directory"
                )
            # The link lets the running node see changes to the ConfigMap.
            (home / MEMBERS).unlink(missing_ok=True)
            (home / MEMBERS).symlink_to(self.network)
        replace_file(home / "config.toml", self._config_text(home, node_ids).encode())
        return node_id

    def _validator_node_ids(self) -> dict[str, str]:
        """Return the node ids of the validators in the member files, by name."""
        members = read_members(list_directory(self.network, "*.toml"))
        node_ids = {node.name: node.node_key for member in members for node in member.validators}
        for validator in self.plan.validators:
            if validator.name not in node_ids:
                raise UsageError(
                    f"no member file in the ConfigMap has a validator named {validator.name}; the "
                    f"validators in it are: {', '.join(node_ids) or 'none'}"
                )
        return node_ids

    def _write_keys(self, home: Path) -> None:
        (home / "keys").mkdir(exist_ok=True)
        if not self.is_validator:
            seed = self._seed_keys.seed(_observer_label(self._index))
            replace_private_file(home / NODE_KEY, encode_key(seed, passphrase=None))
            return
        for file in (self._mounts / "keys" / str(self._index)).iterdir():
            replace_private_file(home / "keys" / file.name, file.read_bytes())

    def _peers(self, node_ids: dict[str, str]) -> list[dict[str, str]]:
        """Return the release's other validators. For a validator, add the release's observers."""
        peers = [
            {
                "name": item.name,
                "node_id": node_ids[item.name],
                "address": f"{item.host}:{P2P_PORT}",
            }
            for item in self.plan.validators
        ]
        if not self.is_validator:
            return peers
        del peers[self._index]  # A validator is not its own peer.
        # All possible observers are listed in advance, so that adding one changes no validator's
        # configuration. They have no address here, because they connect to the validators.
        for index in range(self.plan.observers_max):
            key = self._seed_keys.key(_observer_label(index))
            peers.append({"name": f"observer-{index}", "node_id": key.public_key.hex()})
        return peers

    def _config_text(self, home: Path, node_ids: dict[str, str]) -> str:
        """Return ``config.toml``: the plan's settings, completed for this pod and validated."""
        sections = {name: dict(table) for name, table in self.plan.config.items()}
        name = self.plan.validators[self._index].name if self.is_validator else self.name
        sections["node"] = {"name": name}

        p2p = sections.setdefault("p2p", {})
        p2p["host"] = p2p.get("host", "0.0.0.0")
        p2p["port"] = P2P_PORT
        p2p["peers"] = [*p2p.get("peers", ()), *self._peers(node_ids)]

        http = sections.setdefault("http", {})
        http["host"] = http.get("host", "0.0.0.0")
        http["port"] = HTTP_PORT
        own_names = [*self.plan.host_names, f"{self.name}.{self.plan.domain}"]
        http["allowed_hosts"] = [*http.get("allowed_hosts", ()), *own_names]
        if path_exists(self.network / NAMES_FILE):
            http.setdefault("names", json.loads((self.network / NAMES_FILE).read_bytes()))

        if path_exists(home / PASSPHRASE_FILE):
            sections.setdefault("keys", {})["passphrase_file"] = PASSPHRASE_FILE

        parse_settings(sections, NodeConfig, "the chart's value `config`")
        return "# This file is written again whenever the pod is created.\n\n" + format_toml(
            sections
        )


def read_seed(path: Path) -> KeySource:
    """Read the seed of a release, or raise ``UsageError`` if it is short enough to be guessed."""
    seed = path.read_text().strip()
    if len(seed) < SEED_CHARACTERS_MIN:
        raise UsageError(
            f"the seed must have at least {SEED_CHARACTERS_MIN} characters; create one with "
            "`openssl rand -hex 32`"
        )
    return KeySource(seed)


def _observer_label(index: int) -> str:
    return f"node/observer-{index}"
