"""A home directory must have matching keys, and its database restores the used ids."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus.ports import Persist
from ledger.block_rules import EXPIRY_PERIOD_MS
from ledger.crypto import SigningKey, sha256, verify
from ledger.genesis import genesis_json
from ledger.instruments.anchors import AnchorRecord
from ledger.records import VALIDITY_WINDOW_MS_MAX
from ledger.validators import Validator, ValidatorSet
from ledger.values import PublicKey
from mbi.localnet.builder import build_network
from mbi.localnet.network import plan_nodes
from node.errors import HaltedError, HomeError
from node.home.config import load_config
from node.home.directory import (
    DATA,
    MARKER,
    NEXT_VALIDATOR_KEY,
    NODE_KEY,
    VALIDATOR_KEY,
    Database,
    OpenHome,
    init_home,
    read_genesis,
    read_node_key,
    require_not_halted,
)
from node.home.keyfiles import write_key
from storage.errors import OpenError
from tests.support.chain import Chain, write_batch
from tests.support.node import make_homes
from tests.unit.storage.builders import make_round, no_block

NEW = SigningKey(sha256(b"new"))


def open_home(path: Path) -> OpenHome:
    return OpenHome(path, load_config(path, {}))


@pytest.fixture
def home(tmp_path: Path) -> Iterator[OpenHome]:
    """Return the home of one of two validators."""
    found = open_home(make_homes(tmp_path, 2)[0])
    yield found
    found.store.close()


def own_and_other_validator(home: OpenHome) -> list[Validator]:
    """Return the validator of this home, then the other one."""
    return sorted(home.state.validators.members, key=lambda v: bytes(v.node_key) != home.node_id)


def test_a_node_is_an_observer_unless_the_set_lists_both_of_its_keys(home: OpenHome) -> None:
    me, other = own_and_other_validator(home)
    assert home.identity_in(ValidatorSet([other])) is None
    assert home.identity_in(ValidatorSet([replace(me, node_key=other.node_key)])) is None
    assert home.identity_in(ValidatorSet([replace(me, consensus_key=NEW.public_key)])) is None


def test_the_refusal_after_a_halt_says_when_the_file_must_stay(home: OpenHome) -> None:
    home.record_halt("a vote was signed with this node's key", Path("halt.json"))
    with pytest.raises(HaltedError, match="Never delete it if a second process has used the key"):
        require_not_halted(home.path)


def test_a_consensus_key_added_after_start_up_is_found(home: OpenHome) -> None:
    """A key rotation needs no restart."""
    me, other = own_and_other_validator(home)
    write_key(home.path / NEXT_VALIDATOR_KEY, sha256(b"new"), None)
    for key in (NEW.public_key, me.consensus_key):
        members = ValidatorSet([replace(me, consensus_key=key), other])
        identity = home.identity_in(members)
        assert identity is not None
        assert members[identity.member_index].consensus_key == key
        assert verify(key, b"vote", identity.sign(b"vote"))


def test_a_home_with_only_one_of_a_validators_two_keys_is_rejected(tmp_path: Path) -> None:
    one, other = make_homes(tmp_path, 2)
    shutil.copy(other / VALIDATOR_KEY, one / VALIDATOR_KEY)
    with pytest.raises(HomeError, match="do not belong to one validator"):
        open_home(one)
    (other / VALIDATOR_KEY).unlink()
    with pytest.raises(HomeError, match="do not belong to one validator"):
        open_home(other)


def test_a_rejoining_node_does_not_need_the_consensus_keys_of_old_epochs(tmp_path: Path) -> None:
    one, other = make_homes(tmp_path, 2)
    for path in (one, other):
        shutil.rmtree(path / DATA)
        init_home(path, rejoin=True)
    (one / VALIDATOR_KEY).rename(other / NEXT_VALIDATOR_KEY)
    open_home(one).store.close()
    with pytest.raises(HomeError):
        open_home(other)


@pytest.mark.parametrize("has_lost_database", [True, False], ids=["database", "marker"])
def test_a_recovering_node_starts_without_its_consensus_key_until_it_has_voted(
    tmp_path: Path, has_lost_database: bool
) -> None:
    """Such a node learns its sign floor, which ends the quarantine in its database."""
    path, _ = make_homes(tmp_path, 2)
    open_home(path).store.close()
    if has_lost_database:
        shutil.rmtree(path / DATA)
        init_home(path, rejoin=True)
    else:
        (path / MARKER).unlink()
    (path / VALIDATOR_KEY).unlink()
    home = open_home(path)
    with closing(home.store), write_batch(home.store) as batch:
        home.votes.persist(batch, Persist(sign_floor=make_round(5)), no_block)

    home = open_home(path)
    assert home.session.quarantine_reason is None
    with closing(home.store), write_batch(home.store) as batch:
        home.count_signing_write(batch)
    with pytest.raises(HomeError, match="do not belong to one validator"):
        open_home(path)


@pytest.fixture
def homes(tmp_path: Path) -> list[Path]:
    """Return the homes of two validators and an observer."""
    network = build_network(tmp_path / "n", plan_nodes(2, 1, 26100), seed="a node")
    return [node.home_path for node in network.nodes]


def swap_keys(one: Path, other: Path) -> None:
    for name in ("keys", "config.toml"):
        (one / name).rename(one / "swapping")
        (other / name).rename(one / name)
        (one / "swapping").rename(other / name)


def can_vote_at_once(path: Path) -> bool:
    home = open_home(path)
    home.store.close()
    identity = home.identity_in(ValidatorSet(home.state.validators.members))
    return identity is not None and home.session.quarantine_reason is None


def test_validators_with_swapped_keys_start_only_once_the_keys_are_back(homes: list[Path]) -> None:
    one, other, _ = homes
    owner, voter = (read_node_key(path).node_id.hex() for path in (one, other))
    assert can_vote_at_once(one)
    swap_keys(one, other)
    with pytest.raises(OpenError, match=f"{owner}.*{voter}.*vote twice.*lost-data"):
        open_home(one)
    swap_keys(one, other)
    assert can_vote_at_once(one)


def test_a_validators_keys_do_not_start_in_a_spare_home(homes: list[Path]) -> None:
    """A start of its own database with the spare's keys does not lock the validator out."""
    validator, _, spare = homes
    swap_keys(validator, spare)
    with pytest.raises(OpenError, match="belongs to the node"):
        open_home(spare)
    assert not can_vote_at_once(validator)
    swap_keys(validator, spare)
    assert can_vote_at_once(validator)


