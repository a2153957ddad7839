"""The forms of a signed transaction that the commands and the SDK read."""

import json
from pathlib import Path
from typing import Any

import pytest

import mbi
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import new_key
from tests.cluster.sdk.test_idempotency import signed_payment
from tests.unit.mbi.commands import mbi as command

pytestmark = pytest.mark.cluster

FALSE_ID = "ab" * 32


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("action", ["decode", "merge", "sign --from alice --yes", "submit --wait"])
def test_commands_ignore_the_id_in_a_file(net: Devnet, payee: str, action: str) -> None:
    signed = signed_payment(net, net.key("alice"), payee, new_key())
    Path("signed.json").write_text(json.dumps({"id": FALSE_ID, "tx": signed.wire.hex()}))
    _, out, err = command(f"tx {action} signed.json")
    assert signed.id in out + err
    assert FALSE_ID not in out + err


def test_from_json_reads_bytes_and_ignores_the_id(net: Devnet, payee: str) -> None:
    signed = signed_payment(net, net.key("alice"), payee, new_key())
    data = json.dumps({"id": FALSE_ID, "tx": signed.wire.hex()}).encode()
    assert mbi.Transaction.from_json(data, chain_id=signed.chain_id).id == signed.id


@pytest.mark.parametrize("value", [None, {"tx": "00"}, Path("signed.json"), b"\xff", "\ud800"])
def test_from_json_refuses_other_values(value: Any) -> None:
    with pytest.raises(mbi.UsageError, match="JSON"):
        mbi.Transaction.from_json(value, chain_id="00" * 32)
