"""Test that a one-year licence expires. Usage: pytest test_app.py."""

from datetime import timedelta

import pytest

import mbi
from mbi.ops import CreateAsset, GrantLicence, Mint
from mbi.testing import Devnet


def test_no_issue_after_the_licence_expires(devnet: Devnet) -> None:
    regulator = devnet.account("gov-1-admin")
    bank = devnet.account("com-1-admin")
    until = devnet.now() + timedelta(days=365)
    regulator.send(GrantLicence(holder="com-1", licence_class="e_money", until=until, sandbox=None))
    create = CreateAsset(
        asset="com-1/RM", name="RM", asset_class="e_money", decimals=2, issuer=bank.address
    )
    mint = Mint(asset="com-1/RM", to=bank.address, amount="100.00")
    bank.send(create, mint)
    devnet.advance(days=366)
    with pytest.raises(mbi.TransactionFailed, match="licence_missing"):
        bank.send(mint)
