"""What a command says and returns if it cannot report an outcome. Nothing may invite a repeat."""

import io
import json
import os
import re
import shlex
import socket
from contextlib import closing, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import IO

import pytest
from msgspec.structs import replace

from ledger.genesis import Genesis, chain_id, genesis_json
from mbi import Client, Key, OutcomeUnknown, Unreachable, cli
from mbi.results import Json
from tests.support.genesis import make_genesis
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import (
    ID,
    LOOKUP,
    NO_RESPONSE,
    NOT_READY,
    SUBMIT,
    FakeNode,
    problem,
    too_many_requests,
)

pytestmark = pytest.mark.usefixtures("keys", "node")

TRANSFER = "transfer --to alice --asset issuer/MYR --amount 1"
SEND = f"tx op {TRANSFER} --from alice"
INVITATION = re.compile("try again|increase the timeout|is safe")
ONLY_IF_FAILED = "only if the following command shows that the transaction failed or expired"
FILE_IS_SAFE = "submitting the same signed file again is safe"
KEY_IS_SAFE = "repeating it with the same idempotency key is safe"


def unknown_outcome(line: str) -> str:
    """Return the message of a command that exits with code 4, after checking how it begins."""
    error = mbi_json(line, 4)["error"]
    detail: str = error["detail"]
    assert detail.startswith(f"the outcome of transaction {error['transaction_id']} is unknown: ")
    return detail


def write_signed_file() -> Path:
    mbi(f"tx build {TRANSFER} --out draft.json")
    mbi("tx sign draft.json --from alice --yes --out signed.json")
    return Path("signed.json")


def make_duplicate(node: FakeNode, original_id: str = ID) -> None:
    """Make the node respond that another transaction of alice has carried out each request."""
    node.documents[SUBMIT] |= {"status": "duplicate", "original_id": original_id}
    alice = mbi_json("keys show alice")
    keys = [{"public_key": alice["public_key"]}]
    node.documents[f"/v1/accounts/{alice['address']}"] = {"account": {"keys": keys}}


def unwritable() -> IO[str]:
    """Return a stream on which the operating system refuses every write, as on a full disk."""
    read_only = io.FileIO(os.open(os.devnull, os.O_RDONLY), "w")
    return io.TextIOWrapper(read_only, encoding="utf-8", write_through=True)


def run_without_stdout(line: str, code: int) -> str:
    """Run a command whose result cannot be written, and return the last line of its stderr."""
    with unwritable() as out, redirect_stdout(out), redirect_stderr(io.StringIO()) as err:
        assert cli.run(shlex.split(line)) == code
    return err.getvalue().splitlines()[-1]


# --- Lost responses -------------------------------------------------------------------------------


def test_timeout_suggests_no_second_attempt() -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as server:
        client = Client(f"http://127.0.0.1:{server.getsockname()[1]}", timeout=0.05, retry=False)
        with client, pytest.raises(Unreachable, match="did not respond") as caught:
            client.get(LOOKUP)
    assert not INVITATION.search(str(caught.value))


def test_sdk_says_how_to_find_the_outcome(node: FakeNode, keys: Path) -> None:
    node.documents[SUBMIT] = NO_RESPONSE
    alice = Key.load(keys / "alice.pem")
    with Client(node.url, retry=False) as client, pytest.raises(OutcomeUnknown) as caught:
        client.account(alice).pay(alice.address, "1.00", "issuer/MYR")
    assert str(caught.value).endswith("first find out its outcome with Client.wait")
    assert not INVITATION.search(str(caught.value))


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (NO_RESPONSE, "closed the connection"),
        (problem(500, "internal_error"), "internal_error"),
        ({"status": "unknown", "code": "pruned"}, "pruned"),
        ({"id": ID, "status": "finalized"}, "not about the submitted transaction"),
        ({"status": "pending"}, "its status is pending after"),
    ],
    ids=["lost", "internal error", "pruned", "another id", "pending"],
)
def test_error_has_the_subject_then_the_cause_and_then_the_advice(
    node: FakeNode, response: object, cause: str
) -> None:
    node.documents[SUBMIT] = response
    detail = unknown_outcome(f"{SEND} --wait --timeout 0.01")
    command = r"mbi tx wait [0-9a-f]{64}( --node ARCHIVE_URL)?"
    assert re.search(f"{cause}.*{ONLY_IF_FAILED}: .*{command}$", detail)
    assert ("ARCHIVE_URL" in detail) == (cause == "pruned")
    assert not INVITATION.search(detail)
    assert detail.count("the outcome of") == 1
    assert "may have taken effect" not in detail


def test_advice_fits_the_input(node: FakeNode) -> None:
    node.documents[SUBMIT] = NO_RESPONSE
    assert FILE_IS_SAFE in unknown_outcome(f"tx submit {write_signed_file()}")
    assert ONLY_IF_FAILED in unknown_outcome("tx submit draft.json --from alice --yes")
    assert KEY_IS_SAFE in unknown_outcome(f"{SEND} --idempotency-key invoice-1")
    assert "makes a new transaction each time" in " ".join(mbi("tx submit --help").out.split())


