"""Summarizes operations: who gives what to whom, and what happens later (ADR 0040).

An operation on a settlement contains only an id, and a simulation shows only what a transaction
changes at once. Some operations also allow another account to act later, without a further
signature. These descriptions use only the operations and the checked terms of settlements, so they
work offline, and a node cannot suppress them. Only the keys that an account loses are the node's
word.
"""

from collections.abc import Iterator
from contextlib import suppress

from ledger.errors import LedgerError
from ledger.instruments.accounts import SetKeys, address_of
from ledger.instruments.assets import Burn, Mint, Transfer
from ledger.instruments.freezes import LIFT_FREEZE, FreezeAccount, RecoverAccount
from ledger.instruments.orders import OrderHold
from ledger.instruments.settlements import (
    AffirmSettlement,
    CancelSettlement,
    Leg,
    ProposeSettlement,
)
from ledger.instruments.titles import ChargeTitle, RegisterTitle
from ledger.json_codec import from_json
from ledger.operation import Operation
from ledger.records import Account, KeyWeight
from ledger.values import TITLE_SEPARATOR, Address, format_address, time_text
from mbi.cli.common.node_view import NodeView
from mbi.errors import ApiProblem, Unreachable
from mbi.sdk.simulation import has_wrong_secret

KeyReplacement = SetKeys | RecoverAccount
"""The operations that replace all keys of an account."""


def summarize(view: NodeView, operation: Operation, actor: Address) -> dict[str, str]:
    """Describe everything that an operation moves, pledges or hands over. The result may be empty.

    Args:
        view: Provides the decimals of assets, the terms of settlements and the keys of accounts.
        operation: The operation.
        actor: The account on whose behalf the operation runs.
    """
    match operation:
        case Transfer(amount=amount, asset=asset, to=to):
            return {"gives": f"{view.amount_text(amount, asset)} to {format_address(to)}"}
        case Mint(amount=amount, asset=asset, to=to):
            return {"issues": f"{view.amount_text(amount, asset)} to {format_address(to)}"}
        case Burn(amount=amount, asset=asset):
            return {"burns": view.amount_text(amount, asset)}
        case RegisterTitle():
            return dict(_first_shares(view, operation))
        case SetKeys():
            return dict(_key_changes(view, operation, actor))
        case RecoverAccount():
            return dict(_key_changes(view, operation, operation.account))
        case ChargeTitle(title=title, owners=owners, holder=holder):
            # The owners need not include the acting account, under which the summary appears.
            names = " and ".join(map(format_address, dict.fromkeys(owners)))
            charge_text = f"all shares of {title} in favour of {format_address(holder)}"
            return {"charges": f"{charge_text}, on behalf of the listed owners: {names}"}
    return _summarize_settlement(view, operation, actor)


def _first_shares(view: NodeView, registration: RegisterTitle) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each owner of a new title."""
    title = f"{registration.register}{TITLE_SEPARATOR}{registration.reference}"
    for number, share in enumerate(registration.owners, start=1):
        shares = view.amount_text(share.shares, title)
        yield f"issues to owner {number}", f"{shares} to {format_address(share.owner)}"


def _key_changes(
    view: NodeView, replacement: KeyReplacement, account: Address
) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for the account, each key that it loses, and each that it gets."""
    yield "replaces", f"all keys of {format_address(account)}"
    present = _present_keys(view, account)
    if not present:
        yield "removes", "every key that is not listed here; the present keys are unknown"
    listed = {key.public_key for key in replacement.keys}
    removed = [key for key in present if key.public_key not in listed]
    for number, key in enumerate(removed, start=1):
        yield f"removes key {number}", key.public_key.hex()
    for number, key in enumerate(replacement.keys, start=1):
        yield f"sets key {number}", f"{key.public_key.hex()} with weight {key.weight}"
        # Hex digits have no checksum, but the address that `mbi keys show` prints has one.
        address = format_address(address_of(key.public_key))
        yield f"address of key {number}", f"{address}; compare it with its owner's"
    thresholds = f"transfer {replacement.transfer_threshold}, admin {replacement.admin_threshold}"
    yield "thresholds", thresholds


def _present_keys(view: NodeView, account: Address) -> tuple[KeyWeight, ...]:
    """Return the keys that the node reports for an account, or none if it does not."""
    with suppress(ApiProblem, Unreachable, LedgerError):
        if found := view.get(f"/v1/accounts/{format_address(account)}"):
            return from_json(Account, found["account"]).keys
    return ()


def _summarize_settlement(view: NodeView, operation: Operation, actor: Address) -> dict[str, str]:
    """Describe every leg of the settlement or order that an operation creates or names, if any."""
    match operation, _terms(view, operation):
        case _, None:
            return {"moves": "unknown amounts, because the settlement's terms are unknown"}
        case AffirmSettlement() as claim, ProposeSettlement() | OrderHold() as claimed if (
            has_wrong_secret(claim, claimed)
        ):
            return {"moves": "nothing: the secret is wrong, so the whole transaction fails"}
        case CancelSettlement(), ProposeSettlement() as terms:
            legs = {
                f"cancels leg {number}": _movement_text(view, leg)
                for number, leg in enumerate(terms.legs, start=1)
            }
            return legs | {"refund": "each locked amount returns to its giver"}
        case AffirmSettlement(secret=None), ProposeSettlement() as terms:
            return dict(_exchange(view, actor, terms)) | _released_charges(actor, terms)
        case _, ProposeSettlement() as terms:
            return dict(_exchange(view, actor, terms))
        case CancelSettlement(), OrderHold() as order:
            return {"returns": f"{_held_text(view, order)} to {format_address(order.owner)}"}
        case AffirmSettlement(), OrderHold() as order:
            route = f"from {format_address(order.owner)} to {format_address(order.beneficiary)}"
            return {"pays out": f"{_held_text(view, order)} {route}"}
        case _, OrderHold() as order:
            return {"locks": f"{_held_text(view, order)} of {format_address(order.owner)}"}
    return {}


