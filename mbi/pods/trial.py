"""Creates the genesis, member files and keys of a trial network as Kubernetes objects.

A *trial network* is a development network that runs entirely in one release (installation) of the
Helm chart. The *genesis* is its initial state, and a *member file* describes one organisation and
its validators.

The objects have the same form as those that an operator creates for a real network, so the nodes
and all procedures are the same for a trial and for a real network.
"""

import json
from contextlib import suppress
from typing import NamedTuple

from ledger.genesis import Genesis, genesis_json
from ledger.records import Organisation
from ledger.validators import Validator
from ledger.values import format_address
from mbi.localnet.genesis import DEV_ACCOUNTS, FAUCET, KeySource, admin_label, dev_genesis
from mbi.localnet.network import plan_nodes
from mbi.pods import api
from mbi.pods.home import NAMES_FILE
from node.home.keyfiles import encode_key
from node.home.members import Member, MemberOrganisation, MemberValidator


class TrialFiles(NamedTuple):
    """The files of a trial network. Each dictionary of files maps names to content."""

    network: dict[str, str]
    """The genesis and the member files."""
    accounts: dict[str, str]
    """The keys of the funded accounts and of the organisations' admins."""
    validators: dict[str, dict[str, str]]
    """The key files of each validator, by the validator's name."""


def trial_files(validator_count: int, keys: KeySource) -> TrialFiles:
    """Derive the files of a development network. The same arguments give the same files."""
    genesis = dev_genesis(plan_nodes(validator_count, observers=0, in_containers=True), keys)
    # `keys` derives each key from a label, such as "account/alice".
    display_names = {format_address(keys.address(item.label)): item.name for item in DEV_ACCOUNTS}
    network = {
        "genesis.json": genesis_json(genesis).decode(),
        NAMES_FILE: json.dumps(display_names),
    }
    accounts = {f"{item.name}.pem": _key_file(keys, item.label) for item in DEV_ACCOUNTS}
    accounts["faucet.seed"] = keys.seed(f"account/{FAUCET}").hex()
    validators = {}
    for validator in genesis.validators:
        organisation = validator.organisation
        # In a development network, each organisation runs exactly one validator.
        member_file = _member(genesis, validator, keys).encode()
        network[f"{organisation}.toml"] = member_file.decode()
        accounts[f"{organisation}-admin.pem"] = _key_file(keys, admin_label(organisation))
        validators[validator.name] = {
            "node.pem": _key_file(keys, f"node/{validator.name}"),
            "validator.pem": _key_file(keys, f"validator/{validator.name}"),
        }
    return TrialFiles(network=network, accounts=accounts, validators=validators)


def store_trial_files(release: str, files: TrialFiles) -> None:
    """Create the missing Secrets and ConfigMap of a release.

    Existing objects are kept, because an operator may have replaced the keys in them.

    Raises:
        MbiError: The Kubernetes API failed. The call can be repeated.
    """
    # Helm does not know the new objects, so `helm uninstall` would leave them behind. Kubernetes
    # deletes an object when its owner is deleted. The new objects therefore get an owner that Helm
    # does delete: the chart's ConfigMap RELEASE-founding.
    parent = api.request("GET", f"configmaps/{release}-founding")["metadata"]
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": parent["name"], "uid": parent["uid"]}
    objects = [("configmaps", "network", {"data": files.network})]
    for name, content in {"accounts": files.accounts, **files.validators}.items():
        objects.append(("secrets", name, {"stringData": content}))
    for collection, name, fields in objects:
        metadata = {"name": f"{release}-{name}", "ownerReferences": [owner]}
        with suppress(api.Conflict):  # The object exists already.
            api.request("POST", collection, {"metadata": metadata, **fields})


def _key_file(keys: KeySource, label: str) -> str:
    return encode_key(keys.seed(label), passphrase=None).decode()


def _member(genesis: Genesis, validator: Validator, keys: KeySource) -> Member:
    """Return the member file of a validator's organisation.

    The file omits the validator's host name, because the chart sets it.
    """
    (record,) = (
        record
        for record in genesis.records.values()
        if isinstance(record, Organisation) and record.id == validator.organisation
    )
    organisation = MemberOrganisation(
        id=record.id,
        name=record.name,
        kind=record.kind.name.lower(),
        admin_key=keys.key(admin_label(record.id)).public_key.hex(),
        powers=tuple(power.name.lower() for power in record.powers),
    )
    node = MemberValidator(
        name=validator.name,
        node_key=validator.node_key.hex(),
        consensus_key=validator.consensus_key.hex(),
    )
    return Member(organisation, validators=(node,))
