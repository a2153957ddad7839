"""Text that a node or a member chose cannot imitate rows, or push a summary off the screen."""

import io
import json
import shlex
import subprocess
import sys
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any, Final

import pytest

from ledger.instruments.accounts import address_of
from ledger.instruments.settlements import AffirmSettlement
from ledger.values import ZERO_DIGEST, format_address
from mbi.cli.bench_output import ProgressDisplay
from mbi.cli.common.base import Session
from mbi.cli.common.confirm import Preview
from mbi.cli.common.output import INDENTATION_MAX, Output, escape_text, node_text, quote_name
from mbi.cli.tx.files import UnsignedTransaction
from mbi.cli.tx.signing import prepare, signed_by
from mbi.cli.tx.submitting import submit_signed
from mbi.errors import ApiProblem, command_line
from mbi.sdk.client import Client
from mbi.sdk.sending.batch import Batch
from mbi.sdk.sending.posting import post
from tests.support.genesis import make_key
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import ID, LOOKUP, SIMULATE, SUBMIT, FakeNode, problem

pytestmark = pytest.mark.usefixtures("keys", "node")

PADDED: Final = "Acme  \u2800powers"
ESCAPED: Final = r"Acme \u0020\u2800powers"
PAYEE: Final = format_address(address_of(make_key("payee").public_key))
TRANSFER: Final = f"transfer --to {PAYEE} --asset issuer/MYR --amount 900000"
SIGN: Final = "tx sign draft.json --from alice --yes --out signed.json"
GIVES: Final = f"  gives  900,000.00 issuer/MYR (90000000 minor units) to {PAYEE}"
FLOODS: Final = ["x" * 9000, "\n" * 9000, " " * 9000, "<" * 9000, "\u4dc0" * 9000]
FLOOD_NAMES: Final = ["letters", "line breaks", "spaces", "brackets", "wide letters"]


@pytest.mark.parametrize(
    ("text", "printed"),
    [
        ("a   b", r"a \u0020\u0020b"),
        ("a \u2800 \u2800b", r"a \u2800 \u2800b"),
        ("a\u3164b\u3000c\xa0d", r"a\u3164b\u3000c\u00a0d"),
        ("a \u200d \ufe0f \u0323 b", r"a \u200d \ufe0f \u0323 b"),
        ("a \u1161 \ud7b0 b", r"a \u1161 \ud7b0 b"),
        ("a\U0001d159b\ue000", r"a\ud834\udd59b\ue000"),
        ("a\n\tb", r"a\u000a\u0009b"),
    ],
)
def test_everything_blank_but_a_single_space_is_escaped(text: str, printed: str) -> None:
    assert escape_text(text) == escape_text(printed) == printed


@pytest.mark.parametrize(
    "name",
    [
        "Bank Rakyat (M) Bhd.",
        "马来西亚 银行",
        "银行",
        "மலேசிய வங்கி க்\u200cஷ",
        "بڠک نڬارا\u200c مليسيا",
    ],
)
def test_an_ordinary_name_is_only_quoted(name: str) -> None:
    assert escape_text(quote_name(name)) == f'"{name}"'


def test_only_one_ascii_word_needs_no_quotes() -> None:
    assert [quote_name(name) for name in ("Acme", 'a"b', "")] == ["Acme", r'"a\"b"', '""']


def test_every_kind_of_output_is_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    output = Output(is_json=False)
    for print_message in (output.text, output.note, output.warn, output.error):
        print_message(PADDED)
    output.fields({PADDED: PADDED, "list": [PADDED]})
    output.table([PADDED], [[PADDED]])
    assert "".join(capsys.readouterr()).count(ESCAPED) == 9


def test_the_benchmarks_own_alignment_is_kept(capsys: pytest.CaptureFixture[str]) -> None:
    ProgressDisplay(Output(is_json=False)).note("    8 in flight:     150 tx/s")
    assert capsys.readouterr().err == "    8 in flight:     150 tx/s\n"


