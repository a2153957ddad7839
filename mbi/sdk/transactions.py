"""Transactions that are built and signed without a network (protocol section 2)."""

import inspect
import json
import secrets
from collections.abc import Iterable, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, Self, cast

from msgspec.structs import astuple, replace

from ledger.block import TRANSACTION_BYTES_MAX
from ledger.errors import quote_input
from ledger.json_codec import load_json, operation_to_json
from ledger.operation import Operation
from ledger.registry import AnyOperation
from ledger.transaction import (
    NO_SIGNATURE,
    TRANSACTION_VERSION,
    body_preimage,
    decode_transaction,
    validate_memo,
)
from ledger.transaction import Transaction as LedgerTransaction
from ledger.values import (
    SIGNATURE_BYTES,
    Digest,
    Nonce,
    PublicKey,
    Signature,
    TimeMs,
    encode,
    format_address,
    parse_address,
    to_datetime,
    validate_idempotency_key,
)
from mbi.errors import UsageError
from mbi.results import Json
from mbi.sdk.keys import Signer
from mbi.sdk.requests import Request, as_usage_error, to_time_ms
from mbi.sdk.transport.pool import parse_chain_id
from mbi.sdk.urls import plain_text

FILE_BYTES_MAX: Final = 16 * TRANSACTION_BYTES_MAX
"""Maximum size of a transaction's file. JSON and hex are larger than the binary encoding, and each
operation may come with the terms of a settlement."""

# An application has few senders, and a checksum takes a tenth of the time of building a payment.
_parse_sender: Final = lru_cache(maxsize=1024)(parse_address)


