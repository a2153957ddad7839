"""A command never takes a file that it cannot reach for one that does not exist."""

import shutil
from pathlib import Path

import pytest

from tests.support.permissions import closed
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = pytest.mark.usefixtures("user", "cheap_encryption")

VAULT = Path("vault")
INIT = "node init --home a --genesis genesis.json a.toml b.toml"
REJOIN = "node rejoin --home a"


@pytest.fixture
def founders(user: None, cheap_encryption: None) -> None:
    """Two validators, neither of which has a quorum without the other, and a genesis file."""
    for name, kind in (("a", "government --power membership"), ("b", "commercial")):
        node = f"--home {name} --address {name}:9 --unencrypted"
        mbi(f"member new {name * 2} --kind {kind} {node} --out {name}.toml")
    mbi("genesis new --network N --start 2026-01-01 a.toml b.toml --out genesis.json --yes")


@pytest.fixture
def lost_database(founders: None, node: object) -> None:
    mbi(INIT)
    shutil.rmtree("a/data")
    assert "no quorum without this validator" in mbi(REJOIN, None).err


def link_into_vault(name: str) -> None:
    """Move a file or folder into the vault, and leave a relative link in its place."""
    VAULT.mkdir()
    path = Path(name)
    target = path.move_into(VAULT)
    path.symlink_to(target.relative_to(path.parent, walk_up=True))


@pytest.mark.usefixtures("lost_database")
@pytest.mark.parametrize("name", ["a/keys/validator.pem", "a/keys", "a/members"])
def test_rejoin_refuses_files_in_a_closed_folder(name: str) -> None:
    link_into_vault(name)
    with closed(VAULT):
        error = mbi_error(REJOIN)
    assert name in error
    assert "Permission denied; run as a user who may" in error
    assert not Path("a/data").exists()


@pytest.mark.usefixtures("lost_database")
@pytest.mark.parametrize(
    ("command", "name"),
    [(REJOIN, "a/keys/validator.pem"), (REJOIN, "a/keys"), (INIT, "a/signer.json")],
)
def test_no_database_is_created_while_a_volume_is_not_mounted(command: str, name: str) -> None:
    link_into_vault(name)
    VAULT.rename("unmounted")
    assert f"{name} cannot be used: it is a symbolic link to" in mbi_error(command)
    assert not Path("a/data").exists()


@pytest.mark.usefixtures("founders")
def test_init_that_has_created_the_database_only_warns_of_an_unreachable_key() -> None:
    link_into_vault("a/keys/validator.pem")
    VAULT.rename("unmounted")
    (warning,) = mbi_json(INIT)["warnings"]
    assert "validator.pem" in warning


@pytest.mark.parametrize(
    ("variable", "name"), [("XDG_CONFIG_HOME", "vault/mbi/config.toml"), ("MBI_KEYS", "vault")]
)
def test_settings_and_keys_in_a_closed_folder_are_not_ignored(
    variable: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    VAULT.mkdir()
    monkeypatch.setenv("XDG_CONFIG_HOME", "config")
    monkeypatch.setenv(variable, str(VAULT))
    mbi("keys list")
    with closed(VAULT):
        assert f"{name} cannot be used: Permission denied" in mbi_error("keys list")
