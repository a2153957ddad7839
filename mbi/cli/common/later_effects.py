"""Describes the effects that a signature has after its transaction (ADR 0040).

A simulation shows only what a transaction changes at once. Some operations also allow another
account to act later, without a further signature. These descriptions use only the operations and
the checked terms of settlements, so they work offline, and a node cannot suppress them.
"""

from __future__ import annotations

from collections.abc import Iterator

from ledger.instruments.freezes import LIFT_FREEZE, FreezeAccount
from ledger.instruments.orders import OrderHold
from ledger.instruments.settlements import AffirmSettlement, ProposeSettlement
from ledger.transaction import Transaction
from ledger.values import TITLE_SEPARATOR, Address, format_address, time_text
from mbi.cli.common.confirm import Preview
from mbi.cli.common.node_view import NodeView


def add_later_effects(preview: Preview, view: NodeView, transaction: Transaction) -> None:
    """Add a section for each operation that has effects after the transaction."""
    for number, operation in enumerate(transaction.operations, start=1):
        actor = operation.source or transaction.sender
        effects: dict[str, str] = {}
        match operation:
            case ProposeSettlement() if _gives(actor, operation):
                effects.update(_affirmation_effects(actor, operation))
            case AffirmSettlement(secret=None):
                terms = view.terms(operation.settlement)
                if isinstance(terms, ProposeSettlement):
                    effects.update(_affirmation_effects(actor, terms))
            case OrderHold():
                effects["payout"] = (
                    f"until {time_text(operation.until_ms)}, the agency of "
                    f"{format_address(operation.second)} alone can pay the locked amount to "
                    f"{format_address(operation.beneficiary)}"
                )
            case FreezeAccount() if operation.second and operation.until_ms != LIFT_FREEZE:
                effects["settlements"] = (
                    "during the freeze, any single agency can cancel the settlements in which "
                    f"{format_address(operation.account)} gives"
                )
        if effects:
            preview.add(f"Later effects of operation {number}", effects)


def _gives(account: Address, terms: ProposeSettlement) -> bool:
    return any(leg.giver == account for leg in terms.legs)


def _affirmation_effects(actor: Address, terms: ProposeSettlement) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each consequence of affirming an exchange."""
    account = format_address(actor)
    until = time_text(terms.until_ms)
    condition = "the secret is revealed" if terms.lock else "all givers and witnesses have affirmed"
    yield "delivery", f"all legs are delivered as soon as {condition}, at the latest on {until}"
    if _gives(actor, terms):
        lock_text = (
            f"what {account} gives is locked until then; once all givers have affirmed, that "
            "account cannot cancel alone before the expiry"
        )
        yield "locked", lock_text
    titles = dict.fromkeys(leg.asset for leg in terms.legs if TITLE_SEPARATOR in leg.asset)
    if actor in terms.witnesses and titles:
        charge_text = (
            f"delivery removes every charge, such as a mortgage, that {account} holds on "
            f"{' and '.join(titles)}, whether or not the legs repay the debt"
        )
        yield "charges", charge_text
        yield "caveats", f"the caveats that {account} holds do not prevent this delivery"
