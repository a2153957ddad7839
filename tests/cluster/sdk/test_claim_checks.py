"""Each way to preview, sign or send a claim agrees with what the ledger then does."""

import json
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Final
from unittest import mock

import pytest

import mbi
from mbi.testing import Devnet
from node.home.keyfiles import read_key
from tests.cluster.sdk.conftest import MYR, new_key
from tests.cluster.sdk.proxy import BATCH, Proxy, problem
from tests.cluster.sdk.test_swap import SIGN, Offer, offer, paused_ringgit, signed_claim
from tests.cluster.waiting import DEADLINE_S
from tests.unit.mbi.commands import mbi as command

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("terminal")]

LEDGER_CODES: Final = {
    "right secret": "ok",
    "wrong secret": "wrong_secret",
    "zeros": "wrong_secret",
    "lock on zeros": "ok",
    "expired lock": "settlement_closed",
    "paused asset": "asset_paused",
}
JAVASCRIPT_CLIENT: Final = Path("clients/js/mbi.js").resolve().as_uri()


@pytest.fixture(scope="module")
def net() -> Iterator[Devnet]:
    """A separate network, because these tests move its clock."""
    with Devnet() as devnet:
        yield devnet


@dataclass
class Attempt:
    """A claim by dave, which is also in the files ``draft.json`` and ``given.json``."""

    net: Devnet
    client: mbi.Client
    locked: Offer
    signed: mbi.Transaction


Run = Callable[[Attempt], str]
"""Tries a claim, and returns ``ok`` or a text with the error code."""


def shell(line: str) -> Run:
    def run(attempt: Attempt) -> str:
        offline = f"--node http://127.0.0.1:1 --chain-id {attempt.signed.chain_id}"
        # An offline signer has only its own clock, which must follow that of the network.
        ahead_ns = round(attempt.net.now().timestamp() * 1e9) - time.time_ns()
        clock = SimpleNamespace(time_ns=lambda: time.time_ns() + ahead_ns)
        with mock.patch("mbi.cli.common.node_view.time", clock):
            code, out, err = command(
                line.format(claim=attempt.locked.options, offline=offline), None
            )
        if code:
            assert "-> delivered" not in out + err
            assert not Path("signed.json").exists()
        return err.splitlines()[-1] if code else "ok"

    return run


def decode(_: Attempt) -> str:
    _code, out, err = command("tx decode given.json")
    assert ("gets in leg" in out) != ("wrong_secret" in err)
    return "ok" if "open -> delivered" in out else err


def python(call: Callable[[Attempt], object]) -> Run:
    def run(attempt: Attempt) -> str:
        try:
            call(attempt)
        except mbi.TransactionError as error:
            return error.reason
        return "ok"

    return run


def send_many(attempt: Attempt) -> str:
    dave = attempt.client.account(attempt.net.key("dave"))
    (result,) = dave.send_many([mbi.Request(attempt.locked.claim)])
    return "ok" if isinstance(result, mbi.Receipt) else result.reason


@cache
def has_nodejs() -> bool:
    is_too_old = "process.exit(Number(parseInt(process.versions.node) < 26))"
    return shutil.which("node") is not None and subprocess.call(["node", "-e", is_too_old]) == 0


def javascript(call: str) -> Run:
    def run(attempt: Attempt) -> str:
        if not has_nodejs():
            pytest.skip("needs Node.js 26 or later")
        seed = read_key(attempt.net.network.accounts_directory / "dave.pem", None)
        program = f"""
            import {{ Client, newKey }} from "{JAVASCRIPT_CLIENT}";
            const client = new Client("{attempt.client.url}", {{ development: true }});
            const key = await newKey("{seed.hex()}");
            const claim = [key, key.address, {json.dumps(attempt.signed.operations)}];
            const result = await {call}.catch((error) => ({{ code: error.code ?? `${{error}}` }}));
            process.stdout.write(result.code ?? "ok");
        """
        arguments = ["node", "--input-type=module", "-e", program]
        return subprocess.check_output(arguments, text=True, timeout=DEADLINE_S)

    return run