@pytest.mark.parametrize("source", ["file", "deleted file", "pipe"])
def test_standard_input_is_safe_to_submit_again_only_from_a_saved_file(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    node.documents[SUBMIT] = NO_RESPONSE
    signed = write_signed_file()
    if source == "pipe":
        descriptor, write_end = os.pipe()
        os.write(write_end, signed.read_bytes())
        os.close(write_end)
    else:
        descriptor = os.open(signed, os.O_RDONLY)
    if source == "deleted file":
        signed.unlink()
    with open(descriptor, encoding="utf-8") as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        detail = unknown_outcome("tx submit -")
    assert (FILE_IS_SAFE if source == "file" else ONLY_IF_FAILED) in detail


@pytest.mark.parametrize("response", [NO_RESPONSE, NOT_READY], ids=["lost", "no quorum"])
def test_unconfirmed_move_of_the_clock_says_how_to_read_the_clock(
    node: FakeNode, response: bytes
) -> None:
    node.documents["/dev/clock"] = response
    error = mbi_error(f"localnet advance 2040-01-01T00:00Z --node {node.url}", 4)
    assert re.search(f"to 2040-01-01.*do not repeat.*`now`.*mbi status --node {node.url}$", error)
    assert not INVITATION.search(error)


def test_lost_registration_is_safe_to_repeat(node: FakeNode) -> None:
    node.documents["/dev/faucet"] = NO_RESPONSE
    assert mbi_error("account new mary", 4).endswith("it is safe to repeat this command\n")
    node.documents["/dev/faucet"] = {"outcome": {"id": ID, "status": "pending"}}
    assert unknown_outcome("account new mary").endswith("it is safe to repeat this command")


# --- Rate limits ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "code", ["rate_limited", "too_many_connections", "sender_quota", "too_many_rejections"]
)
def test_rate_limited_repeat_is_not_taken_for_a_failed_payment(node: FakeNode, code: str) -> None:
    signed = write_signed_file()
    alice = mbi_json("keys show alice")["address"]
    for path, line in [
        (SUBMIT, f"tx submit {signed}"),
        (f"/v1/idempotency-keys/{alice}", f"{SEND} --idempotency-key invoice-1"),
        ("/v1/status", f"tx submit {signed}"),
    ]:
        node.documents[path] = too_many_requests(code)
        error = mbi_json(line, 3)["error"]
        assert (error["exit_code"], error["code"], error["reason"]) == (3, "api_problem", code)


@pytest.mark.parametrize("line", [f"tx wait {ID}", f"tx status {ID}"])
def test_rate_limited_lookup_leaves_the_outcome_unknown(node: FakeNode, line: str) -> None:
    node.documents[LOOKUP] = too_many_requests("rate_limited")
    assert "rate_limited" in unknown_outcome(line)


# --- Looking a transaction up ---------------------------------------------------------------------


@pytest.mark.parametrize("first_height", [0, 5])
def test_unknown_transaction_may_still_succeed(node: FakeNode, first_height: int) -> None:
    node.documents[LOOKUP] |= {"status": "unknown", "first_height": first_height}
    node.documents[LOOKUP]["first_time_ms"] = 1
    for option in ("", "--json"):
        warnings = mbi(f"tx status {ID} {option}", 4).err
        assert re.match("the node has no record .* rejected .* had the reason", warnings)
        assert re.search(f"\nwarning: .*may still succeed.*mbi tx wait {ID}\n", warnings)
        assert ("ask an archive" if first_height else "only the old chain knows") in warnings
    advice = unknown_outcome(f"tx wait {ID} --timeout 0.01")
    assert "signed file again if you have one (never the draft)" in advice
    assert "if the transaction had an idempotency key" in advice


@pytest.mark.parametrize("first_height", [0, 5])
def test_transaction_that_never_arrived_counts_as_expired_only_with_the_whole_history(
    node: FakeNode, first_height: int
) -> None:
    node.documents[LOOKUP] |= {"status": "unknown", "first_height": first_height}
    node.documents[LOOKUP]["first_time_ms"] = 1
    advice = unknown_outcome(f"tx wait {ID} --timeout 0.01")
    next_step = "Sign it again, with the same idempotency key"
    assert bool(re.search(next_step, advice)) == (first_height == 0)
    assert ("`mbi tx decode` prints" in advice) == (first_height == 0)
    assert "ten minutes" not in advice


def test_permission_to_sign_again_comes_last_and_has_all_its_conditions(node: FakeNode) -> None:
    node.documents[LOOKUP] |= {"status": "unknown", "first_height": 0, "first_time_ms": 10**12}
    url_with_password = node.url.replace("://", "://app:hunter2@")
    advice = unknown_outcome(f"tx wait {ID} --timeout 0.01 --node {url_with_password}")
    parts = [
        "This node's latest block is dated",
        "Unless the expiry is earlier, ask again later",
        "only the old chain knows",
        "Sign it again",
        "only if all of this is true",
        "its expiry is earlier than that block",
        "its id is exact",
        f"it was signed for the network at {node.url};",
        "no old chain has executed it",
    ]
    assert re.search(".*".join(map(re.escape, parts)), advice)


