"""``mbi pod``: assembling a home, and deciding how an empty volume gets its database.

The requests to the Kubernetes API are tested on a real cluster, in ``tests/deploy/kubernetes``.
"""

import json
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

import pytest

from ledger.genesis import chain_id, parse_genesis
from mbi.localnet.genesis import KeySource
from mbi.pods.command import should_keep_running
from mbi.pods.trial import trial_files
from node.home.config import load_config
from node.home.directory import OpenHome, checkpoint_texts, read_node_key
from node.home.members import load_peers
from storage.errors import OpenError
from tests.unit.mbi.commands import mbi, mbi_json
from tests.unit.mbi.fake_node import NOT_READY, FakeNode, problem, serving

SEED: Final = "s" * 32
FILES: Final = trial_files(4, KeySource(SEED))
CHAIN_ID: Final = chain_id(parse_genesis(FILES.network["genesis.json"].encode())).hex()
OWN_NAMES: Final = ("gov-1", "com-1")


class Mounts:
    """The files of a release that runs two of a trial's four validators."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.write("network", FILES.network)
        self.write("seed", {"seed": SEED})
        self.set_plan()

    def write(self, directory: str, files: dict[str, str]) -> None:
        (self.folder / directory).mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (self.folder / directory / name).write_text(content)

    def set_plan(self, names: tuple[str, ...] = OWN_NAMES, **changes: Any) -> None:
        for index, name in enumerate(names):
            self.write(f"keys/{index}", FILES.validators.get(name, {}))
        plan = {
            "validators": [{"name": name, "host": f"{name}.nodes"} for name in names],
            "observers_max": 3,
            "host_names": ["mbi"],
            "domain": "nodes",
            "config": {},
            "restore": {"own_urls": [], "min_height": 100},
            **changes,
        }
        self.write("plan", dict.fromkeys(("validator.json", "observer.json"), json.dumps(plan)))

    def command(self, pod: str) -> str:
        (self.folder / pod).mkdir(exist_ok=True)
        return f"pod prepare mbi-{pod} --home {self.folder / pod} --mounts {self.folder}"

    def prepare(self, pod: str) -> str:
        return str(mbi_json(self.command(pod))["database"])

    def failure(self, pod: str, code: int = 2) -> str:
        return mbi(self.command(pod), code).err

    def is_quarantined(self, pod: str) -> bool:
        home = OpenHome(self.folder / pod, load_config(self.folder / pod, {}))
        home.store.close()
        return home.session.quarantine_reason is not None

    def checkpoints(self, pod: str) -> list[str]:
        home = OpenHome(self.folder / pod, load_config(self.folder / pod, {}))
        home.store.close()
        return checkpoint_texts(home.checkpoints)


@pytest.fixture
def mounts(user: None, tmp_path: Path) -> Mounts:
    return Mounts(tmp_path)


def checkpoint(epoch: int, digit: str = "a") -> str:
    return f"{epoch}:{digit * 64}"


def founding_in(hours: int) -> dict[str, str]:
    return {"record": "record", "until": (datetime.now(UTC) + timedelta(hours=hours)).isoformat()}


def test_empty_volume_rejoins_in_quarantine_and_is_then_kept(mounts: Mounts) -> None:
    assert mounts.prepare("validator-0") == "rejoined"
    assert mounts.is_quarantined("validator-0")
    assert mounts.prepare("validator-0") == "kept"


def test_expired_founding_deadline_has_no_effect(mounts: Mounts) -> None:
    mounts.set_plan(founding=founding_in(hours=-1))
    assert mounts.prepare("validator-0") == "rejoined"
    assert mounts.is_quarantined("validator-0")


@pytest.mark.parametrize(("hours", "message"), [(25, "next 24 hours"), (1, "only in a pod")])
def test_founder_needs_a_near_deadline_and_the_record(
    mounts: Mounts, monkeypatch: pytest.MonkeyPatch, hours: int, message: str
) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    mounts.set_plan(founding=founding_in(hours))
    assert message in mounts.failure("validator-0")
    assert not (mounts.folder / "validator-0" / "data").exists()


@pytest.mark.parametrize(
    ("is_first_claim", "height", "expected"),
    [(True, 0, "founded"), (True, 1, "rejoined"), (False, 0, "rejoined")],
)
def test_validator_founds_only_once_and_only_before_the_first_block(
    mounts: Mounts,
    node: FakeNode,
    monkeypatch: pytest.MonkeyPatch,
    *,
    is_first_claim: bool,
    height: int,
    expected: str,
) -> None:
    monkeypatch.setattr("mbi.pods.command.claim_founding", lambda *_: is_first_claim)
    node.status |= {"chain_id": CHAIN_ID, "height": height, "first_height": 0}
    restore = {"own_urls": [node.url], "min_height": 100, "checkpoint": checkpoint(1)}
    mounts.set_plan(founding=founding_in(hours=1), restore=restore)
    assert mounts.prepare("validator-0") == expected
    assert mounts.is_quarantined("validator-0") == (expected == "rejoined")
    assert mounts.checkpoints("validator-0") == ([] if expected == "founded" else [checkpoint(1)])


@pytest.mark.parametrize("pod", ["validator-0", "observer-0"])
@pytest.mark.parametrize(
    ("configured", "own", "outside", "expected"),
    [
        (checkpoint(1), checkpoint(3), checkpoint(2), [1, 2, 3]),
        (checkpoint(2), checkpoint(2, "b"), checkpoint(1), [1, 2]),
        (None, checkpoint(2), checkpoint(2, "b"), [2]),
    ],
)
def test_a_pod_that_fetches_the_chain_stores_one_checkpoint_for_each_epoch(
    mounts: Mounts,
    node: FakeNode,
    *,
    pod: str,
    configured: str | None,
    own: str,
    outside: str,
    expected: list[int],
) -> None:
    with serving(FakeNode()) as other:
        for source, latest in ((node, own), (other, outside)):
            source.status |= {"chain_id": CHAIN_ID, "first_height": 0}
            source.list_epochs(latest, checkpoint(0))
        urls = {"own_urls": [node.url], "url": other.url}
        mounts.set_plan(restore={**urls, "min_height": 100, "checkpoint": configured})
        result = mbi_json(mounts.command(pod))
    assert result["checkpoints"] == mounts.checkpoints(pod) == list(map(checkpoint, expected))


@pytest.mark.parametrize(("state", "reads"), [("catching_up", NOT_READY), ("cut_off", {})])
def test_without_a_current_source_a_validator_is_prepared_with_a_warning(
    mounts: Mounts, node: FakeNode, state: str, reads: object
) -> None:
    node.status |= {"chain_id": CHAIN_ID, "first_height": 0, "ready": False, "state": state}
    node.documents["/readyz/reads"] = reads
    node.list_epochs(checkpoint(1))
    mounts.set_plan(restore={"own_urls": [], "min_height": 100, "url": node.url})
    assert "warning: no source supplied a checkpoint" in mbi(mounts.command("validator-0")).err
    assert mounts.checkpoints("validator-0") == []
    assert "warning" not in mbi(mounts.command("observer-0")).err


@pytest.mark.parametrize("history", [{"height": 100, "first_height": 0}, {"first_height": 4}])
def test_failed_restore_of_a_long_or_pruned_chain_leaves_the_volume_empty(
    mounts: Mounts, node: FakeNode, history: dict[str, int]
) -> None:
    node.documents["/v1/snapshot"] = problem(403, "snapshot_forbidden", "not listed")
    mounts.set_plan(restore={"own_urls": [], "min_height": 100, "url": node.url})
    assert "missing required field `first_height`" in mounts.failure("observer-0", code=3)
    node.status |= history
    assert "is on the chain" in mounts.failure("observer-0")
    node.status |= {"chain_id": CHAIN_ID}
    assert "not listed" in mounts.failure("observer-0", code=1)
    assert not (mounts.folder / "observer-0" / "data").exists()


def test_lone_validator_is_prepared_unattended_with_a_warning(mounts: Mounts) -> None:
    files = trial_files(1, KeySource(SEED))
    shutil.rmtree(mounts.folder / "network")
    mounts.write("network", files.network)
    mounts.set_plan(("gov-1",))
    mounts.write("keys/0", files.validators["gov-1"])
    assert "never vote again" in mbi(mounts.command("validator-0")).err
    assert mounts.is_quarantined("validator-0")


def test_unreachable_source_is_an_error_only_if_the_operator_named_it(mounts: Mounts) -> None:
    closed = "http://127.0.0.1:1"
    mounts.set_plan(restore={"own_urls": [], "min_height": 1, "url": closed})
    assert "restore.url" in mounts.failure("observer-0", code=3)
    mounts.set_plan(restore={"own_urls": [closed], "min_height": 1})
    assert mounts.prepare("observer-0") == "rejoined"


def test_observer_knows_only_the_own_validators_which_already_accept_it(mounts: Mounts) -> None:
    def peers(pod: str) -> dict[str, Any]:
        mounts.prepare(pod)
        home = mounts.folder / pod
        return {peer.name: peer for peer in load_peers(home, load_config(home, {}))}

    of_validator = peers("validator-0")
    assert {peer.address for peer in peers("observer-2").values()} == {
        "gov-1.nodes:26100",
        "com-1.nodes:26100",
    }
    observer_id = read_node_key(mounts.folder / "observer-2").node_id.hex()
    assert of_validator["observer-2"].node_id == observer_id
    assert of_validator["com-1"].address == "com-1.nodes:26100"
    assert "com-2" in of_validator
    assert "maxReplicas" in mounts.failure("observer-3")


def test_settings_are_merged_and_validated(mounts: Mounts) -> None:
    http = {"allowed_hosts": ["bank.example"], "names": {"mbi1x": 'Café "A"'}}
    mounts.set_plan(config={"http": http, "storage": {"retention_s": 604800}})
    mounts.prepare("observer-0")
    config = load_config(mounts.folder / "observer-0", {})
    assert config.http.allowed_hosts == ("bank.example", "mbi", "mbi-observer-0.nodes")
    assert config.http.names == http["names"]
    assert config.storage.retention_s == 604800
    mounts.set_plan(config={"log": {"levl": "debug"}})
    assert "levl" in mounts.failure("observer-0")


def test_next_key_comes_from_the_secret_after_the_pod_was_deleted(mounts: Mounts) -> None:
    mounts.prepare("validator-0")
    next_key = FILES.validators["gov-2"]["validator.pem"]
    mounts.write("keys/0", {"validator-next.pem": next_key})
    keys = mounts.folder / "validator-0" / "keys"
    shutil.rmtree(keys)
    assert mounts.prepare("validator-0") == "kept"
    assert (keys / "validator-next.pem").read_text() == next_key


def test_volume_of_another_validator_is_rejected(mounts: Mounts) -> None:
    mounts.prepare("validator-0")
    mounts.set_plan(names=("com-1",))
    assert mounts.prepare("validator-0") == "kept"
    with pytest.raises(OpenError, match="belongs to the node"):
        mounts.is_quarantined("validator-0")


def test_observer_keeps_its_volume_after_a_new_seed(mounts: Mounts) -> None:
    mounts.prepare("observer-0")
    mounts.write("seed", {"seed": "t" * 32})
    assert mounts.prepare("observer-0") == "kept"
    home = mounts.folder / "observer-0"
    OpenHome(home, load_config(home, {})).store.close()


def test_files_that_do_not_belong_together_are_named(mounts: Mounts) -> None:
    mounts.write("keys/0", FILES.validators["com-1"])
    assert "the Secret of gov-1 has the node key" in mounts.failure("validator-0")
    mounts.set_plan(names=("bank-1",))
    assert "no member file in the ConfigMap" in mounts.failure("validator-0")
    mounts.write("seed", {"seed": "guessable"})
    assert "at least 32 characters" in mounts.failure("observer-0")


@pytest.mark.parametrize(
    ("voting", "can_stop", "reason", "expected"),
    [
        ("abc", False, None, True),
        ("abcd", True, None, False),
        ("bcd", False, None, False),
        ("ab", False, "1 more validator needed", False),
        ("abcd", False, None, False),
    ],
    ids=["needed", "spare", "not voting", "no quorum", "never spare"],
)
def test_validator_keeps_running_only_if_that_helps(
    voting: str, can_stop: bool, reason: str | None, expected: bool
) -> None:
    validators = [{"name": name, "voting": name in voting, "can_stop": can_stop} for name in "abcd"]
    consensus = {"validator": "a", "validators": validators, "reason": reason}
    assert should_keep_running(consensus) is expected