@dataclass
class Way:
    run: Run
    sends_in: tuple[str, ...] = ()
    """The situations in which the secret leaves the client."""
    differences: dict[str, str] = field(default_factory=dict)
    """The results that differ from the ledger's by design, by situation."""


SAFE: Final = ("right secret", "lock on zeros")
MATCHING: Final = (*SAFE, "expired lock", "paused asset")
ALL: Final = tuple(LEDGER_CODES)
HASH_AND_EXPIRY: Final = {"expired lock": "expiry_close", "paused asset": "ok"}
HASH_ONLY: Final = {"expired lock": "ok", "paused asset": "ok"}
OP: Final = "tx op {claim} --from dave --yes"
SUBMIT_DRAFT: Final = "tx submit draft.json --from dave --yes"
PUBLIC: Final = "--secret-is-public"

WAYS: Final = {
    "op": Way(shell(f"{OP} --wait"), SAFE),
    "op, public": Way(shell(f"{OP} --wait {PUBLIC}"), MATCHING),
    "op, dry run": Way(shell(f"{OP} --dry-run")),
    "op, dry run, public": Way(shell(f"{OP} --dry-run {PUBLIC}")),
    "submit draft": Way(shell(f"{SUBMIT_DRAFT} --wait"), SAFE),
    "submit draft, dry run": Way(shell(f"{SUBMIT_DRAFT} --dry-run")),
    "submit": Way(shell("tx submit given.json --wait"), SAFE),
    "submit, public": Way(shell(f"tx submit given.json --wait {PUBLIC}"), ALL),
    "submit, dry run": Way(shell("tx submit given.json --dry-run")),
    "submit, dry run, public": Way(shell(f"tx submit given.json --dry-run {PUBLIC}")),
    "sign": Way(shell(SIGN)),
    "sign a signed file": Way(shell("tx sign given.json --from dave --yes --out signed.json")),
    "sign, public": Way(shell(f"{SIGN} {PUBLIC}"), differences=HASH_ONLY),
    "sign for later": Way(shell(f"{SIGN} --at 20m"), differences=HASH_AND_EXPIRY),
    "sign offline": Way(shell(f"{SIGN} {{offline}}"), differences=HASH_AND_EXPIRY),
    "sign offline, public": Way(shell(f"{SIGN} {{offline}} {PUBLIC}"), differences=HASH_ONLY),
    "decode": Way(decode),
    "Python simulate": Way(
        lambda it: it.client.simulate(it.signed)["code"], differences={"zeros": "ok"}
    ),
    "Python check_claims": Way(python(lambda it: it.client.check_claims(it.signed))),
    "Python submit": Way(python(lambda it: it.client.submit(it.signed)), SAFE),
    "Python send": Way(
        python(lambda it: it.client.account(it.net.key("dave")).send(it.locked.claim)), SAFE
    ),
    "Python send_many": Way(send_many, SAFE),
    "JavaScript send": Way(javascript("client.send(...claim)"), SAFE),
    "JavaScript sign and submit": Way(
        javascript("client.sign(...claim).then((signed) => client.submit(signed))"), SAFE
    ),
}


def offer_in(net: Devnet, situation: str) -> Offer:
    locked = offer(net, secret=bytes(32) if situation == "lock on zeros" else b"")
    if situation == "wrong secret":
        locked.secret = secrets.token_bytes(32)
    elif situation == "zeros":
        locked.secret = bytes(32)
    elif situation == "expired lock":
        net.advance(hours=2)
    return locked


def ledger_code(attempt: Attempt, *, was_sent: bool) -> str:
    """Return the code with which a block has executed the claim, after sending it if necessary."""
    client = attempt.net.client
    if not was_sent:
        with suppress(mbi.TransactionFailed):
            client.submit(attempt.signed, secret_is_public=True)
    (latest,) = client.items(f"/v1/accounts/{attempt.signed.sender}/transactions", limit=1)
    assert latest["operations"] == attempt.signed.operations
    return str(latest["code"] or "ok")


