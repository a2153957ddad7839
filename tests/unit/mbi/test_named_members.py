"""Local networks whose members the user has named."""

from pathlib import Path

import pytest

from ledger.genesis import parse_genesis
from ledger.records import Organisation
from ledger.validators import Chamber
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = pytest.mark.usefixtures("user")


def test_each_name_is_an_organisation_a_validator_and_a_node_in_its_chamber() -> None:
    """A name says nothing about the chamber."""
    line = "localnet init --government mof,com-3 --commercial gov-3 --validators 3 --observers 0"
    nodes = mbi_json(line)["nodes"]
    assert [node["name"] for node in nodes] == ["mof", "gov-3", "com-3"]
    genesis = parse_genesis(Path("localnet/genesis.json").read_bytes())
    chambers = {"mof": Chamber.GOVERNMENT, "com-3": Chamber.GOVERNMENT, "gov-3": Chamber.COMMERCIAL}
    assert {item.name: item.chamber for item in genesis.validators} == chambers
    assert all(item.organisation == item.name for item in genesis.validators)
    records = genesis.records.values()
    kinds = {record.id: record.kind for record in records if isinstance(record, Organisation)}
    built_in = {"gov-1": Chamber.GOVERNMENT, "gov-2": Chamber.GOVERNMENT}
    built_in |= {"com-1": Chamber.COMMERCIAL, "com-2": Chamber.COMMERCIAL}
    assert kinds.items() >= (chambers | built_in).items()
    assert Path("localnet/accounts/mof-admin.pem").exists()


def test_seed_without_names_gives_the_chain_id_of_earlier_releases() -> None:
    chain_id = mbi_json("localnet init --seed a --validators 3 --government 1")["chain_id"]
    assert chain_id == "98722f1bac6a8d35d6cde1e0ecabed5e8809c782dc8d8239aca00179d13dd01e"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *(
            (f"--government mof --commercial '{names}'", "invalid member name")
            for names in ("Bank", "b", "bank,", "", "bank-", "a/b", "bank a", "b" * 33, "2,bank")
        ),
        ("--government mof --commercial mof", "'mof' is repeated"),
        ("--government mof,mof --commercial bank", "'mof' is repeated"),
        ("--government gov-1 --commercial bank", "a built-in organisation"),
        ("--government mof --commercial visitors", "a built-in organisation"),
        ("--government mof --commercial sample-bank", "the sample economy"),
        ("--government mof --commercial alice", "a test account"),
        ("--government mof --commercial mof-admin", "an admin account"),
        ("--government mof --commercial obs-1", "an observer"),
        ("--government mof --commercial localhost", "the loopback address"),
        ("--government mof --commercial tools", "the Compose network"),
        ("--government mof --commercial bank --validators 4", "contradicts the 2 names"),
        ("--government 3 --commercial bank", "names for both chambers"),
        ("--government mof --commercial 2", "names for both chambers"),
        ("--government mof", "names for both chambers"),
        ("--commercial bank", "names for both chambers"),
        (f"--government mof --commercial {','.join(f'b{n}' for n in range(51))}", "at most 50"),
    ],
)
def test_unusable_names_are_refused_before_anything_is_written(options: str, message: str) -> None:
    for command in ("localnet init --dir net", "localnet compose --dir net", "dev"):
        assert message in mbi_error(f"{command} {options}")
    assert not Path("net").exists()


def test_kept_network_must_have_the_same_chambers() -> None:
    init = "localnet init --containers --observers 0"
    for _ in range(2):
        mbi(f"{init} --government mof,jpn --commercial bank")
    error = mbi_error(f"{init} --government mof --commercial bank,jpn")
    assert "jpn (government), not mof (government), bank (commercial), jpn (commercial);" in error