@pytest.mark.parametrize("line", [f"tx wait {ID} --timeout 0.01", f"tx status {ID}"])
def test_warning_about_an_export_names_the_latest_expiry(node: FakeNode, line: str) -> None:
    node.documents[LOOKUP] |= {"status": "unknown", "first_height": 0, "first_time_ms": 10**12}
    message = mbi(line, 4).err
    assert "this chain began at 2001-09-09T01:46:40.000Z" in message
    assert "can be as late as 2001-09-09T01:56:40.000Z" in message


@pytest.mark.parametrize("line", [f"tx wait {ID}", f"tx status {ID}"])
def test_only_a_proven_development_network_lacks_the_warning_about_an_export(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    def is_warned(chain: Genesis, served: bytes | Json) -> bool:
        node.status |= {"dev": True, "chain_id": chain_id(chain).hex()}
        node.documents["/v1/genesis"] = served
        return "old chain" in mbi(line, 4).err

    node.documents[LOOKUP] |= {"status": "unknown", "first_height": 0, "first_time_ms": 10**12}
    monkeypatch.setattr("mbi.cli.tx.outcomes.WAIT_TIMEOUT_S", 0.01)
    development = make_genesis()
    production = replace(development, dev=False)
    assert not is_warned(development, json.loads(genesis_json(development)))
    assert is_warned(production, json.loads(genesis_json(development)))
    assert is_warned(production, json.loads(genesis_json(production)))
    assert is_warned(development, problem(500, "internal_error"))


@pytest.mark.parametrize(
    "line", [f"tx wait {ID}", f"tx status {ID}", f"{SEND} --idempotency-key a"]
)
def test_refused_lookup_is_not_taken_for_a_failed_transaction(node: FakeNode, line: str) -> None:
    make_duplicate(node)
    node.documents[LOOKUP] = problem(500, "internal_error")
    assert unknown_outcome(line).endswith(f"mbi tx wait {ID}")


def test_malformed_id_is_not_taken_for_a_failed_transaction() -> None:
    assert "64 lower-case hex digits" in mbi_error(f"tx status {ID[:-1]}")


def test_node_cannot_put_its_text_into_the_command_for_the_original(node: FakeNode) -> None:
    make_duplicate(node, original_id="or sign it again")
    assert "tx wait" not in run_without_stdout(f"{SEND} --idempotency-key a", 2)


# --- Output that cannot be written ----------------------------------------------------------------


@pytest.mark.parametrize("option", ["", "--json"])
@pytest.mark.parametrize(
    ("line", "status"),
    [
        (f"{SEND} --no-wait", "pending"),
        (SEND, "finalized"),
        (f"tx wait {ID}", "finalized"),
        (f"tx status {ID}", "finalized"),
        (f"tx status {ID}", "pending"),
    ],
)
def test_unwritten_success_exits_with_4(
    node: FakeNode, line: str, status: str, option: str
) -> None:
    node.documents[LOOKUP]["status"] = node.documents[SUBMIT]["status"] = status
    error = run_without_stdout(f"{line} {option}", 4)
    assert re.search(r"transaction (\w{64}) .*could not be written.*mbi tx wait \1$", error)


def test_unwritten_replay_names_the_original(node: FakeNode) -> None:
    make_duplicate(node)
    error = run_without_stdout(f"{SEND} --idempotency-key invoice-1", 4)
    assert re.search(f"transaction {ID} .*{KEY_IS_SAFE}.*mbi tx wait {ID}$", error)


def test_unwritten_move_of_the_clock_exits_with_4(node: FakeNode) -> None:
    node.documents["/dev/clock"] = {"now_ms": 1, "height": 8}
    assert "do not repeat" in run_without_stdout("localnet advance 30d", 4)


@pytest.mark.parametrize("line", [f"tx wait {ID}", "tx submit signed.json"])
def test_unwritten_progress_exits_with_4(node: FakeNode, line: str) -> None:
    write_signed_file()
    node.documents[LOOKUP]["detail"] = "no quorum"
    with unwritable() as err, redirect_stderr(err):
        assert cli.run(shlex.split(line)) == 4


@pytest.mark.parametrize("option", ["", "--json"])
@pytest.mark.parametrize("line", [f"{SEND} --wait", f"tx wait {ID}", f"tx status {ID}"])
def test_unwritten_failure_still_exits_with_1(node: FakeNode, line: str, option: str) -> None:
    for path in (LOOKUP, SUBMIT):
        node.documents[path] |= {"status": "expired", "code": "expired"}
    run_without_stdout(f"{line} {option}", 1)
