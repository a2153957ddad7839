"""Account keys and validator keys work in a real PKCS#11 token, and every failure is explained."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pkcs11
import pytest

from mbi import Client, Key, ops
from mbi.cli.operator.homes import own_node_url
from mbi.errors import MbiError, UsageError
from node.home import hardware_keys
from node.home.config import load_config
from node.home.keyfiles import read_passphrase_file, replace_private_file, write_key
from tests.cluster.consortium import Consortium
from tests.cluster.programs import NODE, run
from tests.cluster.test_operating_guide import FOUNDERS, approve_and_wait
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = [pytest.mark.hsm, pytest.mark.usefixtures("user", "cheap_encryption", "tokens")]

MODULE: Final = "/usr/lib/softhsm/libsofthsm2.so"
PIN: Final = "the passphrase of bank-one"  # This is what `Consortium` passes to the commands.
URI: Final = f"pkcs11:token=mint;object=the%20issuer?module-path={MODULE}"


@pytest.fixture
def tokens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The folder in which SoftHSM2 keeps its tokens. The module reads it when it is loaded."""
    folder = tmp_path / "tokens"
    folder.mkdir()
    (tmp_path / "softhsm2.conf").write_text(f"directories.tokendir = {folder}\n")
    monkeypatch.setenv("SOFTHSM2_CONF", str(tmp_path / "softhsm2.conf"))
    yield folder
    hardware_keys._log_in.cache_clear()  # noqa: SLF001
    pkcs11.unload(MODULE)


def create_key(label: str, curve: str) -> None:
    login = ["pkcs11-tool", "--module", MODULE, "--token-label", "mint", "--pin", PIN]
    subprocess.run([*login, "--keypairgen", "--key-type", curve, "--label", label], check=True)


@pytest.fixture
def key_file(tokens: Path, tmp_path: Path) -> Path:
    """A key file that names a key in a new token. The file ``pin`` has the token's PIN."""
    options = ["--free", "--label", "mint", "--so-pin", "officer", "--pin", PIN]
    subprocess.run(["softhsm2-util", "--init-token", *options], check=True)
    create_key("the issuer", "EC:edwards25519")
    replace_private_file(tmp_path / "pin", PIN.encode())
    replace_private_file(tmp_path / "issuer.pem", f"{URI}\n".encode())
    return tmp_path / "issuer.pem"


@pytest.fixture
def consortium(tmp_path: Path) -> Iterator[Consortium]:
    consortium = Consortium(tmp_path)
    try:
        for heading in ("Keys and member files", "The genesis", "The first start"):
            consortium.follow(heading)
        for member in FOUNDERS:
            consortium.query(member, "wait")
        yield consortium
    finally:
        consortium.close()


def test_issuer_mints_with_the_command_line_and_the_sdk(
    key_file: Path, consortium: Consortium
) -> None:
    shutil.copy(key_file, "bank-one/keys")
    with consortium.acting_as("bank-one"):
        mbi("account new issuer --organisation bank-one")
        mbi("tx submit issuer-request.json --from bank-one-admin --wait")
        mbi(
            "tx op create_asset --asset bank-one/MYR --name Ringgit --asset-class e_money "
            "--decimals 2 --issuer issuer --from bank-one-admin --wait"
        )
        mbi("tx op mint --asset bank-one/MYR --to issuer --amount 1000 --from issuer --wait")
    key = Key.load(key_file, PIN.encode())
    # The commands above used this node. Another one may not have the asset yet.
    with Client(own_node_url(load_config(Path("ministry/node"), {}))) as client:
        client.account(key).send(ops.Mint(asset="bank-one/MYR", to=key.address, amount="0.50"))
        assert client.get("/v1/assets/bank-one/MYR")["asset"]["supply"] == "100050"


def test_pin_in_the_uri_is_not_shown(key_file: Path) -> None:
    replace_private_file(key_file, f"{URI};pin-value=31415926".encode())
    with pytest.raises(UsageError, match="expected exactly") as raised:
        Key.load(key_file, PIN.encode())
    assert "31415926" not in str(raised.value)


def test_threads_load_keys_and_sign_at_once(key_file: Path) -> None:
    program = f"""
from concurrent.futures import ThreadPoolExecutor
import mbi
def sign(_):
    return mbi.Key.load({str(key_file)!r}, {PIN.encode()!r}).sign(b"message")
assert len(set(ThreadPoolExecutor(8).map(sign, range(200)))) == 1
"""
    subprocess.run([sys.executable, "-c", program], check=True)  # A crash must not end pytest.


