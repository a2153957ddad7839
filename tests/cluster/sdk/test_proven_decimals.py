"""A node proves the decimals with which a client converts an amount, or nothing is signed."""

from decimal import Decimal
from typing import Any

import pytest

import mbi
from ledger.records import Asset
from mbi import ops
from mbi.sdk.client import run_steps
from mbi.sdk.proven_decimals import prove_decimals
from mbi.sdk.transport import async_connections, connections
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, Connect
from tests.cluster.sdk.proxy import BATCH, Incoming, Proxy, Reply, problem
from tests.unit.mbi.commands import mbi as command

BARS = "issuer/BARS"
POINTS = "issuer/PROVEN"
PROOFS = "/v1/state/"


@pytest.fixture(scope="module", autouse=True)
def assets(net: Devnet) -> None:
    issuer = net.account("issuer")
    for asset, decimals in ((BARS, 0), (POINTS, 2)):
        issuer.send(
            ops.CreateAsset(
                asset=asset,
                name="Test",
                asset_class="commodity",
                decimals=decimals,
                issuer=issuer.address,
            ),
            ops.Mint(asset=asset, to=net.key("alice").address, amount=ops.MinorUnits(100_000)),
        )


def claim_two_decimals(proxy: Proxy) -> None:
    def inflate(document: Any) -> None:
        document["asset"]["decimals"] = 2

    proxy.always("/v1/assets/", lambda request: request.forward().edited(inflate))


def send(asset: str) -> str:
    return f"tx send --from alice --to bob --asset {asset} --amount 5"


def test_sdk_signs_nothing_with_a_false_claim(net: Devnet, proxy: Proxy, connect: Connect) -> None:
    def proof_of_points(request: Incoming) -> Reply:
        request.target = f"{PROOFS}{Asset.key(POINTS).hex()}/proof"
        return request.forward()

    def other_genesis(request: Incoming) -> Reply:
        return request.forward().edited(lambda genesis: genesis.update(network="other"))

    def garbage(_: Incoming) -> Reply:
        return Reply(200, b"\x90", {"Content-Type": "application/msgpack"})

    alice = connect(proxy.url).account(net.key("alice"))
    bob = net.key("bob").address
    claim_two_decimals(proxy)
    for path, rule, message in (
        (PROOFS, Incoming.forward, "its proof says 0"),
        (PROOFS, proof_of_points, "does not show that asset"),
        (PROOFS, garbage, "its proof is invalid"),
        ("/v1/genesis", other_genesis, "not that of the chain"),
    ):
        proxy.always(path, rule)
        with pytest.raises(mbi.IntegrityViolation, match=message):
            alice.pay(bob, Decimal(5), BARS)
    assert not proxy.bodies(BATCH)

    proxy.rule = Incoming.forward
    assert alice.pay(bob, Decimal(5), BARS).events[0].data["amount"] == "5"


def test_large_genesis_advises_only_stating_the_decimals(
    net: Devnet, proxy: Proxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "RESPONSE_BYTES_MAX", 100_000)
    monkeypatch.setattr(async_connections, "RESPONSE_BYTES_MAX", 100_000)
    proxy.always("/v1/genesis", lambda _: Reply(200, bytes(200_000), {}))
    with pytest.raises(mbi.Unreachable, match=r"exceeds 64 MiB\); get the number from"):
        connect(proxy.url).account(net.key("alice")).pay(net.key("bob").address, "5", POINTS)


def test_genesis_proves_the_decimals_of_its_assets(net: Devnet, proxy: Proxy) -> None:
    """A chain that continues an export has no proof before its first block."""
    proxy.always(PROOFS, lambda _: problem(404, "not_provable_yet"))
    with mbi.Client(proxy.url) as client:
        run_steps(client, prove_decimals, MYR, 2, net.network.chain_id, "")
        with pytest.raises(mbi.IntegrityViolation, match="its genesis says 2"):
            run_steps(client, prove_decimals, MYR, 3, net.network.chain_id, "")


def test_client_asks_for_one_proof_and_none_for_ringgit(
    net: Devnet, proxy: Proxy, connect: Connect
) -> None:
    alice = connect(proxy.url).account(net.key("alice"))
    for asset, amount in ((POINTS, "500"), (POINTS, "500"), (BARS, "5"), (MYR, "500")):
        receipt = alice.pay(net.key("bob").address, Decimal(5), asset)
        assert receipt.events[0].data["amount"] == amount
    assert sum(request.path.startswith(PROOFS) for request in proxy.seen) == 1


@pytest.mark.usefixtures("terminal")
def test_command_needs_a_proof_or_a_stated_number(proxy: Proxy) -> None:
    claim_two_decimals(proxy)
    assert "its proof says 0" in command(send(BARS), 5).err
    command(f"{send(POINTS)} --dry-run")
    proxy.always(PROOFS, lambda _: problem(404, "not_provable_yet"))
    assert f"state it with --asset-decimals {POINTS}=N" in command(send(POINTS), 3).err
    assert not proxy.bodies(BATCH)
    command(f"{send(POINTS)} --asset-decimals {POINTS}=2")
