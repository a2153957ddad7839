"""Genesis records of charged titles, including states that no transaction can reach."""

from msgspec.structs import replace

from ledger.genesis import asset_records
from ledger.instruments.settlements import (
    Proposal,
    ProposeSettlement,
    Settlement,
    SettlementOutcome,
    settlement_id,
)
from ledger.records import AssetClass, Encumbrance, Holding, Record
from ledger.values import Amount
from tests.support.genesis import address, make_asset
from tests.support.operations import DOCUMENT

_SHARES = 2


def charged_title_records(title_id: str, charge: Encumbrance) -> dict[bytes, Record]:
    """Return a charged title in the register of ``make_economy``. Alice owns both shares."""
    title = make_asset(title_id, "land", AssetClass.LAND)
    title = replace(title, document=DOCUMENT, encumbrances=(charge,))
    return asset_records(title, {address("alice"): _SHARES})


def locked_title_records(proposal: ProposeSettlement, charge: Encumbrance) -> dict[bytes, Record]:
    """Return such a title, and alice's settlement of one leg, which waits for its witnesses."""
    (leg,) = proposal.legs
    alice = address("alice")
    records = charged_title_records(leg.asset, charge)
    records[Holding.key(alice, leg.asset)] = Holding(
        amount=Amount(_SHARES - leg.amount), is_authorised=True, day=0, day_sent=Amount(0)
    )
    records[Settlement.key(settlement_id(alice, proposal))] = Settlement(
        outcome=SettlementOutcome.OPEN,
        legs=proposal.legs,
        waiting=proposal.witnesses,
        witnesses=proposal.witnesses,
        lock=None,
        until_ms=proposal.until_ms,
        is_order=False,
        proposal=Proposal(proposer=alice, salt=proposal.salt),
    )
    return records