def test_running_validator_rotates_its_key_into_a_token_and_stops_without_it(
    consortium: Consortium, tokens: Path
) -> None:
    home = Path("bank-two/node")
    consortium.follow("Keys in hardware")
    consortium.follow("A validator gets a new key")
    validator = approve_and_wait(consortium, epoch=1)["bank-two-1"]
    consortium.follow("Finishing a key rotation")
    passphrase_file = home / "keys/passphrase"
    shown = mbi_json(f"keys show {home}/keys/validator.pem --passphrase-file {passphrase_file}")
    assert (home / "keys/validator.pem").read_text().startswith("pkcs11:")
    assert validator["consensus_key"] == shown["public_key"]

    def finalize_a_block(reference: str) -> None:
        anchor = f"tx op anchor_record --reference {reference} --document {'ab' * 32}"
        consortium.run("ministry", f"mbi {anchor} --from ministry-admin --wait")

    # From now on, there is no quorum without the token's votes.
    consortium.stop("bank-one")
    finalize_a_block("FIRST")
    with consortium.acting_as("bank-two"):
        assert "is in hardware" in mbi_error("member rotate ../shared/bank-two.toml --home node")

    removed = Path(shutil.move(tokens, "removed"))
    assert consortium.wait_for_exit("bank-two") == 1
    log = (home / "node.log").read_text()
    assert log.splitlines()[-1].startswith("node stopped: token_unavailable: ")
    assert "Traceback" not in log
    for _ in range(2):  # Without its folder, the module cannot initialize. Then it has no token.
        without_token = run(*NODE, "--home", str(home))
        assert without_token.returncode == 1
        assert without_token.stderr.splitlines()[-1].startswith("token_unavailable: ")
        tokens.mkdir(exist_ok=True)

    removed.replace(tokens)
    pin = passphrase_file.read_bytes()
    replace_private_file(passphrase_file, b"another PIN")
    with_wrong_pin = run(*NODE, "--home", str(home))
    assert with_wrong_pin.returncode == 2
    assert with_wrong_pin.stderr.splitlines()[-1].startswith("passphrase_wrong: ")

    replace_private_file(passphrase_file, pin)
    next_key = home / "keys/validator-next.pem"
    replace_private_file(next_key, URI.replace("libsofthsm2", "missing").encode())
    without_module = run(*NODE, "--home", str(home))
    assert without_module.returncode == 2
    assert without_module.stderr.splitlines()[-1].startswith("token_module: ")

    next_key.unlink()
    consortium.run("bank-two", "mbi node start --home node")
    consortium.query("bank-two", "wait")
    finalize_a_block("SECOND")

    # Rotating back to a file leaves a key in the token that can still sign.
    consortium.run("bank-one", "mbi node start --home node")
    consortium.query("bank-one", "wait")
    write_key(next_key, b"n" * 32, read_passphrase_file(passphrase_file))
    consortium.follow("A validator gets a new key")
    approve_and_wait(consortium, epoch=2)
    with consortium.acting_as("bank-two"):
        finished = mbi("member rotate ../shared/bank-two.toml --home node --finish")
    assert "Delete the key in the token" in finished.err


@pytest.mark.parametrize(
    ("uri", "pin", "expected"),
    [
        (URI, "a wrong secret", "is not the PIN of token 'mint'"),
        (URI.replace("=mint", "=other"), PIN, r"token 'other' is not available \(NoSuchToken\)"),
        (URI.replace("issuer", "other"), PIN, "exactly one Ed25519 key pair 'the other'"),
        (URI.replace("the%20issuer", "ecdsa"), PIN, "exactly one Ed25519 key pair 'ecdsa'"),
        (URI.replace("libsofthsm2", "missing"), PIN, "cannot load .*missing.so"),
        (URI.partition("?")[0], PIN, "expected exactly pkcs11:token="),
        (f"{URI}&pin-value={PIN}", PIN, "expected exactly pkcs11:token="),
    ],
)
def test_each_mistake_gives_one_error_that_omits_the_pin(
    key_file: Path, uri: str, pin: str, expected: str
) -> None:
    create_key("ecdsa", "EC:prime256v1")
    replace_private_file(key_file, uri.encode())
    replace_private_file(Path("pin"), pin.encode())
    error = mbi_error("keys show issuer.pem --passphrase-file pin")
    assert re.search(expected, error)
    assert pin not in error
    with pytest.raises(UsageError, match=expected):
        Key.load(key_file, pin.encode())


def test_last_attempt_is_never_used(key_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # SoftHSM2 never locks a token, so its flag for an earlier wrong PIN stands in for the last try.
    class Flags:
        USER_PIN_FINAL_TRY = pkcs11.TokenFlag.USER_PIN_COUNT_LOW
        USER_PIN_LOCKED = pkcs11.TokenFlag.USER_PIN_LOCKED

    monkeypatch.setattr(pkcs11, "TokenFlag", Flags)
    with pytest.raises(UsageError, match="is not the PIN"):
        Key.load(key_file, b"wrong")
    with pytest.raises(UsageError, match="the PIN was not tried"):
        Key.load(key_file, PIN.encode())


def test_missing_library_is_named(key_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, hardware_keys.__name__)
    monkeypatch.setitem(sys.modules, "pkcs11", None)
    assert "pip install python-pkcs11" in mbi_error("keys show issuer.pem --passphrase-file pin")


@pytest.mark.parametrize(
    "command",
    [
        "keys export issuer.pem --reveal",
        "keys import copy --file issuer.pem",
    ],
)
def test_command_that_needs_the_private_key_says_so(key_file: Path, command: str) -> None:
    assert "names a key in hardware" in mbi_error(command)


def test_node_key_cannot_be_in_hardware(key_file: Path) -> None:
    mbi("member new bank --kind commercial --home node --address 127.0.0.1:1 --unencrypted")
    shutil.copy(key_file, "node/keys/node.pem")
    assert "names a key in hardware" in mbi_error("member rotate bank.toml --home node")


def test_sdk_reports_misuse_and_a_removed_token(key_file: Path, tokens: Path) -> None:
    with pytest.raises(UsageError, match="needs the token's PIN"):
        Key.load(key_file)
    key = Key.load(key_file, PIN.encode())
    with pytest.raises(UsageError, match="is not the PIN"):
        Key.load(key_file, b"wrong")
    with pytest.raises(UsageError, match="cannot be saved"):
        key.save("copy.pem")
    shutil.rmtree(tokens)
    with pytest.raises(MbiError, match="token 'mint' is not available"):
        key.sign(b"message")
