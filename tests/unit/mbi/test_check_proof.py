"""The standalone proof checker accepts the stored proofs and rejects damaged or forged ones.

All test files are derived from ``docs/vectors/proofs.json``, whose proofs span three validator set
changes. Forgeries that malicious validators could produce are signed with the validators' keys.
"""

import contextlib
import json
import re
import shutil
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from struct import pack
from typing import Any, Final

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mbi import check_proof as checker
from mbi.check_proof import ProofRejected, check_proof, tagged_hash, verify_finalization
from node.history.proofs import with_checksum
from tests.support.genesis import consensus_key, names
from tests.support.vectors import load
from tools.generate.proofs import FILE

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
"""Indexes of the fields of a proof file."""

Edit = Callable[[list[Any]], object]


def check(data: bytes, checkpoints: dict[int, bytes] = CHECKPOINTS) -> dict[str, Any]:
    facts: dict[str, Any] = check_proof(data, CHAIN_ID, VALIDATORS, checkpoints)
    return facts


def edited(edit: Edit, data: bytes = TRANSACTION) -> bytes:
    """Return a modified proof file with a valid checksum."""
    file = msgpack.unpackb(data)
    edit(file)
    return with_checksum(msgpack.packb(file))


def failure_code(data: bytes, checkpoints: dict[int, bytes] = CHECKPOINTS) -> str:
    """Return the failure code with which the file is rejected."""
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
    """Return a certificate for the header, signed by the given members (default: all)."""
    chosen = set(range(len(members))) if signers is None else signers
    epoch = header[1]
    vote_view = header[3] if view is None else view
    block = tagged_hash("MBI-HEAD-v1", CHAIN_ID, msgpack.packb(header))
    vote = pack(
        ">16s32sQQBQ32s", b"MBI-VOTE-v1", CHAIN_ID, epoch, vote_view, kind, vote_view - 1, block
    )
    bitmap = sum(1 << i for i in chosen).to_bytes(-(-len(members) // 8), "little")
    signatures = b"".join(KEYS[members[i][3]].sign(vote) for i in sorted(chosen))
    return [2, kind, epoch, vote_view, [vote_view - 1, block], bitmap, signatures]


class TestValidProofs:
    def test_transaction_proof_gives_the_outcome(self) -> None:
        facts = check(TRANSACTION)
        assert (facts["id"].hex(), facts["code"]) == (STORED["transaction_id"], "ok")
        assert facts["height"] < facts["certified_by_height"]
        assert (facts["set_changes"], facts["checkpoints"]) == (3, STORED["checkpoints"])

    def test_state_proofs_show_presence_and_absence(self) -> None:
        present, absent = check(PRESENT), check(ABSENT)
        assert (present["key"].hex(), present["present"]) == (STORED["present_key"], True)
        assert msgpack.unpackb(present["value"])[0] == 4096
        assert (absent["key"].hex(), absent["present"]) == (STORED["absent_key"], False)
        assert absent["value"] is None


class TestDamagedFiles:
    @pytest.mark.parametrize("data", [TRANSACTION, PRESENT, ABSENT])
    def test_every_flipped_byte_is_detected(self, data: bytes) -> None:
        for position in range(len(data)):
            flipped = bytearray(data)
            flipped[position] ^= 1
            assert failure_code(bytes(flipped)) == "light_damaged_proof"

    def test_recomputing_the_checksum_does_not_hide_a_change(self) -> None:
        """A change can pass only by turning into a true proof that another key is absent."""
        for data, proven_field in ((TRANSACTION, "id"), (PRESENT, "value"), (ABSENT, "")):
            facts = check(data)
            for position in range(0, len(data) - 34, 23):
                flipped = bytearray(data)
                flipped[position] ^= 4
                try:
                    other = check(with_checksum(bytes(flipped)))
                except ProofRejected:
                    continue
                assert proven_field != "id"
                assert not other["present"]
                assert other["key"] != facts["key"]

    @pytest.mark.parametrize("cut", [0, 1, 33, 100, -1])
    def test_truncated_file_is_rejected(self, cut: int) -> None:
        assert failure_code(TRANSACTION[:cut]) == "light_damaged_proof"
        assert failure_code(with_checksum(TRANSACTION[:cut])) == "light_damaged_proof"

    def test_file_with_extra_data_is_rejected(self) -> None:
        longer = TRANSACTION[:-34] + b"\xc0" + TRANSACTION[-34:]
        assert failure_code(with_checksum(longer)) == "light_damaged_proof"


def validators_of(file: list[Any], epoch: int) -> list[Any]:
    """Return the validators of an epoch."""
    members: list[Any] = file[CHANGES][epoch - 1][2]
    return members


def end_without_a_next_set(file: list[Any]) -> None:
    change = file[CHANGES][1]
    change[0][15] = bytes(32)
    change[1] = finalization(change[0], validators_of(file, 1))


def certify(**options: Any) -> Edit:
    def edit(file: list[Any]) -> None:
        file[CERTIFICATE] = finalization(file[CERTIFIED], validators_of(file, 3), **options)

    return edit


def set_field(value: Any, *indexes: int) -> Edit:
    def edit(file: list[Any]) -> None:
        *path, last = indexes
        for index in path:
            file = file[index]
        file[last] = value

    return edit


def lengthen(part: list[Any], index: int, size: int) -> None:
    part[index] += bytes(size)


def forge_a_signature(file: list[Any]) -> None:
    *body, signatures = msgpack.unpackb(file[CLAIM][1])
    file[CLAIM][1] = msgpack.packb([*body, [bytes(64) for _ in signatures]])


@pytest.mark.parametrize(
    ("edit", "code"),
    [
        (set_field(2, 0), "light_damaged_proof"),
        (lambda file: file[CHANGES].clear(), "light_foreign_header"),
        (lambda file: file[CHANGES].pop(0), "light_foreign_header"),
        (lambda file: file[CHANGES].pop(1), "light_foreign_header"),
        (lambda file: file[CHANGES].pop(2), "light_foreign_header"),
        (lambda file: file[CHANGES].reverse(), "light_foreign_header"),
        (end_without_a_next_set, "light_not_a_boundary"),
        (lambda file: file[CHANGES][1][2].pop(), "light_wrong_members"),
        (lambda file: file[CHANGES][1][2].reverse(), "light_wrong_members"),
        (set_field(bytes(32), CERTIFIED, 14), "light_not_finalized"),
        (lambda file: set_field(file[CHANGES][2][1], CERTIFICATE)(file), "light_not_finalized"),
        (certify(kind=1), "light_not_finalized"),
        (certify(view=99), "light_not_finalized"),
        (lambda file: lengthen(file[CERTIFICATE], 5, 1), "light_not_finalized"),
        (lambda file: lengthen(file[CERTIFICATE], 6, 64), "light_not_finalized"),
        (set_field([], HISTORY_PATH), "light_not_executed"),
        (set_field(99, HEADER, 2), "light_not_executed"),
        (set_field(99, HEADER, 3), "light_not_executed"),
        (set_field(bytes(32), CLAIM, 6), "light_not_executed"),
        (set_field(bytes(32), HEADER, 7), "invalid_proof"),
        (set_field(bytes(32), CLAIM, 2, 0), "invalid_proof"),
        (set_field(1, CLAIM, 3), "invalid_proof"),
        (forge_a_signature, "invalid_proof"),
    ],
)
def test_forged_proof_is_rejected_with_the_code_of_the_failing_step(edit: Edit, code: str) -> None:
    assert failure_code(edited(edit)) == code


def test_empty_key_cannot_be_proven() -> None:
    """The empty key's leaf is a sentinel, used to prove absence below the smallest key."""
    assert failure_code(edited(set_field(b"", CLAIM, 1), ABSENT)) == "invalid_proof"


@pytest.mark.parametrize(("government", "commercial"), [(2, 2), (1, 4), (6, 2), (0, 3)])
def test_finalization_requires_a_quorum(government: int, commercial: int) -> None:
    """Compare every subset of signers with an independent statement of the quorum rule."""
    members = [
        [name, name, 1 if name.startswith("gov") else 2, consensus_key(name).public_key, b""]
        for name in names(government, commercial)
    ]
    header = msgpack.unpackb(TRANSACTION)[CERTIFIED]
    for mask in range(1 << len(members)):
        signers = {index for index in range(len(members)) if mask >> index & 1}
        of_government = len([index for index in signers if index < government])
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
    def test_different_checkpoint_hash_is_rejected(self) -> None:
        for epoch in range(4):
            wrong = CHECKPOINTS | {epoch: bytes(32)}
            assert failure_code(TRANSACTION, wrong) == "light_checkpoint_mismatch"

    def test_proof_that_ends_before_a_checkpoint_is_rejected(self) -> None:
        assert failure_code(TRANSACTION, {4: bytes(32)}) == "light_checkpoint_mismatch"


OF_EVERY_TYPE: Final[tuple[object, ...]] = (None, False, 2**64 - 1, 0.0, "text", b"", [], {})


def fields(value: Any, *path: int) -> Iterator[tuple[int, ...]]:
    """Yield the indexes of a value and of all values that are nested in it."""
    yield path
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from fields(item, *path, index)


class TestHostileFiles:
    def file(self, middle: bytes) -> bytes:
        """Wrap the bytes in a valid prefix and checksum."""
        return with_checksum(b"\x99\x01\xc4\x20" + CHAIN_ID + middle + b"\xc4\x20" + bytes(32))

    @given(st.binary(max_size=200))
    def test_random_bytes_are_rejected(self, middle: bytes) -> None:
        assert failure_code(self.file(middle)) == "light_damaged_proof"

    @settings(max_examples=20, deadline=None)
    @given(st.recursive(st.none() | st.integers(-(2**63), 2**64 - 1) | st.binary(), st.lists))
    def test_arbitrary_value_in_any_field_is_rejected(self, value: Any) -> None:
        """A replaced value is rejected unless it is another encoding of the same value."""
        indexes = [(index,) for index in range(2, 8)]
        for path in (*indexes, *((index, inner) for index in (4, 7) for inner in range(7))):
            with contextlib.suppress(ProofRejected):
                assert check(edited(set_field(value, *path))) == check(TRANSACTION)

    @pytest.mark.slow
    @pytest.mark.parametrize("data", [TRANSACTION, PRESENT, ABSENT], ids=["id", "value", "absent"])
    def test_value_of_any_type_in_any_field_is_rejected_or_changes_nothing(
        self, data: bytes
    ) -> None:
        facts = repr(check(data))
        file = msgpack.unpackb(data)
        # The checksum is recomputed. The three proofs share the code that reads the set changes.
        parts = range(CHANGES if data is TRANSACTION else HISTORY_PATH, CLAIM + 1)
        for part in parts:
            for path in fields(file[part], part):
                for value in OF_EVERY_TYPE:
                    with contextlib.suppress(ProofRejected):
                        assert repr(check(edited(set_field(value, *path), data))) == facts

    def test_value_of_any_type_is_rejected_in_every_field_of_the_transaction(self) -> None:
        wire = msgpack.unpackb(TRANSACTION)[CLAIM][1]
        for path in fields(msgpack.unpackb(wire), 0):
            for value in OF_EVERY_TYPE:
                holder = [msgpack.unpackb(wire)]
                set_field(value, *path)(holder)
                if (forged := msgpack.packb(holder[0])) != wire:
                    failure_code(edited(set_field(forged, CLAIM, 1)))

    def test_part_may_have_1_mib_and_no_more(self) -> None:
        framing_bytes = 6
        for size, code in ((2**20, "light_not_executed"), (2**20 + 1, "light_damaged_proof")):
            path = [bytes(size - framing_bytes)]
            assert failure_code(edited(set_field(path, HISTORY_PATH))) == code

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
    def test_memory_use_is_bounded(self, middle: bytes) -> None:
        file = self.file(middle)
        tracemalloc.start()
        try:
            assert failure_code(file) == "light_damaged_proof"
            assert tracemalloc.get_traced_memory()[1] < 4 * len(file) + 2**20
        finally:
            tracemalloc.stop()


class TestStandaloneUse:
    """An auditor must be able to copy the checker and run it without the project."""

    SOURCE = Path(checker.__file__)

    def test_imports_nothing_from_the_project(self) -> None:
        imported = re.findall(
            r"^ *(?:from|import) (\w+)[\w.]*(?: import|$)", self.SOURCE.read_text(), re.M
        )
        known = {*sys.stdlib_module_names, "msgpack", "ed25519_zebra"}
        assert "msgpack" in imported
        assert set(imported) <= known

    def run(self, folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
        script = shutil.copy(self.SOURCE, folder)
        command = [sys.executable, "-I", script, *arguments]
        return subprocess.run(command, capture_output=True, text=True, cwd=folder, check=False)

    def test_a_proof_of_a_duplicate_is_not_a_success(self, tmp_path: Path) -> None:
        document = load("proofs-claims")
        case = next(case for case in document["proofs"] if case["case"] == "a duplicate")
        (tmp_path / "genesis.json").write_text(json.dumps(document["genesis"]))
        (tmp_path / "a.proof").write_bytes(bytes.fromhex(case["file"]))
        done = self.run(tmp_path, "a.proof", "genesis.json", document["chain_id"])
        assert (done.returncode, json.loads(done.stdout)["code"]) == (1, "idempotency_duplicate")
        assert "repeats an earlier request" in done.stderr

    def test_reads_the_genesis_as_utf_8_in_any_locale(self, tmp_path: Path) -> None:
        document = load("proofs-claims")
        case = next(case for case in document["proofs"] if case["case"] == "a duplicate")
        genesis = json.dumps(document["genesis"] | {"network": "é"}, ensure_ascii=False)
        (tmp_path / "genesis.json").write_bytes(genesis.encode())
        (tmp_path / "a.proof").write_bytes(bytes.fromhex(case["file"]))
        command = ["env", "LC_ALL=C", sys.executable, "-I", "-X", "utf8=0", str(self.SOURCE)]
        command += ["a.proof", "genesis.json", document["chain_id"]]
        done = subprocess.run(command, capture_output=True, cwd=tmp_path, check=False)
        assert done.stderr.startswith(b"proven")

    def test_runs_as_a_script_outside_the_project(self, tmp_path: Path) -> None:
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
        arguments = ("a.proof", "genesis.json", STORED["chain_id"])
        done = self.run(tmp_path, *arguments, *STORED["checkpoints"])
        assert json.loads(done.stdout)["id"] == STORED["transaction_id"]
        (tmp_path / "absent.proof").write_bytes(ABSENT)
        done = self.run(tmp_path, "absent.proof", *arguments[1:])
        assert (done.returncode, json.loads(done.stdout)["present"]) == (1, False)
        (tmp_path / "deep.json").write_text("[" * 100_000)
        for wrong in (
            ("a.proof", "deep.json", STORED["chain_id"]),
            arguments[:2],
            (*arguments, "5:" + "0" * 64),
            ("nofile", *arguments[1:]),
            (*arguments, "x"),
        ):
            done = self.run(tmp_path, *wrong)
            assert (done.returncode, done.stdout) == (1, "")
            assert "Traceback" not in done.stderr
