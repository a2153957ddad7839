"""Officers with separate key folders approve a run, and each signs only what he has seen."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import mbi
from mbi import ops
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, register
from tests.cluster.sdk.lag import stopping_now
from tests.cluster.sdk.pay_runs import Office, firewall, new_office, outcomes, suggested_give_up
from tests.cluster.sdk.proxy import BATCH, Incoming, Proxy, Reply, Rule, refusing
from tests.cluster.sdk.test_examples import program
from tests.cluster.waiting import DEADLINE_S
from tests.unit.mbi.commands import mbi as command
from tests.unit.mbi.commands import mbi_json
from tests.unit.mbi.lost_interrupt import stop_by_lost_ctrl_c

pytestmark = pytest.mark.usefixtures("terminal")


@pytest.fixture
def office(net: Devnet, terminal: None) -> Office:
    return new_office(net)


def edit_approval(edit: Callable[[Any], object]) -> None:
    document = json.loads(Path("approval.json").read_text())
    edit(document)
    Path("approval.json").write_text(json.dumps(document))


def with_a_new_block(net: Devnet) -> Rule:
    """Return a rule for a repeated anchor, which spares the command the wait for an idle block."""

    def rule(request: Incoming) -> Reply:
        net.account("company").pay(net.key("bob").address, "0.01", MYR)
        return request.forward()

    return rule


def test_second_officer_waits_for_the_window_and_pays(office: Office, proxy: Proxy) -> None:
    office.approve("--at 1s")
    assert not proxy.bodies(BATCH)
    document = json.loads(Path("approval.json").read_text())
    assert document["lines"].keys() == set(office.run.payees)
    assert document["lines"][office.run.payees[0]].keys() == {"nonce", "signatures"}

    rows = [f"x;{amount},00;{to}" for amount, to in enumerate(office.run.payees, 1)]
    Path("wages.csv").write_text("\n".join(["Name;Amount;Address", *reversed(rows)]))
    shown = " ".join(command(office.second).err.split())
    assert f"{office.keys['ana'].public_key.hex()} signed, weight 1" in shown
    assert "valid from 2" in shown
    anchor = office.run.net.client.get(
        f"/v1/anchors/{office.treasury}", reference=f"run/{office.run.name}"
    )
    assert f"list hash {anchor['document'][:4]} {anchor['document'][4:8]}" in shown
    assert "nothing was sent" in command(office.second).out
    assert office.run.balances() == [1, 2, 3]


def test_third_officer_pays_what_two_have_signed(office: Office) -> None:
    office.approve(office.cosigner("chu"))
    assert "add --out FILE" in command(office.second, 2).err
    written = mbi_json(f"{office.second} --out second.json")
    assert written["missing_signers"] == [office.keys["chu"].public_key.hex()]
    assert "already exists" in command(f"{office.second} --out second.json", 2).err
    assert office.run.balances() == [0, 0, 0]
    command(office.line("chu", "--approval second.json"))
    assert office.run.balances() == [1, 2, 3]


def test_other_list_or_options_are_refused_by_name(
    office: Office, proxy: Proxy, payee: str
) -> None:
    run = office.run
    office.approve()
    first, second, third = run.payees
    lists = {
        f"{first},1,\n{second},2.01,\n{third},3,": "line 3: it was signed with another amount",
        f"{first},1,\n{second},2,\n{third},3,May": "line 4: it was signed with another amount",
        f"{payee},1,\n{second},2,\n{third},3,": "line 2: the approval does not have this address",
        f"{first},1,\n{second},2,": f"'{third}', which your list lacks",
    }
    for rows, message in lists.items():
        Path("wages.csv").write_text(f"to,amount,memo\n{rows}")
        assert message in command(office.second, 2).err
    run.write([1, 2, 3])
    other_asset = f"issuer/P{run.name[1:9].upper()}"
    run.net.account("issuer").send(
        ops.CreateAsset(
            asset=other_asset, name="Points", asset_class="deposit", decimals=2, issuer=payee
        )
    )
    original = Path("approval.json").read_text()
    changes = {
        "run": (run.name, "b"),
        "asset": (MYR, other_asset),
        "sender": (office.treasury, payee),
    }
    for option, (old, new) in changes.items():
        line = office.second.replace(old, new)
        Path("approval.json").write_text(original)
        assert f"--{option} is {new} here, but {old} in the approval" in command(line, 2).err
        # The file's own statement proves nothing.
        Path("approval.json").write_text(original.replace(old, new))
        assert "does not fit" in command(line, 2).err
    Path("approval.json").write_text(original)
    assert "is not a signer" in command(office.line("chu", "--approval approval.json"), 2).err
    assert "leave out --cosigner and --at" in command(f"{office.second} --at 1h", 2).err
    assert not proxy.bodies(BATCH)


def test_damaged_approval_is_refused(office: Office, proxy: Proxy) -> None:
    office.approve()
    original = Path("approval.json").read_bytes()
    ben = office.keys["ben"].public_key.hex()
    edits: list[Callable[[Any], object]] = [
        lambda it: it["anchor"].update(nonce="0" * 16),
        lambda it: it["anchor"].update(signatures=["0" * 128]),
        lambda it: it["lines"][office.run.payees[1]].update(signatures=["ab" * 64]),
        lambda it: it["lines"][office.run.payees[1]].update(signatures=[]),
        lambda it: it.update(until_ms=it["until_ms"] + 1),
        lambda it: it.update(signed_by=[]),
        lambda it: it.update(signed_by=[ben]),
        lambda it: it.update(signed_by=["ab" * 32]),
        lambda it: it["signers"].append("ab" * 32),
        lambda it: it.update(operations=[]),
        lambda it: it.pop("anchor"),
    ]
    for edit in edits:
        Path("approval.json").write_bytes(original)
        edit_approval(edit)
        assert "damaged" in command(office.second, 2).err
    for content in (b"", original[:-20], original.replace(b"issuer", b"\xff"), b"[" * 100_000):
        Path("approval.json").write_bytes(content)
        assert "damaged" in command(office.second, 2).err
    assert not proxy.bodies(BATCH)


def test_approval_of_another_chain_is_refused(office: Office, proxy: Proxy) -> None:
    chain_id = office.run.net.client.chain_id()
    proxy.always(
        "/v1/status",
        lambda it: it.forward().edited(lambda status: status.update(chain_id="ab" * 32)),
    )
    office.approve()
    proxy.rule = Incoming.forward
    assert f"the chain (--node or --chain-id) is {chain_id} here" in command(office.second, 2).err
    edit_approval(lambda it: it.update(chain_id=chain_id))
    assert "does not fit" in command(office.second, 2).err
    assert not proxy.bodies(BATCH)


@pytest.mark.parametrize("survived", [0, 1], ids=["anchor", "payments"])
def test_crash_of_the_second_officer_is_safe_to_repeat(
    office: Office, proxy: Proxy, survived: int
) -> None:
    office.approve()

    def crash(request: Incoming) -> None:
        request.target = BATCH  # The node does not wait, so the repeat may find them pending.
        request.forward()
        process.kill()

    proxy.once(BATCH, crash)
    for _ in range(survived):
        proxy.once(BATCH, Incoming.forward)
    with program("-m", "mbi", *office.second.split()) as process:
        assert process.wait(DEADLINE_S) == -9
    proxy.once(BATCH, with_a_new_block(office.run.net))
    assert set(outcomes(mbi_json(office.second))) <= {"paid", "paid_earlier"}
    assert office.run.balances() == [1, 2, 3]


def test_outage_is_safe_to_repeat_with_the_same_approval(office: Office, proxy: Proxy) -> None:
    office.approve()
    proxy.always(BATCH, lambda _: Reply(401, b"blocked"))
    proxy.once(BATCH, Incoming.forward)
    assert outcomes(mbi_json(office.second, 3)) == ["not_sent"] * 3
    proxy.rule = Incoming.forward
    proxy.once(BATCH, with_a_new_block(office.run.net))
    assert outcomes(mbi_json(office.second)) == ["paid"] * 3


def test_nothing_is_signed_after_a_lost_ctrl_c(office: Office, proxy: Proxy) -> None:
    office.approve()
    assert "nothing was paid" in stop_by_lost_ctrl_c(office.second, at="/balances")
    assert not proxy.bodies(BATCH)


def test_failed_line_needs_a_new_approval(office: Office, proxy: Proxy) -> None:
    run = office.run
    newcomer = mbi.Key.generate()
    run.payees[1] = newcomer.address
    run.write([1, 2, 3])
    office.approve()
    assert "new approval under the same --run" in command(office.second, 1).err
    register(run.net, newcomer)
    proxy.once(BATCH, with_a_new_block(run.net))
    assert "new approval under the same --run" in command(office.second, 1).err
    office.approve(out="new.json")
    document = mbi_json(office.line("ben", "--approval new.json"))
    assert outcomes(document) == ["paid_earlier", "paid", "paid_earlier"]


def test_expired_approval_needs_a_new_one(office: Office, proxy: Proxy) -> None:
    office.approve()
    proxy.always(BATCH, refusing("expired"))
    assert "new approval under the same --run" in command(office.second, 1).err
    proxy.once(BATCH, Incoming.forward)
    assert "new approval under the same --run" in command(office.second, 1).err

    def an_hour_later(status: Any) -> None:
        status["now_ms"] += 3_600_000

    proxy.always("/v1/status", lambda it: it.forward().edited(an_hour_later))
    assert "the approval expired at" in command(office.second, 1).err


def test_anchor_is_checked_again_after_the_wait(office: Office, proxy: Proxy) -> None:
    office.approve()
    signers = office.keys["ana"], office.keys["chu"]
    treasury = office.run.net.client.account(*signers, address=office.treasury)

    def anchor_afterwards(request: Incoming) -> Reply:
        reply = request.forward()
        treasury.send(ops.AnchorRecord(reference=f"run/{office.run.name}", document=bytes(32)))
        return reply

    proxy.once(f"/v1/anchors/{office.treasury}", anchor_afterwards)
    assert "has another list" in command(office.second, 1).err
    assert not proxy.bodies(BATCH)


def test_new_approval_of_a_superseded_list_pays_nothing_at_a_node_that_is_behind(
    office: Office, proxy: Proxy
) -> None:
    treasury = office.run.net.client.account(*office.keys.values(), address=office.treasury)
    list_hash = mbi_json(office.line("ana", "--from ben/ben.pem --dry-run"))["list_hash"]
    treasury.send(ops.AnchorRecord(reference=f"run/{office.run.name}", document=list_hash))
    proxy.rule = stopping_now(office.run.net.client)
    treasury.send(ops.AnchorRecord(reference=f"run/{office.run.name}/2", document=bytes(32)))
    office.approve()
    assert "which is superseded" in command(office.second, 1).err
    assert office.run.balances() == [0, 0, 0]


def test_reused_approval_pays_nothing_until_the_node_has_a_new_block(
    office: Office, proxy: Proxy
) -> None:
    net = office.run.net
    office.approve()
    proxy.always(BATCH, lambda _: Reply(401, b"blocked"))
    proxy.once(BATCH, Incoming.forward)
    command(office.second, 3)
    old_status = Incoming(net.urls[0], "/v1/status", {}, b"").forward()
    lagging = stopping_now(net.client)
    treasury = net.client.account(*office.keys.values(), address=office.treasury)
    treasury.send(ops.AnchorRecord(reference=f"run/{office.run.name}/2", document=bytes(32)))

    def stalled(request: Incoming) -> Reply | None:
        if request.path == "/v1/status":
            return old_status.edited(
                lambda it: it.update(now_ms=net.client.get(request.path)["now_ms"])
            )
        reply = lagging(request)
        assert reply is not None
        reply.headers["MBI-Height"] = old_status.headers["MBI-Height"]
        return reply

    def catch_up(request: Incoming) -> Reply | None:
        proxy.rule = Incoming.forward
        return with_a_new_block(net)(request)

    proxy.rule = stalled
    with pytest.MonkeyPatch.context() as patch:  # --timeout would also limit each request.
        patch.setattr("mbi.cli.tx.pay_run.paying.NEW_BLOCK_WAIT_S", 1)
        assert "could hide a correction" in command(office.second, 3).err
    proxy.once(BATCH, catch_up)
    assert "which is superseded" in command(office.second, 1).err
    assert office.run.balances() == [0, 0, 0]


def test_approval_signs_the_memos_of_the_list(office: Office) -> None:
    run = office.run
    memos = ["May", "", "Café"]
    run.write([1, 2, 3], memos)
    office.approve()
    lines = mbi_json(office.second)["lines"]
    assert [run.net.client.wait(line["transaction_id"])["memo"] or "" for line in lines] == memos


def test_correction_takes_two_commands(office: Office, payee: str) -> None:
    run = office.run
    run.payees[1] = mbi.Key.generate().address
    run.write([1, 2, 3])
    office.approve()
    assert "revision" not in json.loads(Path("approval.json").read_text())  # As in release 0.3.0.
    command(office.second, 1)
    first_list = Path("wages.csv").read_text()

    run.payees[1] = payee
    run.write([1, 2, 3])
    first = office.line("ana", f"{office.cosigner('ben')} --out new.json")
    assert "--revision 2" in command(first, 1).err
    shown = command(f"{first} --revision 2").err
    assert "cannot be withdrawn, and are valid in every block" in shown
    assert "he adds --revision 2" in shown
    second = office.line("ben", "--approval new.json")
    assert "--revision is 1 here, but 2 in the approval" in command(second, 2).err
    assert "--revision is 3 here, but 2 in" in command(f"{second} --revision 3", 2).err
    original = Path("new.json").read_text()
    Path("new.json").write_text(original.replace('"revision": 2', '"revision": 3'))
    assert "anchor does not fit" in command(f"{second} --revision 3", 2).err
    Path("new.json").write_text(original)
    assert run.balances() == [1, 0, 3]
    command(f"{second} --revision 2")
    command(second)
    assert run.balances() == [1, 2, 3]

    Path("wages.csv").write_text(first_list)
    assert "revision 1, which is superseded" in command(office.second, 1).err


def test_line_that_a_firewall_refuses_does_not_stop_an_approval(
    office: Office, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mbi.cli.tx.pay_run.paying.BATCH_LINES", 2)
    office.run.write([1, 2, 3], memos=["1 OR 1=1", "", ""])
    office.approve()
    proxy.always(BATCH, firewall(b"1=1"))
    assert outcomes(mbi_json(office.second, 4)) == ["unknown", "paid", "paid"]


def remove_key(office: Office, name: str) -> None:
    others = [key for other, key in office.keys.items() if other != name]
    weights = [ops.KeyWeight(public_key=key.public_key, weight=1) for key in others]
    treasury = office.run.net.client.account(*others, address=office.treasury)
    treasury.send(ops.SetKeys(keys=weights, transfer_threshold=2, admin_threshold=2))


def test_removed_key_is_named(office: Office) -> None:
    ana = office.keys["ana"].public_key.hex()
    office.approve()
    office.approve(office.cosigner("chu"), out="three.json")
    command(office.line("ben", f"{office.cosigner('ana')} {office.cosigner('chu')} --out b.json"))
    command(f"tx give-up a --sender {office.treasury} --out draft.json")
    sign = "tx sign {0} --key-dir {1} --from {1} --yes --out {1}.json"
    command(f"{sign.format('draft.json', 'ana')} {office.cosigner('ben')}")
    remove_key(office, "ana")

    for line in (office.second, office.line("chu", "--approval b.json")):
        error = command(line, 1).err
        assert f"key {ana}" in error
        assert "must sign a new approval" in error
    again = office.line("ana", f"{office.cosigner('ben')} --out again.json")
    assert f"{ana} is not, or no longer, a key" in command(again, 1).err
    shown = " ".join(command(sign.format("ana.json", "ben")).err.split())
    assert f"{ana} signed, not a key of the sender" in shown
    assert f"removed or never had the key {ana}" in shown

    command(office.line("ben", "--approval three.json --out next.json"))
    shown = " ".join(command(office.line("chu", "--approval next.json")).err.split())
    assert f"{ana} signed, not a key of the sender" in shown
    assert office.run.balances() == [1, 2, 3]


def test_approval_that_is_too_large_for_the_list_is_not_decoded(office: Office) -> None:
    office.approve()
    with Path("approval.json").open("a") as file:
        file.write(" " * 2_000_000)
    assert "too large to be an approval of your list" in command(office.second, 2).err


def test_officers_give_up_a_line_whose_outcome_is_unknown(office: Office, proxy: Proxy) -> None:
    run = office.run
    run.write([1, 2, 3], memos=["", "1 OR 1=1", ""])
    office.approve()
    proxy.always(BATCH, firewall(b"1=1"))
    command(suggested_give_up(command(office.second, 4).err))
    (draft,) = Path().glob("give-up-*.json")
    assert "gives up" in command(f"tx build burn --asset {MYR} --amount 1 --add-to {draft}", 2).err
    sign = "tx sign {0} --key-dir {1} --from {1} --yes --out {1}.json"
    command(f"{sign.format(draft, 'ana')} {office.cosigner('ben')}")
    shown = " ".join(command(sign.format("ana.json", "ben")).err.split())
    assert f"for ever sender {office.treasury} idempotency key {run.key(1)}" in shown
    assert f"the key {run.key(1)} of {office.treasury} has" in command("tx submit ben.json").out


def test_missing_officer_is_reported_once_before_signing(office: Office, proxy: Proxy) -> None:
    stranger = f"--cosigner {mbi.Key.generate().public_key.hex()} --out approval.json"
    give_up = f"tx give-up a --sender {office.treasury} --key-dir ana --from ana --yes"
    for line in (*(office.line("ana", it) for it in ("", "--dry-run", stranger)), give_up):
        error = mbi_json(line, 1)["error"]
        assert error["reason"] == "insufficient_signatures"
        assert "a weight of 2, its transfer threshold" in error["detail"]
    assert not proxy.bodies(BATCH)
    assert not Path("approval.json").exists()
    command(office.line("ana", "--from ben/ben.pem"))
    assert office.run.balances() == [1, 2, 3]


def test_first_officer_cannot_approve_for_her_own_account_by_mistake(office: Office) -> None:
    line = f"{office.run.line} --sender alice --yes {office.cosigner('ben')} --out approval.json"
    assert "with --sender" in command(line, 1).err
    assert not Path("approval.json").exists()


def test_key_that_is_given_up_needs_no_draft(net: Devnet) -> None:
    alice = net.account("alice")
    alice.give_up("no-draft")
    assert mbi_json(f"tx give-up no-draft --sender {alice.address} --out draft.json")["is_given_up"]
    assert not Path("draft.json").exists()
