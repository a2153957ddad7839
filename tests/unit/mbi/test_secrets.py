"""No error shows a secret that was given in the wrong place."""

import shlex
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import mbi
from mbi import ops
from mbi.localnet.builder import build_network
from mbi.localnet.network import plan_nodes
from node.errors import ConfigError, HomeError, KeyFileError
from node.home.config import load_config
from node.home.directory import OpenHome
from node.home.keyfiles import encode_key, read_passphrase_file
from tests.unit.mbi.commands import mbi_error
from tests.unit.mbi.test_sdk_requests import KEY, build

SEED = bytes(range(100, 132))
PEM = encode_key(SEED, None).decode()
BODY = PEM.splitlines()[1]
PASSPHRASE = "correct horse battery"
SECRETS: list[Any] = [
    PEM,
    BODY,
    b64encode(PEM.encode()).decode(),
    SEED.hex(),
    SEED.hex().upper(),
    b64encode(SEED).decode(),
    urlsafe_b64encode(SEED).decode().rstrip("="),
    f"pkcs11:token=a;object=b?pin-value={PASSPHRASE}",
]
CLIENT = mbi.Client("http://127.0.0.1:1", retry=False)
ONE = mbi.MinorUnits(1)


def assert_hidden(secret: str | bytes, shown: str) -> None:
    text = str(secret).replace(PEM, BODY).rpartition("pin-value=")[2]
    pieces = [text[start : start + 12] for start in range(len(text) - 11)]
    assert not [piece for piece in pieces if piece in shown], shown


def chain_of(error: BaseException | None) -> str:
    """Return the text of an exception and of its causes, including suppressed ones."""
    return "" if error is None else f"{error} {error!r} {chain_of(error.__context__)}"


@pytest.mark.parametrize(
    "call",
    [
        mbi.Key.load,
        lambda text: mbi.Client(f"{text} "),
        CLIENT.get,
        lambda text: CLIENT.account(KEY, address=text),
        lambda text: CLIENT.balance(KEY.address, text),
        lambda text: CLIENT.receipt(f"{text} "),
        lambda text: CLIENT.settlement(f"{text} "),
        lambda text: build(ops.Transfer(to=text, asset="issuer/MYR", amount=ONE)),
        lambda text: build(ops.Burn(asset=text, amount=ONE)),
        lambda text: build(ops.Burn(asset=text, amount="1")),
    ],
)
def test_sdk_hides_a_secret(call: Callable[[Any], object]) -> None:
    for secret in SECRETS:
        with pytest.raises(mbi.UsageError) as raised:
            call(secret)
        assert_hidden(secret, chain_of(raised.value))


def test_passphrase_or_bytes_in_place_of_a_path_are_hidden() -> None:
    secrets: list[Any] = [PASSPHRASE, SEED, PEM.encode()]
    for secret in secrets:
        with pytest.raises(mbi.UsageError, match="expected the path") as raised:
            mbi.Key.load(secret)
        assert_hidden(secret, chain_of(raised.value))
    with pytest.raises(KeyFileError, match="contains the passphrase") as missing:
        read_passphrase_file(Path(PASSPHRASE))
    assert_hidden(PASSPHRASE, chain_of(missing.value))


def test_secret_of_a_hash_lock_is_hidden() -> None:
    claim = ops.AffirmSettlement(settlement=bytes(32), secret=PASSPHRASE)
    with pytest.raises(mbi.UsageError, match="secret: expected 64") as raised:
        build(claim)
    assert_hidden(PASSPHRASE, chain_of(raised.value) + repr(mbi.Request(claim)))


@pytest.mark.usefixtures("user")
@pytest.mark.parametrize(
    "command",
    ["keys show {}", "keys show -- {}", "keys list {}", "keys import new --file {}", "{}"],
)
def test_command_hides_a_secret(command: str) -> None:
    for secret in SECRETS:
        assert_hidden(secret, mbi_error(command.format(shlex.quote(secret))))


@pytest.mark.usefixtures("user", "cheap_encryption")
def test_command_hides_a_passphrase_in_place_of_its_file() -> None:
    assert_hidden(PASSPHRASE, mbi_error(f"keys new new --passphrase-file '{PASSPHRASE}'"))


def test_configuration_hides_a_secret(tmp_path: Path) -> None:
    (tmp_path / "config.toml").touch()
    with pytest.raises(ConfigError) as raised:
        load_config(tmp_path, {"MBI_LOG__LEVEL": SEED.hex()})
    assert_hidden(SEED.hex(), str(raised.value))


def test_faucet_seed_in_place_of_its_file_is_hidden(tmp_path: Path) -> None:
    nodes = plan_nodes(1, observers=0, port=26100)
    path = build_network(tmp_path, nodes, seed=None).nodes[0].home_path
    home = OpenHome(path, load_config(path, {"MBI_KEYS__FAUCET_SEED_FILE": SEED.hex()}))
    with closing(home.store), pytest.raises(HomeError, match="faucet_seed_file") as raised:
        home.faucet_key()
    assert_hidden(SEED.hex(), str(raised.value))
