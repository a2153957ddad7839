"""Encodes operations with the Python codec, for comparison with the JavaScript client.

The input is a JSON list of operations. The output lists their encodings in hex, with null for each
operation that the codec, the rule for text or the rule for asset ids rejects.
"""

import json
import sys

from ledger.errors import LedgerError
from ledger.json_codec import codec_for, validate_asset_ids
from ledger.registry import AnyOperation
from ledger.text import validate_text_fields
from ledger.values import encode


def encode_or_reject(value: object) -> str | None:
    try:
        operation = codec_for(AnyOperation).read(value, "$")
        validate_text_fields(operation)
        validate_asset_ids(operation, "$")
    except LedgerError:
        return None
    return encode(operation).hex()


if __name__ == "__main__":
    json.dump([encode_or_reject(value) for value in json.load(sys.stdin)], sys.stdout)
