"""The description of a genesis, which people read before they agree to it."""

import re

import pytest
from msgspec.structs import replace

from ledger.genesis import Genesis
from ledger.instruments.organisations import Licence, Sandbox
from ledger.instruments.settlements import Leg, Settlement, SettlementOutcome
from ledger.records import Asset, AssetPolicy, Holding
from ledger.values import Address, Amount, Digest, TimeMs
from mbi.cli.operator.genesis_preview import preview_genesis
from mbi.localnet.genesis import KeySource, dev_genesis
from mbi.localnet.network import plan_nodes
from tests.unit.mbi.commands import mbi

MYR = "issuer/MYR"


def genesis_with_limits_and_legs(sandbox_asset: str) -> Genesis:
    genesis = dev_genesis(plan_nodes(1, 0, 26100), KeySource("preview"))
    records = dict(genesis.records)
    for key, record in genesis.records.items():
        if isinstance(record, Asset) and record.id == MYR:
            records[key] = replace(record, policy=AssetPolicy(transfer_max=Amount(73137)))
        elif isinstance(record, Holding):
            records[key] = replace(record, day_sent=Amount(101))
        elif isinstance(record, Licence):
            sandbox = Sandbox(asset=sandbox_asset, supply_max=Amount(202), holders_max=5)
            records[key] = replace(record, sandbox=sandbox)
    someone = Address(bytes(20))
    records[Settlement.key(Digest(bytes(32)))] = Settlement(
        outcome=SettlementOutcome.OPEN,
        legs=(Leg(giver=someone, receiver=someone, asset=MYR, amount=Amount(303)),),
        waiting=(),
        witnesses=(),
        lock=None,
        until_ms=TimeMs(1),
        is_order=False,
    )
    return replace(genesis, records=records)


def text_of(genesis: Genesis) -> str:
    return "\n".join(line for line, _ in preview_genesis(genesis).lines())


def test_no_amount_is_shown_as_bare_minor_units() -> None:
    text = text_of(genesis_with_limits_and_legs(sandbox_asset=MYR))
    assert not re.search(r'": "\d{1,19}"', text)
    for amount in ("731.37", "1.01", "2.02", "3.03"):
        assert f'"{amount} {MYR}"' in text


def test_a_limit_for_an_asset_that_does_not_exist_yet_names_its_unit() -> None:
    assert '"202 minor units"' in text_of(genesis_with_limits_and_legs("issuer/LATER"))


@pytest.mark.usefixtures("user")
@pytest.mark.parametrize(
    ("validators", "government", "chambers"),
    [(4, 1, ["government"]), (5, 4, ["commercial"]), (4, 2, []), (3, 1, [])],
)
def test_warning_about_a_chamber_of_one(
    validators: int, government: int, chambers: list[str]
) -> None:
    init = f"localnet init --dir net --validators {validators} --government {government}"
    for line in (init, "genesis verify net/genesis.json"):
        assert re.findall(r"warning: the (\w+) chamber has only one", mbi(line).err) == chambers
