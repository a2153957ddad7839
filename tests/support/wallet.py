"""Signs transactions for tests that post the bytes themselves, with any nonce or expiry."""

import secrets
import time
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from ledger.crypto import SigningKey
from ledger.instruments.accounts import address_of
from ledger.json_codec import operation_from_json
from ledger.operation import Operation
from ledger.transaction import sign_transaction, transaction_id
from ledger.values import Address, Digest, PublicKey


class SignedTransaction(NamedTuple):
    id: str
    wire: bytes
    until_ms: int


class Wallet:
    """Signs for one sender, which by default is the account of the first key."""

    def __init__(
        self, chain_id: Digest, keys: Sequence[SigningKey], sender: Address | None = None
    ) -> None:
        self.chain_id = chain_id
        self.sender = sender or address_of(keys[0].public_key)
        self._keys = keys

    def transfer(
        self, asset: str, to: str, amount: int, memo: str = "", *, idempotency_key: str = ""
    ) -> SignedTransaction:
        """Sign the transfer of an amount in minor units."""
        fields = {"asset": asset, "to": to, "amount": str(amount)}
        return self.sign([operation("transfer", fields)], memo, idempotency_key=idempotency_key)

    def sign(
        self,
        operations: Sequence[Operation],
        memo: str = "",
        *,
        nonce: int | None = None,
        valid_for_s: float = 300,
        cosigners: Iterable[PublicKey] = (),
        idempotency_key: str = "",
    ) -> SignedTransaction:
        """Sign with all keys of the wallet, and leave room for the signatures of ``cosigners``."""
        until_ms = time.time_ns() // 1_000_000 + int(valid_for_s * 1000)
        wire = sign_transaction(
            chain_id=self.chain_id,
            sender=self.sender,
            nonce=secrets.randbits(64) if nonce is None else nonce,
            until_ms=until_ms,
            operations=operations,
            memo=memo,
            keys=self._keys,
            cosigners=cosigners,
            idempotency_key=idempotency_key,
        )
        identifier = transaction_id(self.chain_id, wire).hex()
        return SignedTransaction(id=identifier, wire=wire, until_ms=until_ms)


def operation(name: str, fields: dict[str, Any]) -> Operation:
    """Return an operation from its fields in JSON form."""
    return operation_from_json({"type": name, **fields})