def _terms(view: NodeView, operation: Operation) -> Operation | None:
    """Return the terms of the settlement that an operation names, or else the operation itself."""
    if isinstance(operation, AffirmSettlement | CancelSettlement):
        return view.terms(operation.settlement)
    return operation


def _exchange(
    view: NodeView, actor: Address, terms: ProposeSettlement
) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each leg, from the point of view of the acting account."""
    for number, leg in enumerate(terms.legs, start=1):
        amount = view.amount_text(leg.amount, leg.asset)
        if leg.giver == actor:
            yield f"gives in leg {number}", f"{amount} to {format_address(leg.receiver)}"
        elif leg.receiver == actor:
            yield f"gets in leg {number}", f"{amount} from {format_address(leg.giver)}"
        else:
            yield f"others in leg {number}", _movement_text(view, leg)


def _released_charges(actor: Address, terms: ProposeSettlement) -> dict[str, str]:
    """Describe the rights over titles that a witness gives up by affirming an exchange."""
    account = format_address(actor)
    titles = dict.fromkeys(leg.asset for leg in terms.legs if TITLE_SEPARATOR in leg.asset)
    if actor not in terms.witnesses or not titles:
        return {}
    charge_text = (
        f"delivery removes every charge, such as a mortgage, that {account} holds on "
        f"{' and '.join(titles)}, whether or not the legs repay the debt"
    )
    caveat_text = f"the caveats that {account} holds do not prevent this delivery"
    return {"charges": charge_text, "caveats": caveat_text}


def _movement_text(view: NodeView, leg: Leg) -> str:
    amount = view.amount_text(leg.amount, leg.asset)
    return f"{amount} from {format_address(leg.giver)} to {format_address(leg.receiver)}"


def _held_text(view: NodeView, order: OrderHold) -> str:
    return f"at most {view.amount_text(order.amount, order.asset)}"


def later_effects(view: NodeView, operation: Operation, actor: Address) -> dict[str, str]:
    """Describe what can happen after the transaction. The arguments are those of `summarize`."""
    match operation, _terms(view, operation):
        case ProposeSettlement() as terms, _ if not _gives(actor, terms):
            return {"delivery": _delivery_text(terms)}  # Only a giver affirms by proposing.
        case ProposeSettlement() | AffirmSettlement(secret=None), ProposeSettlement() as terms:
            return dict(_affirmation_effects(actor, terms))
        case OrderHold() as order, _:
            payout_text = (
                f"until {time_text(order.until_ms)}, the agency of "
                f"{format_address(order.second)} alone can pay the locked amount to "
                f"{format_address(order.beneficiary)}"
            )
            return {"payout": payout_text}
        case FreezeAccount() as freeze, _ if freeze.second and freeze.until_ms != LIFT_FREEZE:
            cancel_text = (
                "during the freeze, any single agency can cancel the settlements in which "
                f"{format_address(freeze.account)} gives"
            )
            return {"settlements": cancel_text}
        case SetKeys(), _:
            return _kept_address(actor)
        case RecoverAccount() as recovery, _:
            return _kept_address(recovery.account)
    return {}


def _kept_address(account: Address) -> dict[str, str]:
    return {"address": f"stays {format_address(account)}, so give it as --sender with a new key"}


def _delivery_text(terms: ProposeSettlement) -> str:
    until = time_text(terms.until_ms)
    if terms.lock:
        condition = f"the settlement is claimed with the secret by {until}"
    else:
        condition = (
            f"all givers and witnesses have affirmed by {until}; delivery follows as soon as that "
            "condition is met, possibly in this transaction"
        )
    return (
        f"the legs are delivered only if {condition}; before that, a cancellation, a freeze, an "
        "asset's issuer or a caveat can still prevent the delivery"
    )


def _gives(account: Address, terms: ProposeSettlement) -> bool:
    return any(leg.giver == account for leg in terms.legs)


def _affirmation_effects(actor: Address, terms: ProposeSettlement) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each consequence of affirming an exchange."""
    is_only_giver = all(leg.giver == actor for leg in terms.legs)
    if is_only_giver and terms.lock is None and not terms.witnesses:
        yield "delivery", "the legs are delivered at once, like a transfer"
        return
    yield "delivery", _delivery_text(terms)
    if _gives(actor, terms):
        lock_text = (
            "what the acting account gives stays locked until delivery or cancellation, even after "
            "the expiry; once all givers have affirmed, it cannot cancel alone before the expiry"
        )
        yield "locked", lock_text
