"""Short constructors for operations, which take account names instead of addresses."""

from typing import Final

from ledger.instruments.accounts import RegisterAccount
from ledger.instruments.assets import CreateAsset, Mint, SetAsset, Transfer
from ledger.instruments.attestations import AttestDocument, RevokeDocument
from ledger.instruments.freezes import FreezeAccount, RecoverAccount
from ledger.instruments.orders import OrderHold
from ledger.instruments.organisations import GrantLicence, Sandbox
from ledger.instruments.settlements import (
    AffirmSettlement,
    CancelSettlement,
    Leg,
    ProposeSettlement,
)
from ledger.instruments.titles import ChargeTitle, DischargeTitle, EnterCaveat, RegisterTitle, Share
from ledger.records import AssetClass, AssetPolicy
from ledger.values import Address, Amount, Digest, TimeMs
from tests.support.genesis import LAND, MYR, OPEN_POLICY, address, key_weight

LOT: Final = f"{LAND}:GRN-1234"
DOCUMENT: Final = Digest(b"d" * 32)
OTHER_DOCUMENT: Final = Digest(b"e" * 32)


def _optional_address(name: str | None) -> Address | None:
    return None if name is None else address(name)


def register(name: str, organisation: str = "bank") -> RegisterAccount:
    return RegisterAccount(None, organisation, (key_weight(name),), 1, 1)


def pay(to: str, amount: int, asset: str = MYR, source: str | None = None) -> Transfer:
    return Transfer(_optional_address(source), address(to), asset, Amount(amount))


def mint(to: str, amount: int, asset: str = MYR) -> Mint:
    return Mint(None, asset, address(to), Amount(amount))


def create(
    asset: str,
    asset_class: AssetClass = AssetClass.E_MONEY,
    policy: AssetPolicy = OPEN_POLICY,
    issuer: str = "issuer",
) -> CreateAsset:
    return CreateAsset(None, asset, "Name", asset_class, 0, address(issuer), policy)


def set_asset(
    asset: str = MYR,
    issuer: str = "issuer",
    policy: AssetPolicy = OPEN_POLICY,
    *,
    is_paused: bool = False,
) -> SetAsset:
    return SetAsset(None, asset, address(issuer), policy, is_paused, None)


def grant(
    holder: str, licence_class: AssetClass, until_ms: int, sandbox: Sandbox | None = None
) -> GrantLicence:
    return GrantLicence(None, holder, licence_class, "trial", TimeMs(until_ms), sandbox)


def title(reference: str = "GRN-1234", register: str = LAND, **shares: int) -> RegisterTitle:
    owners = tuple(Share(address(name), Amount(number)) for name, number in shares.items())
    return RegisterTitle(None, register, reference, DOCUMENT, owners)


def charge(holder: str, *owners: str, title: str = LOT, document: Digest = DOCUMENT) -> ChargeTitle:
    return ChargeTitle(None, title, tuple(map(address, owners)), address(holder), document)


def caveat(holder: str, until_ms: TimeMs | None, owner: str | None = None) -> EnterCaveat:
    return EnterCaveat(
        None, LOT, address(holder), OTHER_DOCUMENT, _optional_address(owner), until_ms
    )


def discharge(document: Digest = DOCUMENT, second: str | None = None) -> DischargeTitle:
    return DischargeTitle(None, LOT, document, _optional_address(second))


def leg(giver: str, receiver: str, asset: str, amount: int) -> Leg:
    return Leg(address(giver), address(receiver), asset, Amount(amount))


def propose_settlement(
    until_ms: int, *legs: Leg, witnesses: tuple[str, ...] = (), lock: Digest | None = None
) -> ProposeSettlement:
    others = tuple(map(address, witnesses))
    return ProposeSettlement(None, 0, legs, others, lock, TimeMs(until_ms))


def large_operation() -> ProposeSettlement:
    """Return a well-formed operation of about 2,500 bytes, for tests of size limits."""
    return propose_settlement(0, *[leg("alice", "bob", "x" * 110, 1)] * 16)


def affirm(settlement: Digest, secret: bytes | None = None) -> AffirmSettlement:
    return AffirmSettlement(None, settlement, secret)


def hold(owner: str, amount: int, until_ms: int, asset: str = MYR) -> OrderHold:
    """Return an order that pays dave once the court confirms it."""
    return OrderHold(
        source=None,
        owner=address(owner),
        asset=asset,
        amount=Amount(amount),
        beneficiary=address("dave"),
        second=address("court"),
        document=DOCUMENT,
        basis="Act 613",
        until_ms=TimeMs(until_ms),
    )


def freeze(name: str, until_ms: int, second: str | None = None) -> FreezeAccount:
    return FreezeAccount(
        None, address(name), _optional_address(second), DOCUMENT, "Act 613", TimeMs(until_ms)
    )


def recover(name: str, new_key: str, second: str = "court") -> RecoverAccount:
    keys = (key_weight(new_key),)
    return RecoverAccount(None, address(name), keys, 1, 1, address(second), DOCUMENT, "Act 97")


def attest(organisation: str, until_ms: int | None = None) -> AttestDocument:
    expiry = None if until_ms is None else TimeMs(until_ms)
    return AttestDocument(None, organisation, DOCUMENT, expiry)


def revoke(organisation: str) -> RevokeDocument:
    return RevokeDocument(None, organisation, DOCUMENT)


def cancel(settlement: Digest, second: str | None = None) -> CancelSettlement:
    return CancelSettlement(None, settlement, _optional_address(second))
