"""Files that are too large, that an editor has saved in its own way, or that hold a secret."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from mbi.cli.operator.checkpoints import parse_checkpoints
from node.errors import ConfigError
from node.home.settings import read_toml
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import ID

pytestmark = pytest.mark.usefixtures("keys", "node")

IMPORT = "keys import copy --unencrypted --file input"
SEND_MANY = "tx send-many input --from alice --asset issuer/MYR --run may"


def save(content: bytes) -> Path:
    path = Path("input")
    path.write_bytes(content)
    path.chmod(0o600)
    return path


@pytest.mark.parametrize(
    "command", [IMPORT, "tx decode input", "audit check input --genesis input", SEND_MANY]
)
def test_huge_file_is_called_too_large(command: str) -> None:
    os.truncate(save(b""), 2**31)  # A sparse file takes no space.
    assert "input: the file is larger than the limit of" in mbi_error(command)


def test_huge_settings_are_called_too_large() -> None:
    os.truncate(save(b""), 2**31)
    with pytest.raises(ConfigError, match="larger than the limit"):
        read_toml(Path("input"))


def test_key_and_settings_may_have_a_byte_order_mark(keys: Path) -> None:
    save((keys / "alice.pem").read_text().encode("utf-8-sig"))
    assert mbi_json(IMPORT)["address"] == mbi_json("keys show alice")["address"]
    assert read_toml(save("a = 1".encode("utf-8-sig"))) == {"a": 1}


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_other_encodings_are_refused_with_the_remedy(encoding: str) -> None:
    path = save('"café"'.encode(encoding))
    for command in (IMPORT, "tx decode input", "audit check input --genesis input"):
        assert "must be saved as UTF-8" in mbi_error(command)
    with pytest.raises(ConfigError, match="must be saved as UTF-8"):
        read_toml(path)


def test_checkpoint_may_have_capitals_and_surrounding_white_space() -> None:
    assert parse_checkpoints((f" 3:{ID.upper()}\r\n",)) == parse_checkpoints((f"3:{ID}",))


@pytest.fixture
def usual_umask() -> Iterator[None]:
    previous = os.umask(0o022)
    yield
    os.umask(previous)


def test_a_lock_needs_a_file_that_can_be_its_secret() -> None:
    Path("secret").write_text("ab" * 32)
    terms = "--legs 'alice alice issuer/MYR 1' --lock secret --until 1d"
    assert "exactly 32 bytes" in mbi_error(f"tx build propose_settlement --sender alice {terms}")


@pytest.mark.usefixtures("usual_umask")
def test_only_its_owner_can_read_a_file_with_the_secret_of_a_hash_lock() -> None:
    def mode(name: str) -> int:
        return stat.S_IMODE(Path(name).stat().st_mode)

    secret = Path("secret")
    secret.write_bytes(b"s" * 32)
    mbi("keys new bob --unencrypted")
    legs = "--legs 'alice bob issuer/MYR 1'"
    proposal = f"tx build propose_settlement --sender alice {legs} --lock {secret} --until 1d"
    settlement = mbi(f"{proposal} --out draft.json").err.split()[-1]
    assert mode("draft.json") == 0o644
    claim = f"tx build affirm_settlement --settlement {settlement} --secret {secret}"
    mbi(f"{claim} --out claim.json")
    mbi(f"{claim} --add-to draft.json")
    mbi("tx sign draft.json --from alice --secret-is-public --yes --out signed.json")
    mbi("tx merge signed.json signed.json --out merged.json")
    for name in ("claim.json", "draft.json", "signed.json", "merged.json"):
        assert mode(name) == 0o600, name