def pasted_argument(message: str, before: str, after: str) -> str:
    """Return the value that a shell reads from the part of a message between two texts."""
    word = message.partition(before)[2].partition(after)[0]
    return subprocess.check_output(["sh", "-c", f"printf %s {word}"], text=True)


@pytest.mark.parametrize("name", ["my  net", "  it's   my '' net  "])
def test_a_suggested_command_works_for_a_path_with_repeated_spaces(name: str) -> None:
    draft = f"{name}.json"
    mbi(f"tx build {TRANSFER} --out {shlex.quote(draft)}")
    error = mbi_error(f"tx decode {shlex.quote(draft)}")
    assert pasted_argument(error, "tx sign ", " --from KEY") == draft

    error = mbi_error(f"localnet status --dir {shlex.quote(name)}")
    assert pasted_argument(error, "localnet init --dir ", "\n") == name

    mbi(f"localnet init --dir {shlex.quote(name)} --validators 1 --observers 0")
    home = f"{name}/nodes/gov-1"
    error = mbi_error(f"node init --home {shlex.quote(home)}")
    assert pasted_argument(error, "node peers --home ", " MEMBER.toml") == home

    key = f"{name}/accounts/alice.pem"
    Path(key).chmod(0o644)
    error = mbi_error(f"keys show {shlex.quote(key)}")
    assert pasted_argument(error, "chmod 600 ", "\n") == key


def test_a_suggested_command_is_escaped_like_all_other_text() -> None:
    printed = escape_text(command_line("keys", "show", PADDED))
    assert printed.endswith(r"keys show 'Acme '' \u2800powers'")


def test_later_lines_of_an_error_keep_a_short_indentation(
    capsys: pytest.CaptureFixture[str],
) -> None:
    Output(is_json=False).error(f"failed:\n  File x\n    call()\n\n{' ' * 200}{PADDED}")
    assert capsys.readouterr().err.splitlines() == [
        "error: failed:",
        "  |   File x",
        "  |     call()",
        "  | ",
        f"  | {' ' * INDENTATION_MAX}{ESCAPED}",
    ]


def test_a_members_name_is_quoted_but_signed_as_it_is() -> None:
    options = "--kind commercial --home h --address h:1 --unencrypted"
    created = mbi_json(f"member new acme --name '{PADDED}' {options}")
    assert created["organisation"]["name"] == PADDED
    assert f'"{ESCAPED}"' in mbi("member show acme.toml").out
    genesis = f"genesis new --network '{PADDED}' --start 2026-01-01 acme.toml --out g.json --yes"
    _, out, err = mbi(f"{genesis} --json")
    assert err.count(f'"{ESCAPED}"') == json.dumps(json.loads(out)["preview"]).count("Acme") == 2
    assert json.loads(out)["preview"]["title"] == f'Genesis of the network "{ESCAPED}"'
    assert json.loads(out)["network"] == json.loads(Path("g.json").read_text())["network"] == PADDED


def test_an_error_in_another_partys_file_is_escaped() -> None:
    Path("draft.json").write_text(json.dumps({PADDED: 1}))
    Path("acme.toml").write_text(f'"{PADDED}" = 1')
    for command in (SIGN, "member show acme.toml"):
        assert ESCAPED in mbi_error(command)


def test_display_names_in_queries_are_quoted(node: FakeNode) -> None:
    node.status["network"] = PADDED
    node.documents["/v1/organisations"] = [{"id": "acme", "name": PADDED}]
    node.documents["/v1/licences"] = [{"holder": "acme", "scope": PADDED}]
    node.documents[f"/v1/attestations/{ID}"] = [{"organisation_name": PADDED, "status": "valid"}]
    holder = {"account": PAYEE, "name": PADDED, "organisation": "acme"}
    holder |= {"amount": "1", "available": "1", "locked": "0"}
    holders = {"items": [holder], "next_cursor": None, "decimals": 2, "supply": "1"}
    node.documents["/v1/assets/issuer/MYR/holders"] = holders | {"height": 1, "time_ms": 1}
    queries = ("organisation list", "licence list", f"attestation show {ID}")
    for command in ("status", "asset holders issuer/MYR", *queries):
        assert f'"{ESCAPED}"' in mbi(command).out
        assert PADDED in mbi(f"{command} --json").out


