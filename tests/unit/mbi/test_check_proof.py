"""The proof checker: it accepts what was proved once for ever, and nothing that says otherwise.

All files are made from the stored ones (``tests/vectors/proofs.json``), which lead through three
changes of the validator set; what a traitor could sign is signed with the keys of the members.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from struct import pack
from typing import Any, Final

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mbi.cli import check_proof as checker
from mbi.cli.check_proof import ProofRejected, check_proof, tagged_hash, verify_finalization
from node.proofs import sealed
from tests.source_rules import Source
from tests.vectors.build_proofs import FILE
from tests.world.genesis import consensus_key, names

STORED: Final = json.loads(FILE.read_text())
CHAIN_ID: Final = bytes.fromhex(STORED["chain_id"])
VALIDATORS: Final = [msgpack.unpackb(bytes.fromhex(item)) for item in STORED["validators"]]
CHECKPOINTS: Final = {
    int(text.partition(":")[0]): bytes.fromhex(text.partition(":")[2])
    for text in STORED["checkpoints"]
}
TRANSACTION, PRESENT, ABSENT = (
    bytes.fromhex(STORED[name]) for name in ("transaction", "present", "absent")
)
KEYS: Final = {
    key.public_key: key for name in names(9, 9) for n in (0, 1) for key in [consensus_key(name, n)]
}
CHANGES, CERTIFIED, CERTIFICATE, HISTORY_PATH, HEADER, CLAIM = 2, 3, 4, 5, 6, 7
"""Places of the fields in a file."""

Edit = Callable[[list[Any]], object]


def check(data: bytes, checkpoints: dict[int, bytes] = CHECKPOINTS) -> dict[str, Any]:
    facts: dict[str, Any] = check_proof(data, CHAIN_ID, VALIDATORS, checkpoints)
    return facts


def edited(edit: Edit, data: bytes = TRANSACTION) -> bytes:
    """Return a file with something changed, and a closing digest that fits."""
    file = msgpack.unpackb(data)
    edit(file)
    return sealed(msgpack.packb(file))


def step_of(data: bytes, checkpoints: dict[int, bytes] = CHECKPOINTS) -> str:
    """Return the name of the step at which a file is refused."""
    with pytest.raises(ProofRejected) as caught:
        check(data, checkpoints)
    return str(caught.value).partition(":")[0]


def finalization(
    header: list[Any],
    members: list[Any],
    signers: set[int] | None = None,
    *,
    kind: int = 3,
    view: int | None = None,
) -> list[Any]:
    """Return a certificate over a header that members sign, by default all of them."""
    chosen = set(range(len(members))) if signers is None else signers
    epoch, at = header[1], header[3] if view is None else view
    block = tagged_hash("MBI-HEAD-v1", CHAIN_ID, msgpack.packb(header))
    vote = pack(">16s32sQQBQ32s", b"MBI-VOTE-v1", CHAIN_ID, epoch, at, kind, at - 1, block)
    bitmap = sum(1 << i for i in chosen).to_bytes(-(-len(members) // 8), "little")
    signatures = b"".join(KEYS[members[i][3]].sign(vote) for i in sorted(chosen))
    return [2, kind, epoch, at, [at - 1, block], bitmap, signatures]


class TestWhatIsProved:
    def test_a_transaction_with_its_outcome(self) -> None:
        facts = check(TRANSACTION)
        assert (facts["id"].hex(), facts["code"]) == (STORED["transaction_id"], "ok")
        assert facts["height"] < facts["certified_by_height"]
        assert (facts["set_changes"], facts["checkpoints"]) == (3, STORED["checkpoints"])

    def test_what_a_key_held_and_that_another_held_nothing(self) -> None:
        present, absent = check(PRESENT), check(ABSENT)
        assert (present["key"].hex(), present["present"]) == (STORED["present_key"], True)
        assert msgpack.unpackb(present["value"])[0] == 4096
        assert (absent["key"].hex(), absent["present"]) == (STORED["absent_key"], False)
        assert absent["value"] is None


class TestDamage:
    @pytest.mark.parametrize("data", [TRANSACTION, PRESENT, ABSENT])
    def test_every_flipped_byte_is_noticed(self, data: bytes) -> None:
        for position in range(len(data)):
            flipped = bytearray(data)
            flipped[position] ^= 1
            assert step_of(bytes(flipped)) == "light_damaged_proof"

    def test_a_digest_put_right_does_not_help(self) -> None:
        """A leaf proves all keys up to the next one absent: such a change is true, and says so."""
        for data, said in ((TRANSACTION, "id"), (PRESENT, "value"), (ABSENT, "")):
            facts = check(data)
            for position in range(0, len(data) - 34, 23):
                flipped = bytearray(data)
                flipped[position] ^= 4
                try:
                    other = check(sealed(bytes(flipped)))
                except ProofRejected:
                    continue
                assert said != "id"
                assert not other["present"]
                assert other["key"] != facts["key"]

    @pytest.mark.parametrize("cut", [0, 1, 33, 100, -1])
    def test_a_cut_file_is_refused(self, cut: int) -> None:
        assert step_of(TRANSACTION[:cut]) == "light_damaged_proof"
        assert step_of(sealed(TRANSACTION[:cut])) == "light_damaged_proof"

    def test_a_longer_file_is_refused(self) -> None:
        longer = TRANSACTION[:-34] + b"\xc0" + TRANSACTION[-34:]
        assert step_of(sealed(longer)) == "light_damaged_proof"


def next_set(file: list[Any], epoch: int) -> list[Any]:
    """Return the members that vote in an epoch."""
    members: list[Any] = file[CHANGES][epoch - 1][2]
    return members


def end_without_a_next_set(file: list[Any]) -> None:
    change = file[CHANGES][1]
    change[0][15] = bytes(32)
    change[1] = finalization(change[0], next_set(file, 1))


def certify(**options: Any) -> Edit:
    def edit(file: list[Any]) -> None:
        file[CERTIFICATE] = finalization(file[CERTIFIED], next_set(file, 3), **options)

    return edit


def put(value: Any, *places: int) -> Edit:
    def edit(file: list[Any]) -> None:
        *way, last = places
        for place in way:
            file = file[place]
        file[last] = value

    return edit


def lengthen(part: list[Any], place: int, size: int) -> None:
    part[place] += bytes(size)


def forge_a_signature(file: list[Any]) -> None:
    *body, signatures = msgpack.unpackb(file[CLAIM][1])
    file[CLAIM][1] = msgpack.packb([*body, [bytes(64) for _ in signatures]])


@pytest.mark.parametrize(
    ("edit", "step"),
    [
        (put(2, 0), "light_damaged_proof"),
        (lambda file: file[CHANGES].clear(), "light_foreign_header"),
        (lambda file: file[CHANGES].pop(0), "light_foreign_header"),
        (lambda file: file[CHANGES].pop(1), "light_foreign_header"),
        (lambda file: file[CHANGES].pop(2), "light_foreign_header"),
        (lambda file: file[CHANGES].reverse(), "light_foreign_header"),
        (end_without_a_next_set, "light_not_a_boundary"),
        (lambda file: file[CHANGES][1][2].pop(), "light_wrong_members"),
        (lambda file: file[CHANGES][1][2].reverse(), "light_wrong_members"),
        (put(bytes(32), CERTIFIED, 14), "light_not_finalized"),
        (lambda file: put(file[CHANGES][2][1], CERTIFICATE)(file), "light_not_finalized"),
        (certify(kind=1), "light_not_finalized"),
        (certify(view=99), "light_not_finalized"),
        (lambda file: lengthen(file[CERTIFICATE], 5, 1), "light_not_finalized"),
        (lambda file: lengthen(file[CERTIFICATE], 6, 64), "light_not_finalized"),
        (put([], HISTORY_PATH), "light_not_executed"),
        (put(99, HEADER, 2), "light_not_executed"),
        (put(99, HEADER, 3), "light_not_executed"),
        (put(bytes(32), CLAIM, 6), "light_not_executed"),
        (put(bytes(32), HEADER, 7), "invalid_proof"),
        (put(bytes(32), CLAIM, 2, 0), "invalid_proof"),
        (put(1, CLAIM, 3), "invalid_proof"),
        (forge_a_signature, "invalid_proof"),
    ],
)
def test_the_step_that_fails_is_named(edit: Edit, step: str) -> None:
    assert step_of(edited(edit)) == step


def test_the_empty_key_is_no_key_of_the_state() -> None:
    """Its leaf exists, so that what is absent below the smallest key can be proved."""
    assert step_of(edited(put(b"", CLAIM, 1), ABSENT)) == "invalid_proof"


@pytest.mark.parametrize(("government", "commercial"), [(2, 2), (1, 4), (6, 2), (0, 3)])
def test_exactly_a_quorum_finalises(government: int, commercial: int) -> None:
    """Every set of signers, under the rule written once more: two thirds, half of each chamber."""
    members = [
        [name, name, 1 if name.startswith("gov") else 2, consensus_key(name).public_key, b""]
        for name in names(government, commercial)
    ]
    header = msgpack.unpackb(TRANSACTION)[CERTIFIED]
    for mask in range(1 << len(members)):
        signers = {place for place in range(len(members)) if mask >> place & 1}
        of_government = len([place for place in signers if place < government])
        certificate = finalization(header, members, signers)
        if (
            3 * len(signers) > 2 * len(members)
            and 2 * of_government >= government
            and 2 * (len(signers) - of_government) >= commercial
        ):
            assert verify_finalization(CHAIN_ID, header, certificate, members) == certificate[4][1]
        else:
            with pytest.raises(ProofRejected, match="light_not_finalized: no quorum"):
                verify_finalization(CHAIN_ID, header, certificate, members)


class TestCheckpoints:
    def test_a_chain_that_opened_an_epoch_otherwise_is_refused(self) -> None:
        for epoch in range(4):
            wrong = CHECKPOINTS | {epoch: bytes(32)}
            assert step_of(TRANSACTION, wrong) == "light_checkpoint_mismatch"

    def test_a_chain_that_ends_before_a_checkpoint_is_refused(self) -> None:
        assert step_of(TRANSACTION, {4: bytes(32)}) == "light_checkpoint_mismatch"


class TestHostileFiles:
    def file(self, middle: bytes) -> bytes:
        """Return a file that is right at both ends."""
        return sealed(b"\x99\x01\xc4\x20" + CHAIN_ID + middle + b"\xc4\x20" + bytes(32))

    @given(st.binary(max_size=200))
    def test_bytes(self, middle: bytes) -> None:
        assert step_of(self.file(middle)) == "light_damaged_proof"

    @settings(max_examples=20, deadline=None)
    @given(st.recursive(st.none() | st.integers(-(2**63), 2**64 - 1) | st.binary(), st.lists))
    def test_values_in_the_place_of_any_other(self, value: Any) -> None:
        """A replaced value is rejected unless it is another encoding of the same value."""
        places = [(place,) for place in range(2, 8)]
        for way in (*places, *((place, inner) for place in (4, 7) for inner in range(7))):
            with contextlib.suppress(ProofRejected):
                assert check(edited(put(value, *way))) == check(TRANSACTION)

    @pytest.mark.parametrize(
        "middle",
        [
            b"\xdd" + b"\xff" * 4 + b"\x90" * 2**23,
            b"\x91" + b"\xdd\x00\x80\x00\x00" + b"\x80" * 2**23,
            b"\x91" * 2**20,
            b"\x91\xc6\xff\xff\xff\xff",
        ],
        ids=["many changes", "many maps", "deep", "long"],
    )
    def test_memory_is_bounded(self, middle: bytes) -> None:
        file = self.file(middle)
        tracemalloc.start()
        try:
            assert step_of(file) in ("light_damaged_proof", "light_foreign_header")
            assert tracemalloc.get_traced_memory()[1] < 4 * len(file) + 2**20
        finally:
            tracemalloc.stop()


class TestAlone:
    """An auditor reads this one file, copies it and runs it without the project."""

    SOURCE = Path(checker.__file__)

    def test_imports_nothing_from_the_project(self) -> None:
        text = self.SOURCE.read_text()
        found = Source("mbi/cli/check_proof.py", text).imports
        known = {*sys.stdlib_module_names, "msgpack", "ed25519_zebra"}
        assert {name.partition(".")[0] for _, name in found} <= known

    def run(self, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
        script = shutil.copy(self.SOURCE, folder)
        command = [sys.executable, "-I", script, *words]
        return subprocess.run(command, capture_output=True, text=True, cwd=folder, check=False)

    def test_it_runs_from_any_folder(self, tmp_path: Path) -> None:
        chambers = ("", "government", "commercial")
        validators = [
            {
                "name": name,
                "organisation": organisation,
                "chamber": chambers[chamber],
                "consensus_key": consensus.hex(),
                "node_key": node.hex(),
            }
            for name, organisation, chamber, consensus, node in VALIDATORS
        ]
        (tmp_path / "genesis.json").write_text(json.dumps({"validators": validators}))
        (tmp_path / "a.proof").write_bytes(TRANSACTION)
        words = ("a.proof", "genesis.json", STORED["chain_id"])
        done = self.run(tmp_path, *words, *STORED["checkpoints"])
        assert json.loads(done.stdout)["id"] == STORED["transaction_id"]
        for wrong in (words[:2], (*words, "5:" + "0" * 64), ("nofile", *words[1:]), (*words, "x")):
            done = self.run(tmp_path, *wrong)
            assert (done.returncode, done.stdout) == (1, "")
            assert "Traceback" not in done.stderr
