"""Refuses the default sender if a further key suggests that the user meant another account.

The sender defaults to the first key's own account, and the ledger ignores a signature that it does
not need. If the officers of a shared account forgot to name it, the first officer's own account
would therefore act. A *foreign* key reveals that slip: it belongs neither to the default sender nor
to an account that an operation names as a signer. The SDK and the ``mbi`` command share this rule.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ledger.instruments.accounts import AdoptAccount, address_of
from ledger.instruments.assets import Burn, Transfer
from ledger.instruments.freezes import FreezeAccount, RecoverAccount
from ledger.instruments.orders import OrderHold
from ledger.instruments.settlements import AffirmSettlement, CancelSettlement, ProposeSettlement
from ledger.instruments.titles import ChargeTitle, DischargeTitle
from ledger.operation import Operation
from ledger.values import TITLE_SEPARATOR, Address, PublicKey, format_address
from mbi.errors import UsageError
from mbi.sdk import queries, used_keys
from mbi.sdk.requests import Request
from mbi.sdk.steps import Share, Steps
from mbi.sdk.transport.pool import NodePool


class Doubt(NamedTuple):
    """The keys of a transaction that are foreign unless one of these accounts has them."""

    keys: tuple[PublicKey, ...]
    accounts: tuple[Address, ...]
    """The default sender, and then the accounts that the operations name as signers."""

    @property
    def sender(self) -> str:
        """The address of the default sender."""
        return format_address(self.accounts[0])


def find_doubt(signers: Sequence[PublicKey], operations: Iterable[Operation]) -> Doubt | None:
    """Return what a node must confirm before the default sender may act, or None if nothing."""
    accounts = [address_of(signers[0])]
    for operation in operations:
        if _may_need_unnamed_signers(operation):
            return None
        accounts += filter(None, (operation.source, _named_cosigner(operation)))
    keys = tuple(key for key in signers if address_of(key) not in accounts)
    return Doubt(keys=keys, accounts=tuple(dict.fromkeys(accounts))) if keys else None


def _may_need_unnamed_signers(operation: Operation) -> bool:
    """Return whether only the ledger knows who signs, such as a sponsor or a title's creditor."""
    if isinstance(operation, Transfer | Burn):
        return TITLE_SEPARATOR in operation.asset
    on_settlement = ProposeSettlement | AffirmSettlement | CancelSettlement
    return isinstance(operation, on_settlement | ChargeTitle | RecoverAccount)


def _named_cosigner(operation: Operation) -> Address | None:
    match operation:
        case AdoptAccount():
            return operation.account
        case FreezeAccount() | OrderHold() | DischargeTitle():
            return operation.second
    return None


def find_foreign_key(pool: NodePool, doubt: Doubt) -> Steps[PublicKey | None]:
    """Return the first doubtful key that, by the node's word, none of the accounts has."""
    keys = list(doubt.keys)
    for account in doubt.accounts:
        path = f"/v1/accounts/{format_address(account)}"
        if found := (yield Share(path, queries.find(pool, path))):
            own = {key["public_key"] for key in found["account"]["keys"]}
            keys = [key for key in keys if key.hex() not in own]
        if not keys:
            return None
    return keys[0]


def refusal_error(doubt: Doubt, foreign_key: PublicKey, advice: str) -> UsageError:
    """Return the error for a foreign key, which ends with ``advice``."""
    return UsageError(
        f"nothing was signed, because the sender would be {doubt.sender}, the first key's own "
        f"account, but the key {foreign_key.hex()} is not known to belong to it, or to another "
        f"account that must sign. {advice}"
    )


def find_advice(
    pool: NodePool, sender: str, idempotency_keys: Iterable[str], option: str
) -> Steps[str]:
    """Return the advice for a refusal. An idempotency key does not bind another sender.

    Args:
        pool: The client's nodes.
        sender: The address of the default sender.
        idempotency_keys: The keys of the refused requests.
        option: How the user names a sender.
    """
    requests = [Request(idempotency_key=key) for key in idempotency_keys]
    uses = yield from used_keys.look_up(pool, sender, requests)
    advice = naming_advice(option)
    for request, used in zip(requests, uses, strict=True):
        if used is None:
            continue
        subject = f"the idempotency key {request.idempotency_key}"
        if used.use != "given_up":
            return finishing_advice(f"used {subject}, in transaction {used.transaction_id}", option)
        advice = (
            f"That account has given up {subject}, which does not stop another account's payment. "
            "If that payment was refunded or made in another way, do not send it, but give up its "
            f"key for the right account. {naming_advice(option)}"
        )
    return advice


def naming_advice(option: str) -> str:
    """Return the advice for a request that the default sender has not begun."""
    return (
        f"If all keys sign for one account, name it with {option}. If that key signs for a further "
        "account, name that one in the operation's `source` or `second`. Otherwise leave it out"
    )


def finishing_advice(earlier_use: str, option: str) -> str:
    """Return the advice for a request that the default sender has begun, in the words given."""
    return (
        f"That account has already {earlier_use}, so a payment or refund from another account "
        "could pay twice. Unless another account has paid since, finish with that account: repeat "
        f"this with only its own keys. Name another with {option} only if the earlier use was for "
        "something else"
    )