@pytest.mark.parametrize("is_owner", [True, False])
def test_a_running_observer_loads_a_consensus_key_only_for_its_own_database(
    homes: list[Path], is_owner: bool
) -> None:
    *_, path = homes
    if not is_owner:
        (path / NODE_KEY).unlink()
        write_key(path / NODE_KEY, sha256(b"another node"), None)
    home = open_home(path)
    home.store.close()
    write_key(path / VALIDATOR_KEY, sha256(b"new"), None)
    member = home.state.validators.members[0]
    joiner = replace(member, node_key=PublicKey(home.node_id), consensus_key=NEW.public_key)
    assert (home.identity_in(ValidatorSet([joiner])) is not None) == is_owner


def test_a_database_without_an_owner_takes_the_first_start_that_passes(homes: list[Path]) -> None:
    one, other, _ = homes
    shutil.rmtree(one / DATA)
    (one / MARKER).unlink()
    hidden_keys = (one / "keys").rename(one / "hidden")
    init_home(one, rejoin=False)
    hidden_keys.rename(one / "keys")

    swap_keys(one, other)
    hidden_key = (one / VALIDATOR_KEY).rename(one / "hidden")
    with pytest.raises(HomeError, match="do not belong to one validator"):
        open_home(one)
    hidden_key.rename(one / VALIDATOR_KEY)
    swap_keys(one, other)
    assert can_vote_at_once(one)

    swap_keys(one, other)
    with pytest.raises(OpenError, match="belongs to the node"):
        open_home(one)


@pytest.mark.parametrize("later_ms", [0, 1, EXPIRY_PERIOD_MS - 1, EXPIRY_PERIOD_MS])
def test_a_restart_restores_an_id_for_exactly_as_long_as_a_running_node_keeps_it(
    later_ms: int,
) -> None:
    """Otherwise this node would disagree with the others about the validity of a block."""
    chain = Chain()
    time_ms = (chain.next_time_ms // EXPIRY_PERIOD_MS + 1) * EXPIRY_PERIOD_MS
    until_ms = time_ms + VALIDITY_WINDOW_MS_MAX
    sent = chain.transaction("alice", AnchorRecord(None, "A", chain.chain_id), until_ms=until_ms)
    chain.execute(sent, time_ms=time_ms)
    chain.execute(time_ms=until_ms + later_ms)
    assert (sent.id in Database(chain.store, chain.chain_id).used_ids) == (
        later_ms < EXPIRY_PERIOD_MS
    )


def test_a_production_genesis_does_not_allow_a_movable_clock(tmp_path: Path) -> None:
    (path,) = make_homes(tmp_path, 1)
    genesis = replace(read_genesis(path), dev=False, faucet=None)
    (path / "genesis.json").write_bytes(genesis_json(genesis))
    with pytest.raises(HomeError, match="only a development network can move its clock"):
        OpenHome(path, load_config(path, {"MBI_DEV__CLOCK_FILE": "clock"}))
