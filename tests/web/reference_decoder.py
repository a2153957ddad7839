"""Decodes the execution vectors with the Python codec, for comparison with the JavaScript client.

The output is a JSON object. Its `transactions`, `receipts` and `records` are lists that hold the
arguments of the client's decoding function, followed by the expected result.
"""

import json
import sys
from pathlib import Path
from typing import Any

from msgspec import Struct, msgpack

from ledger.json_codec import to_json
from ledger.registry import RECORDS
from ledger.transaction import Receipt, Transaction
from ledger.values import name_of

VECTORS = Path(__file__).parents[2] / "docs" / "vectors"


def decode(encoded: str, structure: type[Struct]) -> dict[str, Any]:
    return to_json(msgpack.decode(bytes.fromhex(encoded), type=structure))


def decode_record(key: str, value: str) -> dict[str, Any]:
    record_type = RECORDS[bytes.fromhex(key)[0]]
    return {"type": name_of(record_type), **decode(value, record_type)}


def decode_vectors() -> dict[str, list[tuple[object, ...]]]:
    files = sorted(VECTORS.glob("execution*.json"))
    blocks = [block for file in files for block in json.loads(file.read_text())["blocks"]]
    state = json.loads((VECTORS / "genesis.json").read_text())["state"]
    state += [write for block in blocks for write in block["state_writes"]]
    wires = [block["transaction"] for block in blocks]
    receipts = [block["receipt"] for block in blocks]
    return {
        "transactions": [(wire, decode(wire, Transaction)) for wire in wires],
        "receipts": [(receipt, decode(receipt, Receipt)) for receipt in receipts],
        "records": [(key, value, decode_record(key, value)) for key, value in state if key],
    }


if __name__ == "__main__":
    json.dump(decode_vectors(), sys.stdout)
