"""Checks, before anything is signed, that the signers can act for the sending account."""

from collections.abc import Collection
from typing import NamedTuple

from ledger.errors import AccountUnknown, InsufficientSignatures
from ledger.values import PublicKey
from mbi.cli.common.key_hints import SENDER_HINT
from mbi.errors import OperationFailed
from mbi.sdk import queries
from mbi.sdk.client import Client, run_steps


class SenderKeys(NamedTuple):
    """The keys of an account, as a node reports them."""

    address: str
    weights: dict[str, int]
    """The weight of each key, by public key in hex."""
    threshold: int
    """The weight that a transaction's signatures must reach."""

    def weight_of(self, signer: PublicKey) -> int:
        """Return the weight of a key, which is 0 if it is not one of the account's."""
        return self.weights.get(signer.hex(), 0)

    def total_weight(self, signers: Collection[PublicKey]) -> int:
        """Return the weight that the signatures of these keys have together."""
        return sum(map(self.weight_of, set(signers)))

    def require_threshold(self, signers: Collection[PublicKey], advice: str) -> None:
        """Raise :class:`OperationFailed`, ending in ``advice``, if the signers are too few."""
        weight = self.total_weight(signers)
        if weight < self.threshold:
            raise OperationFailed(
                f"nothing was signed, because {self.address} needs signatures with a weight of "
                f"{self.threshold}, its transfer threshold, but these keys have a weight of "
                f"{weight}; {advice}",
                reason=InsufficientSignatures.code,
            )


def read_sender_keys(client: Client, address: str) -> SenderKeys:
    """Return the keys of an account. Raise :class:`OperationFailed` if it is not registered."""
    found = run_steps(client, queries.find, f"/v1/accounts/{address}")
    if found is None:
        raise OperationFailed(
            f"nothing was sent, because account {address} is not registered; {SENDER_HINT}",
            reason=AccountUnknown.code,
        )
    account = found["account"]
    return SenderKeys(
        address=address,
        weights={key["public_key"]: int(key["weight"]) for key in account["keys"]},
        threshold=int(account["transfer_threshold"]),
    )