class Transaction:
    """An immutable transaction, for offline signing and for signing by several parties.

    One party calls :meth:`build`. Each signer reads the transaction with :meth:`from_json`, checks
    its ``sender``, ``operations``, ``memo``, ``idempotency_key`` and ``until``, and calls
    :meth:`sign`. Any party can then pass the signed transaction to :meth:`mbi.Client.submit`.
    """

    def __init__(self, wire: bytes, *, chain_id: str) -> None:
        """Decode a transaction of the given chain, or raise :class:`UsageError`."""
        self.chain_id = plain_text(chain_id)
        self.wire = bytes(wire)  # The caller could refill a bytearray.
        """The canonical encoding, in which a missing signature consists of zeros."""
        with as_usage_error():
            self.decoded = decode_transaction(Digest(parse_chain_id(chain_id)), self.wire)
            """The same transaction in the ledger's own types."""

    @classmethod
    def build(
        cls,
        request: Request,
        *,
        chain_id: str,
        sender: str,
        signers: Iterable[bytes],
        until: datetime,
        gives_up: bool = False,
    ) -> Self:
        """Build a transaction that has no signatures yet.

        Args:
            request: The operations. Their amounts must be :class:`mbi.MinorUnits`.
            chain_id: The chain id of the network, in hex.
            sender: The address of the sending account.
            signers: The public keys of all signers. No signer can be added or removed later.
            until: The expiry time. Nodes accept the transaction only in the last ten minutes before
                this time. A network can shorten this period with its ``validity_window_ms``.
            gives_up: Give up the request's idempotency key for ever, as :meth:`mbi.Account.give_up`
                does. The request must then have only that key.

        Returns:
            The transaction, with a random nonce.

        Raises:
            UsageError: An argument is invalid. Only with ``gives_up`` may the operations be empty.
        """
        from mbi.sdk.conversion import ledger_operations  # This import is slow.

        only_key = Request(idempotency_key=getattr(request, "idempotency_key", None) or "")
        if not isinstance(gives_up, bool):  # The text "false" must not give up a key.
            raise UsageError(f"gives_up must be True or False, got {quote_input(gives_up)}")
        if gives_up and request != only_key:
            raise UsageError("with gives_up, a request has an idempotency key and nothing else")
        return cls.from_operations(
            [] if gives_up else ledger_operations(request, decimals={}),
            memo=request.memo,
            idempotency_key=request.idempotency_key,
            chain_id=chain_id,
            sender=sender,
            signers=signers,
            until_ms=to_time_ms(until, "until"),
        )

    @classmethod
    def from_operations(
        cls,
        operations: Sequence[Operation],
        *,
        memo: str,
        idempotency_key: str | None,
        chain_id: str,
        sender: str,
        signers: Iterable[bytes],
        until_ms: int,
    ) -> Self:
        """Do the same as :meth:`build`, for operations that have the ledger's own types."""
        public_keys = list(signers)
        if not all(isinstance(key, bytes) for key in public_keys):
            raise UsageError("expected the signers as public keys in bytes, such as key.public_key")
        if not isinstance(idempotency_key, str | None):
            raise UsageError(
                f"the idempotency key must be a string, got {quote_input(idempotency_key)}"
            )
        with as_usage_error():
            if idempotency_key is not None:  # On the wire, an empty text would mean no key.
                validate_idempotency_key(idempotency_key)
            validate_memo(memo)  # The decoder would reject it too, but less clearly.
            ordered_keys = tuple(map(PublicKey, sorted(set(public_keys))))
            body = LedgerTransaction(
                version=TRANSACTION_VERSION,
                sender=_parse_sender(sender),
                nonce=Nonce(secrets.randbits(64)),
                until_ms=TimeMs(until_ms),
                operations=cast("tuple[AnyOperation, ...]", tuple(operations)),
                memo=memo,
                idempotency_key=idempotency_key or "",
                signers=ordered_keys,
                signatures=(NO_SIGNATURE,) * len(ordered_keys),
            )
        return cls(encode(body), chain_id=chain_id)  # Decoding validates it.

    @classmethod
    def from_json(cls, text: str | bytes, *, chain_id: str) -> Self:
        """Read the output of :meth:`to_json` or ``mbi tx sign``, or raise :class:`UsageError`."""
        if not isinstance(text, str | bytes):
            raise UsageError(f"expected JSON as a string or bytes, got {type(text).__name__}")
        # An unpaired surrogate is passed on, so that `load_json` reports it.
        data = text.encode(errors="surrogatepass") if isinstance(text, str) else text
        with as_usage_error():
            document = load_json(data, FILE_BYTES_MAX)
        return cls(signed_wire(document), chain_id=chain_id)

    def to_json(self) -> str:
        """Return the transaction as the JSON that ``mbi tx sign`` writes and the API accepts."""
        return json.dumps({"tx": self.wire.hex()})

    def sign(self, signer: Signer) -> Self:
        """Return a copy with one more signature.

        Raises:
            UsageError: The key is not one of the transaction's signers, or its method ``sign``
                does not return 64 bytes.
        """
        body = self.decoded.transaction
        if signer.public_key not in body.signers:
            raise UsageError(
                f"key {signer.public_key.hex()} is not a signer of this transaction; all signers "
                "must be listed when a transaction is built (`--cosigner` in `mbi tx sign`)"
            )
        signatures = list(body.signatures)
        index = body.signers.index(PublicKey(signer.public_key))
        message_to_sign = self.decoded.preimage
        signatures[index] = _require_signature(signer.sign(message_to_sign))
        wire = encode(replace(body, signatures=tuple(signatures)))
        return type(self)(wire, chain_id=self.chain_id)

    def signed_anew(self, until_ms: int, signers: Iterable[Signer]) -> Self:
        """Return another transaction for the same request, with a new nonce and all signatures.

        Without an idempotency key, both transactions can take effect.
        """
        nonce = Nonce(secrets.randbits(64))
        body = replace(self.decoded.transaction, nonce=nonce, until_ms=TimeMs(until_ms))
        message = body_preimage(Digest(bytes.fromhex(self.chain_id)), astuple(body)[:-1])
        by_key = {signer.public_key: _require_signature(signer.sign(message)) for signer in signers}
        signatures = tuple(by_key[key] for key in body.signers)
        return type(self)(encode(replace(body, signatures=signatures)), chain_id=self.chain_id)

    @property
    def id(self) -> str:
        """The transaction id in hex. Signing does not change it."""
        return self.decoded.id.hex()

    @property
    def sender(self) -> str:
        """The address of the sending account."""
        return format_address(self.decoded.transaction.sender)

    @property
    def operations(self) -> list[Json]:
        """The operations in the JSON form of the HTTP API, with amounts in minor units."""
        return [operation_to_json(operation) for operation in self.decoded.transaction.operations]

    @property
    def memo(self) -> str:
        """The public note, which may be empty."""
        return self.decoded.transaction.memo

    @property
    def idempotency_key(self) -> str | None:
        """The sender's name for the request. The same payment under another key pays again."""
        return self.decoded.transaction.idempotency_key or None

    @property
    def until(self) -> datetime:
        """The last block time at which the transaction can take effect, capped at the year 9999."""
        return to_datetime(self.decoded.transaction.until_ms)

    @property
    def missing_signers(self) -> list[bytes]:
        """The public keys that have not signed yet."""
        body = self.decoded.transaction
        pairs = zip(body.signers, body.signatures, strict=True)
        return [signer for signer, signature in pairs if signature == NO_SIGNATURE]

    def __repr__(self) -> str:
        return f"Transaction(id={self.id}, sender={self.sender})"


def signed_wire(document: Any) -> bytes:
    """Return the transaction in the JSON of a signed file, or raise :class:`UsageError`."""
    try:
        return bytes.fromhex(document["tx"])
    except (KeyError, TypeError, ValueError) as error:
        raise UsageError('expected a signed transaction of the form {"tx": "HEX"}') from error


def _require_signature(result: object) -> Signature:
    """Return the result of an application's signer as a signature, or raise :class:`UsageError`."""
    if isinstance(result, bytes | bytearray | memoryview):
        signature = bytes(result)
        if len(signature) == SIGNATURE_BYTES:
            return Signature(signature)
        found = f"{len(signature)} bytes"
    elif inspect.iscoroutine(result):
        result.close()  # Otherwise Python warns that it was never awaited.
        found = "a coroutine; it cannot be `async def`"
    else:
        found = type(result).__name__
    raise UsageError(f"a signer's method sign must return {SIGNATURE_BYTES} bytes, got {found}")
