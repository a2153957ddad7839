"""What a command that submits says, returns and pays, for each thing that can happen on the way."""

import json
import re
from dataclasses import dataclass, replace

import pytest

from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, new_key
from tests.cluster.sdk.proxy import (
    BATCH,
    Incoming,
    Proxy,
    Reply,
    Rule,
    lose_response,
    problem,
    refusing,
    reporting,
)
from tests.cluster.waiting import DEADLINE_S
from tests.unit.mbi.commands import mbi as command

pytestmark = pytest.mark.usefixtures("terminal")

UNKNOWN = "^the outcome of transaction ID is unknown: "
ADVICE = "; the transaction may have succeeded, .* only if .*: .*mbi tx wait ID$"


@dataclass
class Scenario:
    exit_code: int
    message: str
    """A pattern for the error's detail, or for the status of a result."""
    code: str | None = None
    reason: str | None = None
    rule: Rule = Incoming.forward
    """Answers the submissions."""
    options: str = ""
    wait_s: float = DEADLINE_S
    """How long the command waits for the outcome. ``--timeout`` would also limit each request."""
    payer: str = "alice"
    amount: int = 1
    paid: int = 0


SCENARIOS = {
    "success": Scenario(0, "finalized", paid=1),
    "no wait": Scenario(0, "pending", options="--no-wait", paid=1),
    "failure": Scenario(
        1,
        r"^transaction ID failed: insufficient_balance: .*; operation 1 of 1 \(transfer\) failed",
        "operation_failed",
        "insufficient_balance",
        amount=99_000_000,
    ),
    "rejection": Scenario(
        1,
        "^account_unknown: .*--sender ADDRESS",
        "api_problem",
        "account_unknown",
        payer="own/stranger.pem",
    ),
    "expired while pending": Scenario(
        1,
        "^transaction ID expired: expired: too late$",
        "operation_failed",
        "expired",
        reporting(status="expired", code="expired", detail="too late", height=None),
        paid=1,
    ),
    "quota": Scenario(
        3,
        "^sender_quota: ",
        "api_problem",
        "sender_quota",
        refusing("sender_quota", retry_after_s=1),
    ),
    "full mempool": Scenario(
        3, "is not ready: sent by", "not_ready", rule=refusing("mempool_full", retry_after_s=1)
    ),
    "node is behind": Scenario(
        3, "is not ready: sent by", "not_ready", rule=refusing("not_ready", retry_after_s=1)
    ),
    "pruned": Scenario(
        4,
        f"{UNKNOWN}pruned: .*mbi tx wait ID --node ARCHIVE_URL$",
        "outcome_unknown",
        rule=refusing("pruned", status="unknown"),
    ),
    "lost response": Scenario(
        4,
        f"{UNKNOWN}.*closed the connection.*{ADVICE}",
        "outcome_unknown",
        None,
        lose_response,
        paid=1,
    ),
    "internal error": Scenario(
        4,
        f"{UNKNOWN}internal_error: .*{ADVICE}",
        "outcome_unknown",
        rule=lambda _: problem(500, "internal_error"),
    ),
    "page of a proxy": Scenario(
        4, f"{UNKNOWN}.*HTTP 502.*{ADVICE}", "outcome_unknown", rule=lambda _: Reply(502, b"down")
    ),
    "refusal of a proxy": Scenario(
        3, "check the credentials", "unreachable", rule=lambda _: Reply(401, b"who?")
    ),
    "long rate limit": Scenario(
        3,
        "^rate_limited: ",
        "api_problem",
        "rate_limited",
        lambda _: problem(429, "rate_limited", **{"Retry-After": "600"}),
    ),
    "answer about another transaction": Scenario(
        4,
        f"{UNKNOWN}.*not about the submitted.*{ADVICE}",
        "outcome_unknown",
        rule=reporting(id="ab" * 32),
        paid=1,
    ),
    "stays pending": Scenario(
        4,
        rf"{UNKNOWN}its status is pending after 1 s \(no quorum\){ADVICE}",
        "outcome_unknown",
        rule=reporting(status="pending", detail="no quorum", height=None),
        wait_s=1,
        paid=1,
    ),
}


@pytest.mark.parametrize("scenario", SCENARIOS.values(), ids=list(SCENARIOS))
def test_outcome(
    net: Devnet, proxy: Proxy, payee: str, monkeypatch: pytest.MonkeyPatch, scenario: Scenario
) -> None:
    monkeypatch.setattr("mbi.cli.tx.submitting.WAIT_TIMEOUT_S", scenario.wait_s)
    proxy.always(BATCH, scenario.rule)
    command("keys new stranger --unencrypted --key-dir own")
    payment = f"--from {scenario.payer} --to {payee} --asset {MYR} --amount {scenario.amount}"
    _, out, err = command(f"tx send {payment} {scenario.options} --json", scenario.exit_code)

    (id_,) = re.findall("submitting ([0-9a-f]{64})", err)
    result = json.loads(out.replace(id_, "ID"))
    error = result.get("error", {})
    assert re.search(scenario.message, error.get("detail") or result["status"])
    assert (error.get("code"), error.get("reason")) == (scenario.code, scenario.reason)
    assert (error.get("transaction_id") or result["id"]) == "ID"
    assert len(set(proxy.bodies(BATCH))) == 1
    if scenario.paid:
        net.client.wait(id_)
    assert net.client.balance(payee, MYR) == scenario.paid


@pytest.mark.parametrize("status", ["pending", "unknown"])
def test_forgotten_transaction_is_submitted_again(
    net: Devnet, proxy: Proxy, payee: str, status: str
) -> None:
    proxy.once(BATCH, refusing(None, status=status))
    command(f"tx send --from alice --to {payee} --asset {MYR} --amount 1")
    first, *others = proxy.bodies(BATCH)
    assert set(others) == {first}
    assert net.client.balance(payee, MYR) == 1


def test_cached_lookup_of_another_key_is_not_taken_for_a_replay(
    net: Devnet, proxy: Proxy, payee: str
) -> None:
    payment = f"tx send --from alice --to {payee} --asset {MYR} --amount 1 --idempotency-key"
    key = new_key()
    command(f"{payment} {key}")
    proxy.always(
        "/v1/idempotency-keys/", lambda it: replace(it, target=f"{it.path}?key={key}").forward()
    )
    assert "proxy" in command(f"{payment} {new_key()}", 3).err
    assert net.client.balance(payee, MYR) == 1