@pytest.mark.parametrize("situation", LEDGER_CODES)
@pytest.mark.parametrize("way", WAYS.values(), ids=list(WAYS))
def test_claim(net: Devnet, proxy: Proxy, way: Way, situation: str) -> None:
    locked = offer_in(net, situation)
    signed = signed_claim(net, locked, minutes=5)
    Path("given.json").write_text(signed.to_json())
    command(f"tx build {locked.options} --out draft.json")
    pause = paused_ringgit(net) if situation == "paused asset" else nullcontext()
    with pause, mbi.Client(proxy.url) as client:
        attempt = Attempt(net=net, client=client, locked=locked, signed=signed)
        result = way.run(attempt)
        was_sent = bool(proxy.bodies("/v1/transactions") or proxy.bodies(BATCH))
        code = ledger_code(attempt, was_sent=was_sent)

    assert code == LEDGER_CODES[situation]
    expected = way.differences.get(situation, code)
    assert result == expected or f" {expected}: " in result
    assert was_sent == (situation in way.sends_in)
    if any(locked.secret):  # Zeros are in every simulation.
        assert locked.has_leaked(proxy) == was_sent


def test_failure_keeps_its_explanation_after_its_expiry(net: Devnet) -> None:
    signed = signed_claim(net, offer_in(net, "wrong secret"), minutes=5)
    with pytest.raises(mbi.TransactionFailed):
        net.client.submit(signed, secret_is_public=True)
    net.advance(seconds=600)
    assert "the secret does not match" in command(f"tx wait {signed.id}", 1).err


@pytest.mark.parametrize("situation", ["wrong secret", "zeros"])
def test_previews_recognize_a_submitted_claim_that_failed(net: Devnet, situation: str) -> None:
    signed = signed_claim(net, offer_in(net, situation), minutes=5)
    Path("given.json").write_text(signed.to_json())
    assert command("tx decode given.json").err.count("wrong_secret") == 1
    with pytest.raises(mbi.TransactionFailed):
        net.client.submit(signed, secret_is_public=True)
    warnings = command("tx decode given.json").err
    assert "wrong_secret" in warnings
    assert "already_final" in warnings
    assert "already_final" in command("tx submit given.json --dry-run", 1).err


@pytest.mark.parametrize("is_claim", [False, True])
def test_expiry_does_not_hide_a_conflict(net: Devnet, payee: str, is_claim: bool) -> None:
    dave = net.key("dave")
    key = new_key()
    net.account("dave").pay(payee, "1.00", MYR, idempotency_key=key)
    transfer = mbi.ops.Transfer(to=payee, asset=MYR, amount=mbi.MinorUnits(2))
    expired = mbi.Transaction.build(
        mbi.Request(offer(net).claim if is_claim else transfer, idempotency_key=key),
        chain_id=net.client.chain_id(),
        sender=dave.address,
        signers=[dave.public_key],
        until=net.now() - timedelta(minutes=1),
    ).sign(dave)
    with pytest.raises(mbi.IdempotencyConflict):
        net.client.submit(expired, secret_is_public=True)
    assert net.client.simulate(expired)["code"] == "idempotency_conflict"


def test_simulation_mentions_a_slow_clock(net: Devnet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mbi.cli.common.node_view.NodeView._clock_offset_ms", -3_600_000)
    payment = f"tx send --from alice --to bob --asset {MYR} --amount 1 --dry-run"
    assert "check the clock" in command(payment, 1).err
    assert "check the clock" in command(OP.format(claim=offer(net).options), 1).err


@pytest.mark.parametrize("action", ["submit", "submit --dry-run", "sign --from dave --yes"])
def test_pruned_claim_is_named_by_its_id(net: Devnet, proxy: Proxy, action: str) -> None:
    signed = signed_claim(net, offer(net), minutes=5)
    Path("given.json").write_text(signed.to_json())
    proxy.always("/v1/transactions/simulate", lambda _: problem(410, "pruned"))
    assert f"its id is {signed.id}" in command(f"tx {action} given.json", None).err
