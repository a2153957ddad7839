"""An omitted field never lifts a restriction of an asset or a licence."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledger.json_codec import operation_to_json
from mbi import Key, Request, UsageError, ops
from mbi.sdk.conversion import ledger_operations
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import SUBMIT, FakeNode

pytestmark = pytest.mark.usefixtures("keys", "node")

ISSUER = Key(bytes(32)).address
SANDBOX = {"asset": "bank/COIN", "supply_max": "1000", "holders_max": 2}
LIMITS = "--sandbox-asset bank/COIN --sandbox-supply-max 1000minor --sandbox-holders-max 2"
GRANT = "tx build grant_licence --holder bank --licence-class e_money --until 90d"
SET_ASSET = "tx build set_asset --asset issuer/MYR --issuer alice --is-paused no"


def test_sdk_needs_the_whole_policy_only_to_change_an_asset() -> None:
    def converted_policy(operation: ops.Operation) -> Any:
        (converted,) = ledger_operations(Request(operation), {"bank/MYR": 2})
        return operation_to_json(converted)["policy"]

    policy = ops.AssetPolicy(transfer_max="5.00")
    change = ops.SetAsset(
        asset="bank/MYR", issuer=ISSUER, policy=policy, is_paused=False, terms=None
    )
    with pytest.raises(UsageError, match="missing holder_authorisation, day_max, memo_required;"):
        converted_policy(change)
    whole = replace(policy, holder_authorisation=False, day_max=None, memo_required=False)
    create = ops.CreateAsset(
        asset="bank/MYR", name="M", asset_class="e_money", decimals=2, issuer=ISSUER, policy=policy
    )
    assert converted_policy(replace(change, policy=whole)) == converted_policy(create)


def test_sdk_needs_the_sandbox_of_a_licence() -> None:
    fields: dict[str, Any] = {"holder": "bank", "licence_class": "e_money", "until": ops.UNIX_EPOCH}
    with pytest.raises(TypeError, match="sandbox"):
        ops.GrantLicence(**fields)


@pytest.mark.parametrize("field", ["sandbox", "day_max"])
def test_draft_must_state_its_restrictions(node: FakeNode, field: str) -> None:
    node.documents["/v1/assets/issuer/MYR"]["asset"]["policy"] = {}
    draft = mbi_json(f"{GRANT} --no-sandbox" if field == "sandbox" else SET_ASSET)
    (operation,) = draft["operations"]
    del operation.get("policy", operation)[field]
    Path("draft.json").write_text(json.dumps(draft))
    assert f"missing {field};" in mbi_error("tx submit draft.json --from alice --yes")
    assert not node.posted[SUBMIT]


def granted_sandbox(options: str = "") -> Any:
    return mbi_json(f"{GRANT} {options}")["operations"][0]["sandbox"]


def test_renewal_keeps_the_scope(node: FakeNode) -> None:
    licence = {"holder": "bank", "licence_class": "e_money", "regulator": "gov-1", "until_ms": 1}
    node.documents["/v1/licences"] = [{**licence, "scope": "Cards only", "sandbox": None}]
    assert mbi_json(GRANT)["operations"][0]["scope"] == "Cards only"
    assert mbi_json(f"{GRANT} --scope ''")["operations"][0]["scope"] == ""


def test_renewal_keeps_the_limits_even_of_an_ended_licence(node: FakeNode) -> None:
    licence = {"holder": "bank", "licence_class": "e_money", "regulator": "gov-1", "scope": ""}
    licence_fields = {**licence, "until_ms": 1, "sandbox": SANDBOX}
    others = [licence_fields | {"holder": "other"}, licence_fields | {"licence_class": "deposit"}]
    node.documents["/v1/licences"] = 60 * others
    assert granted_sandbox() is None
    node.documents["/v1/licences"].append(licence_fields)
    assert granted_sandbox() == SANDBOX
    assert "keeps its sandbox limits of 1000 minor units of bank/COIN" in mbi(GRANT).err
    assert granted_sandbox("--no-sandbox") is None
    assert "not both" in mbi_error(f"{GRANT} --no-sandbox {LIMITS}")


def test_limits_are_taken_only_from_a_node_that_is_ready(node: FakeNode) -> None:
    node.status |= {"ready": False, "reason": "cut off"}
    assert "cut off" in mbi_error(GRANT, 3)
    assert granted_sandbox(LIMITS) == SANDBOX
    node.documents["/v1/status"] = b""
    assert "--no-sandbox" in mbi_error(GRANT)
    mbi(GRANT.replace("e_money", "membership"))  # This class cannot have a sandbox.


def test_operation_keeps_the_restrictions_that_its_draft_has_set(node: FakeNode) -> None:
    node.documents["/v1/assets/issuer/MYR"]["asset"]["policy"] = {}
    mbi(f"{GRANT} {LIMITS} --out draft.json")
    for command in (f"{SET_ASSET} --day-max 5", f"{SET_ASSET} --transfer-max 1", GRANT):
        mbi(f"{command} --add-to draft.json")
    *_, change, renewal = json.loads(Path("draft.json").read_text())["operations"]
    assert (change["policy"]["day_max"], renewal["sandbox"]) == ("500", SANDBOX)
