"""Runs the examples of cross-border settlement and trade on real nodes."""

from __future__ import annotations

import runpy
import secrets
import sys
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

import mbi
from mbi import ops
from mbi.testing import Devnet
from tests.cluster.programs import run

pytestmark = pytest.mark.cluster

EXAMPLES = Path(__file__).parents[3] / "examples"


def test_trade_repays_the_loan_and_delivers_the_oil(net: Devnet) -> None:
    settings = {"MBI_KEYS": str(net.network.accounts_directory), "MBI_NODE": net.urls[0]}
    done = run(sys.executable, str(EXAMPLES / "trade.py"), settings=settings)
    assert (done.returncode, done.stderr) == (0, "")
    for text in ("OIL-1 comes from issuer/PALM", "got 71,000.00", "20,000 kg"):
        assert text in done.stdout


def test_cross_border_pays_both_parties() -> None:
    done = run(sys.executable, str(EXAMPLES / "cross_border.py"))
    assert done.stdout.endswith("100.00 issuer/SGD\nBob has 330.00 issuer/MYR\n"), done.stderr


def test_cross_border_checks_terms_resumes_and_refunds() -> None:
    example = runpy.run_path(str(EXAMPLES / "cross_border.py"))
    step = example["step"]
    with Devnet() as malaysia, Devnet() as singapore:
        alice, bob = example["set_up"](malaysia, singapore)
        # A party that crashes after any step calls `step` again, which must not repeat it.
        secret = secrets.token_bytes(32)
        ringgit, dollars = example["agree"](malaysia, singapore, sha256(secret).digest())
        for action in ("locked", "claimed"):
            for party in ((alice, ringgit, dollars, secret), (bob, dollars, ringgit)):
                assert [step(*party), step(*party)] == [action, "waited"]

        secret = secrets.token_bytes(32)
        ringgit, dollars = example["agree"](malaysia, singapore, sha256(secret).digest())
        assert step(bob, dollars, ringgit) == "waited"
        assert step(alice, ringgit, dollars, secret) == "locked"
        more = replace(ringgit, leg=replace(ringgit.leg, amount=mbi.MinorUnits(33_001)))
        assert step(bob, dollars, more) == "waited"
        issuer = malaysia.account("issuer")
        issuer.send(
            ops.AuthoriseHolder(asset="issuer/MYR", holder=alice.address, is_authorised=False)
        )
        for is_paused, is_restricted in ((True, False), (False, True), (False, False)):
            assert dollars.find() is None
            policy = ops.AssetPolicy(holder_authorisation=is_restricted)
            issuer.send(
                ops.SetAsset(
                    asset="issuer/MYR",
                    issuer=issuer.address,
                    policy=policy,
                    is_paused=is_paused,
                    terms=None,
                )
            )
            step(bob, dollars, ringgit)
        assert dollars.find().outcome == "open"
        # Neither party claims.
        for network in (malaysia, singapore):
            network.advance(days=3)
        assert [step(bob, dollars, ringgit) for _ in "12"] == ["refunded", "waited"]
        assert step(alice, ringgit, dollars, secret) == "refunded"
        assert singapore.client.balance(bob.address, "issuer/SGD") == 900
        assert malaysia.client.balance(alice.address, "issuer/MYR") == 999_670