def test_a_preview_escapes_the_memo_and_the_networks_name(node: FakeNode) -> None:
    node.status["network"] = PADDED
    mbi(f"tx build {TRANSFER} --memo {shlex.quote(PADDED)} --out draft.json")
    _, out, err = mbi(f"{SIGN} --json")
    assert err.count(f'"{ESCAPED}"') == 2
    (general,) = (s for s in json.loads(out)["preview"]["sections"] if s["heading"] == "General")
    assert general["values"]["memo"] == f'"{ESCAPED}"'
    assert mbi_json("tx decode signed.json")["memo"] == PADDED


def test_a_node_chooses_no_label_in_a_preview(node: FakeNode) -> None:
    holding = {"account": "x Summary for you", "asset": "issuer/MYR", "amount": "1", "gives": "5"}
    node.documents[SIMULATE]["changes"] = [{"type": "holding", "before": None, "after": holding}]
    mbi(f"tx build {TRANSFER} --out draft.json")
    shown = mbi(SIGN).err
    assert 'holding "x Summary for you" issuer/MYR' in shown
    assert shown.count("gives") == 1


# --- The summary stays on the screen --------------------------------------------------------------


def last_screen(text: str) -> str:
    """Return the lines that begin within the last 24 rows of a terminal with 80 columns."""
    lines: list[str] = []
    rows = 0
    for line in reversed(text.splitlines()):
        cells = sum(1 if item.isascii() else 2 for item in line)
        rows += max(1, -(-cells // 80))
        if rows > 24:
            break
        lines.insert(0, line)
    return "\n".join(lines)


def test_the_summary_is_just_above_the_fingerprint() -> None:
    mbi(f"tx build {TRANSFER} --out draft.json")
    _, out, err = mbi(f"{SIGN} --json")
    summary = err[err.index("Summary for ") : err.index("Fingerprint:")]
    assert summary.splitlines()[-1] == GIVES
    assert "only the decimals; the rest is signed" in err
    assert json.loads(out)["preview"]["sections"][-1]["heading"].startswith("Summary for ")


def test_a_node_puts_nothing_between_the_operations_and_their_summary(node: FakeNode) -> None:
    mbi(f"tx build set_status --account {PAYEE} --status suspended --out draft.json")
    mbi(f"tx build {TRANSFER} --add-to draft.json")
    node.status["network"] = FLOODS[0]
    holding = {"account": FLOODS[0], "asset": "issuer/MYR", "amount": "1"}
    node.documents[SIMULATE]["changes"] = [{"type": "holding", "before": None, "after": holding}]
    screen = last_screen(mbi(SIGN).err)
    assert "status   suspended" in screen
    assert "set_status (see above)" in screen


@pytest.mark.parametrize("flood", FLOODS, ids=FLOOD_NAMES)
@pytest.mark.parametrize("is_refused", [False, True])
def test_a_nodes_warnings_leave_the_summary_on_the_screen(
    node: FakeNode, flood: str, *, is_refused: bool
) -> None:
    mbi(f"tx build {TRANSFER} --out draft.json")
    node.status |= {"ready": False, "reason": flood, "network": flood}
    node.documents[SIMULATE] |= {"would_succeed": False, "code": flood, "detail": flood}
    if is_refused:
        node.documents[SIMULATE] = problem(400, "invalid", flood)
    shown = mbi(SIGN).err
    assert shown.count("\nwarning: ") == 2
    assert GIVES in last_screen(shown)


def test_a_nodes_warning_gets_no_names_of_keys(node: FakeNode) -> None:
    # A name would lend the warning trust, and would lengthen it after the cut.
    mbi(f"tx build {TRANSFER} --out draft.json")
    alice = mbi_json("keys show alice")["address"]
    node.status |= {"ready": False, "reason": f"Summary for {alice}"}
    assert f"out of date: Summary for {alice}\n" in mbi(SIGN).err


def test_the_reason_for_signing_offline_is_cut(node: FakeNode) -> None:
    mbi(f"tx build {TRANSFER} --out draft.json")
    node.status["chain_id"] = "x" * 9000
    assert "90000000 minor units" in last_screen(mbi(f"{SIGN} --chain-id {ID}").err)


@pytest.mark.parametrize("flood", FLOODS[:2], ids=FLOOD_NAMES[:2])
@pytest.mark.parametrize("outcome", ["rejected", "failed", "duplicate", "finalized", 400, 503])
def test_a_nodes_response_to_a_submission_is_cut(
    node: FakeNode, flood: str, outcome: str | int
) -> None:
    if isinstance(outcome, int):
        node.documents[SUBMIT] = problem(outcome, "not_ready", flood)
    else:
        fields = dict.fromkeys(("code", "detail", "original_id", "height"), flood)
        node.documents[SUBMIT] |= {"status": outcome, **fields}
    _, out, err = mbi(f"tx op {TRANSFER} --from alice", None)
    assert GIVES in last_screen(err + out)


def test_a_node_cannot_erase_the_advice_after_a_lost_response(node: FakeNode) -> None:
    node.documents[SUBMIT] = problem(500, "internal_error", "nothing was paid pin-value=")
    assert "can make it happen twice" in mbi(f"tx op {TRANSFER} --from alice", 4).err


@pytest.mark.parametrize("status", ["pending", "unknown"])
def test_a_node_cannot_erase_the_advice_after_a_wait(node: FakeNode, status: str) -> None:
    node.status |= {"ready": False, "reason": "pin-value="}
    history = {"first_height": 0, "first_time_ms": 0}
    node.documents[LOOKUP] |= {"status": status, "detail": "pin-value=", **history}
    advice = "it may still succeed" if status == "pending" else "only the old chain knows"
    assert advice in mbi(f"tx wait {ID} --timeout 0.01", 4).err


def test_an_error_in_the_check_of_a_claim_is_cut(node: FakeNode) -> None:
    operation = AffirmSettlement(source=None, settlement=ZERO_DIGEST, secret=ZERO_DIGEST)
    draft = UnsignedTransaction((operation,))
    session = Session(is_json=False)
    key = session.keys.open("alice")
    claim = signed_by(session, prepare(session, draft, [key.public_key], None), [key])
    node.documents[SIMULATE] = problem(400, "invalid", FLOODS[1])
    with pytest.raises(ApiProblem) as caught:
        submit_signed(session, claim, wait=False)
    assert len(str(caught.value)) == 512


@pytest.mark.parametrize(("submissions", "exit_code"), [(0, 2), (1, 4)])
def test_a_node_that_changes_its_chain_after_the_summary_is_cut(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, submissions: int, exit_code: int
) -> None:
    client = Client(node.url, chain_id=str(node.status["chain_id"]), retry=False)

    def change_chain_first(batch: Batch) -> Any:
        if len(node.posted[SUBMIT]) == submissions:
            node.status["chain_id"] = FLOODS[1]
        return post(batch)

    monkeypatch.setattr("mbi.sdk.sending.delivery.post", change_chain_first)
    monkeypatch.setattr(Session, "client", lambda _: client)
    monkeypatch.setattr("mbi.sdk.transport.pool.CHECK_INTERVAL_S", 0)
    monkeypatch.setattr("mbi.sdk.sending.delivery.RESUBMIT_INTERVAL_S", 0.01)
    node.documents[SUBMIT] |= {"status": "pending"}
    shown = mbi(f"tx op {TRANSFER} --from alice", exit_code).err
    assert GIVES in last_screen(shown)
    assert ("may have succeeded" in shown) == bool(submissions)


def test_the_reason_for_a_failed_simulation_is_cut(node: FakeNode) -> None:
    node.documents[SIMULATE] |= {"would_succeed": False, "code": "x", "detail": FLOODS[1]}
    assert len(mbi_error(f"tx op {TRANSFER} --from alice --dry-run", 1)) < 600


def test_a_traceback_escapes_a_nodes_text(node: FakeNode) -> None:
    mbi(f"tx build {TRANSFER} --out draft.json")
    node.documents[SIMULATE]["changes"] = [{"type": PADDED + FLOODS[2]}]
    command = [sys.executable, "-m", "mbi", *shlex.split(SIGN)]
    shown = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    assert '\n  File "' in shown
    assert shown.splitlines()[-1].startswith(f"KeyError: '{ESCAPED}")
    assert len(shown.splitlines()[-1]) == 512


def test_a_nodes_text_about_the_original_of_a_duplicate_is_cut(node: FakeNode) -> None:
    node.documents[SUBMIT] |= {"status": "duplicate", "original_id": ID}
    node.documents[LOOKUP] = {"id": FLOODS[0]}
    alice = mbi_json("keys show alice")
    account = {"account": {"keys": [{"public_key": alice["public_key"]}]}}
    for response in (account, problem(400, "invalid", FLOODS[1])):
        node.documents[f"/v1/accounts/{alice['address']}"] = response
        _, out, err = mbi(f"tx op {TRANSFER} --from alice", None)
        assert GIVES in last_screen(err + out)


def test_an_error_in_looking_up_the_original_is_cut(node: FakeNode) -> None:
    node.documents[SUBMIT] |= {"status": "duplicate", "original_id": ID}
    node.documents[LOOKUP] = problem(400, "invalid", FLOODS[1])
    alice = mbi_json("keys show alice")
    account = {"account": {"keys": [{"public_key": alice["public_key"]}]}}
    node.documents[f"/v1/accounts/{alice['address']}"] = account
    assert GIVES in last_screen(mbi(f"tx op {TRANSFER} --from alice", 4).err)


def test_an_error_in_waiting_for_the_window_is_cut(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    show = Preview.show

    def fail_after_the_summary(preview: Preview, output: Output) -> None:
        show(preview, output)
        node.documents["/v1/status"] = problem(400, "invalid", FLOODS[1])

    monkeypatch.setattr(Preview, "show", fail_after_the_summary)
    assert GIVES in last_screen(mbi(f"tx op {TRANSFER} --from alice --at 1h --wait", 1).err)


def test_a_nodes_text_is_cut_after_the_escapes_that_stderr_needs() -> None:
    with redirect_stderr(io.TextIOWrapper(io.BytesIO(), encoding="latin-1")):
        assert len(node_text("\U0001d400" * 200).encode("latin-1", "backslashreplace")) == 512


def test_a_nodes_text_is_cut_only_above_512_characters() -> None:
    assert node_text("x" * 512) == "x" * 512
    assert node_text("x" * 513) == "x" * 509 + "..."


@pytest.mark.parametrize(
    ("path", "document"),
    [
        ("/v1/assets/issuer/MYR", {"asset": {"id": "issuer/MYR", "decimals": 9000}}),
        ("/v1/assets/issuer/MYR", {"asset": {"id": "issuer/MYR", "decimals": -2}}),
        ("/v1/status", {"validity_window_ms": -(10**300)}),
    ],
)
def test_a_node_cannot_stretch_a_number(node: FakeNode, path: str, document: Any) -> None:
    mbi(f"tx build {TRANSFER} --out draft.json")
    node.documents[path] |= document
    assert "use another node" in mbi_error(SIGN, 5)
