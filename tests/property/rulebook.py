"""The rules of ``docs/protocol.md``, sections 3 and 4, once more and on their own.

Written from the text, as plainly as possible. It is handed operations as they were decoded, and
shares no rule, record or arithmetic with the ledger: ``test_instruments`` plays both and compares.
"""

from collections import namedtuple
from functools import partialmethod
from hashlib import sha256
from typing import Any

from msgspec.msgpack import encode
from msgspec.structs import replace

from ledger.values import name_of

DAY = 86_400_000
LAND, MEMBERSHIP, ENFORCEMENT = 6, 10, 11
FOR_EVER = 2**53 - 1

Organisation = namedtuple("Organisation", "powers admin")
Licence = namedtuple("Licence", "regulator until sandbox")
Account = namedtuple("Account", "organisation control is_active")
Asset = namedtuple("Asset", "kind issuer policy supply holders is_title bound")
Bond = namedtuple("Bond", "holder is_charge owner until")
Holding = namedtuple("Holding", "amount is_authorised day sent", defaults=(0, False, 0, 0))
Deal = namedtuple("Deal", "legs waiting witnesses lock until is_order")
Leg = namedtuple("Leg", "giver receiver asset amount")


def need(condition: object, code: str) -> None:
    if not condition:
        raise PermissionError(code)


def address_of(op: Any) -> bytes:
    terms = op.keys, op.transfer_threshold, op.admin_threshold, op.number
    return sha256(b"MBI-ADDR-v1\0\0\0\0\0" + encode(terms)).digest()[:20]


def home(asset: str) -> str:
    return asset.partition("/")[0]


class Rulebook:
    """A country in one dictionary: what is there, by kind and name."""

    def __init__(self) -> None:
        self.state: dict[Any, Any] = {}

    def judge(self, transaction: Any, now: int) -> str:
        """Do what a transaction says, wholly or not at all; return the code of its receipt."""
        before, self.now = self.state, now
        self.signers, self.has_memo = transaction.signers, bool(transaction.memo)
        self.state = dict(before)
        try:
            sources = (operation.source for operation in transaction.operations)
            actors = {who: self.account(who) for who in (transaction.sender, *sources) if who}
            need(all(actor.is_active for actor in actors.values()), "account_suspended")
            need(self.has_signed(actors[transaction.sender]), "insufficient_signatures")
            for operation in transaction.operations:
                self.who = operation.source or transaction.sender
                self.actor = actors[self.who]
                need(self.has_signed(self.actor), "insufficient_signatures")
                getattr(self, name_of(type(operation)))(operation)
        except PermissionError as refusal:
            self.state = before
            return str(refusal)
        return "ok"

    # --- what is there ---

    def find(self, kind: str, name: Any) -> Any:
        need((kind, name) in self.state, f"{kind}_unknown")
        return self.state[kind, name]

    account = partialmethod(find, "account")
    asset = partialmethod(find, "asset")

    def holding(self, who: bytes, asset: str) -> Any:
        return self.state.get(("holding", who, asset), Holding())

    def new(self, kind: str, name: Any, record: Any) -> None:
        need((kind, name) not in self.state, f"{kind}_exists")
        self.state[kind, name] = record

    def change(self, *name: Any, **fields: Any) -> None:
        self.state[name] = self.state.get(name, Holding())._replace(**fields)

    def add(self, who: bytes, asset: str, amount: int) -> None:
        self.change("holding", who, asset, amount=self.holding(who, asset).amount + amount)

    # --- what rules ask for (4.1) ---

    def has_signed(self, account: Any, threshold: str = "transfer_threshold") -> bool:
        weight = sum(key.weight for key in account.control.keys if key.public_key in self.signers)
        return bool(weight >= getattr(account.control, threshold))

    is_ruled = partialmethod(has_signed, threshold="admin_threshold")

    def admin_of(self, organisation: str, licence: int = 0) -> Any:
        need(self.is_ruled(self.actor), "insufficient_signatures")
        need(self.find("organisation", organisation).admin == self.who, "not_organisation_admin")
        return self.licence(self.actor.organisation, licence) if licence else None

    def issuer_of(self, name: str, *, is_licensed: bool = False) -> Any:
        asset = self.asset(name)
        need(asset.issuer == self.who, "not_issuer")
        if is_licensed:
            self.licence(self.actor.organisation, asset.kind)
        return asset

    def licence(self, organisation: str, kind: int) -> Any:
        found = self.state.get(("licence", organisation, kind))
        need(found and self.now <= found.until, "licence_missing")
        return found

    def power(self, who: bytes, account: Any, kind: int) -> None:
        organisation = self.state["organisation", account.organisation]
        need(kind in organisation.powers, "power_missing")
        need(organisation.admin == who, "not_organisation_admin")

    def regulator(self, kind: int) -> None:
        need(self.is_ruled(self.actor), "insufficient_signatures")
        self.power(self.who, self.actor, kind)

    def ends_within(self, days: int, until: int) -> None:
        need(self.now <= until <= self.now + days * DAY, "until_out_of_range")

    def two_agencies(self, second: bytes) -> None:
        other = self.account(second)
        self.power(self.who, self.actor, ENFORCEMENT)
        self.power(second, other, ENFORCEMENT)
        both = self.is_ruled(self.account(self.who)) and self.is_ruled(other)
        need(both and other.organisation != self.actor.organisation, "second_agency_missing")

    def may_receive(self, who: bytes, name: str) -> None:
        asset = self.asset(name)
        need(self.account(who).is_active, "account_suspended")
        if asset.policy.holder_authorisation and who != asset.issuer:
            need(self.holding(who, name).is_authorised, "holder_not_authorised")
            licence = self.state["licence", home(name), asset.kind]
            is_tried = licence.sandbox and licence.sandbox.asset == name
            need(not is_tried or self.now <= licence.until, "licence_missing")

    def is_free(self, name: str, owner: bytes, agreed: Any = ()) -> None:
        """Raise unless all to whom it is bound are among these, or sign now."""
        for bond in self.asset(name).bound.values():
            if self.now <= bond.until and bond.owner in (None, owner):
                has_signed = not agreed and self.has_signed(self.account(bond.holder))
                need(has_signed or bond.holder in agreed, "consent_missing")

    def spend(self, name: str, amount: int) -> None:
        policy, had = self.asset(name).policy, self.holding(self.who, name)
        need(self.has_memo or not policy.memo_required, "memo_required")
        need(had.amount >= amount, "insufficient_balance")
        self.add(self.who, name, -amount)
        if self.who != self.asset(name).issuer:
            need(amount <= (policy.transfer_max or amount), "transfer_limit_exceeded")
            if policy.day_max:
                sent = amount + (had.sent if had.day == self.now // DAY else 0)
                need(sent <= policy.day_max, "day_limit_exceeded")
                self.change("holding", self.who, name, day=self.now // DAY, sent=sent)

    # --- organisations and accounts (4.2, 4.3) ---

    def register_organisation(self, op: Any) -> None:
        self.regulator(MEMBERSHIP)
        self.new("organisation", op.organisation, Organisation((), address_of(op)))
        self.new("account", address_of(op), Account(op.organisation, op, True))

    def regulate(self, op: Any) -> None:
        self.regulator(op.licence_class)
        found = self.state.get(("licence", op.holder, op.licence_class))
        if found and self.now <= found.until and found.regulator != self.actor.organisation:
            powers = self.state["organisation", found.regulator].powers
            need(op.licence_class not in powers, "foreign_licence")

    def grant_licence(self, op: Any) -> None:
        self.regulate(op)
        self.find("organisation", op.holder)
        licence = Licence(self.actor.organisation, op.until_ms, op.sandbox)
        self.state["licence", op.holder, op.licence_class] = licence

    def revoke_licence(self, op: Any) -> None:
        self.regulate(op)
        self.licence(op.holder, op.licence_class)
        self.change("licence", op.holder, op.licence_class, until=self.now - 1)

    def register_account(self, op: Any) -> None:
        self.admin_of(op.organisation, MEMBERSHIP)
        self.new("account", address_of(op), Account(op.organisation, op, True))

    def set_keys(self, op: Any) -> None:
        need(self.is_ruled(self.actor), "insufficient_signatures")
        self.change("account", self.who, control=op)

    def set_status(self, op: Any) -> None:
        self.admin_of(self.account(op.account).organisation)
        need(op.account != self.who, "admin_lockout")
        self.change("account", op.account, is_active=op.status == 1)

    def adopt_account(self, op: Any) -> None:
        self.admin_of(op.organisation, MEMBERSHIP)
        account = self.account(op.account)
        need(self.find("organisation", account.organisation).admin != op.account, "admin_lockout")
        need(self.is_ruled(account), "insufficient_signatures")
        self.change("account", op.account, organisation=op.organisation, is_active=True)

    # --- assets and titles (4.4, 4.5) ---

    def create_asset(self, op: Any) -> None:
        sandbox = self.admin_of(home(op.asset), op.asset_class).sandbox
        self.new("asset", op.asset, Asset(op.asset_class, op.issuer, op.policy, 0, 0, False, {}))
        need(self.account(op.issuer).organisation == home(op.asset), "foreign_issuer")
        fits = not sandbox or (sandbox.asset == op.asset and op.policy.holder_authorisation)
        need(fits, "sandbox_exceeded")

    def mint(self, op: Any) -> None:
        asset = self.issuer_of(op.asset, is_licensed=True)
        need(asset.kind < LAND, "wrong_class")
        self.change("asset", op.asset, supply=asset.supply + op.amount)
        for organisation in (self.actor.organisation, home(op.asset)):
            sandbox = self.state["licence", organisation, asset.kind].sandbox
            room = sandbox.supply_max if sandbox and sandbox.asset == op.asset else 0
            need(not sandbox or self.asset(op.asset).supply <= room, "sandbox_exceeded")
        self.may_receive(op.to, op.asset)
        self.add(op.to, op.asset, op.amount)

    def burn(self, op: Any) -> None:
        asset = self.issuer_of(op.asset)
        need(self.holding(self.who, op.asset).amount >= op.amount, "insufficient_balance")
        need(not asset.is_title or op.amount == asset.supply, "wrong_class")
        self.is_free(op.asset, self.who)
        self.change("asset", op.asset, supply=asset.supply - op.amount)
        self.add(self.who, op.asset, -op.amount)

    def transfer(self, op: Any) -> None:
        asset = self.asset(op.asset)
        need(self.who != op.to, "self_transfer")
        need(self.has_memo or not asset.policy.memo_required, "memo_required")
        self.is_free(op.asset, self.who)
        self.may_receive(op.to, op.asset)
        self.spend(op.asset, op.amount)
        self.add(op.to, op.asset, op.amount)

    def authorise_holder(self, op: Any) -> None:
        asset = self.issuer_of(op.asset)
        self.account(op.holder)
        if op.is_authorised and not self.holding(op.holder, op.asset).is_authorised:
            sandbox = self.state["licence", home(op.asset), asset.kind].sandbox
            need(not sandbox or asset.holders < sandbox.holders_max, "sandbox_exceeded")
            self.change("asset", op.asset, holders=asset.holders + 1)
        self.change("holding", op.holder, op.asset, is_authorised=op.is_authorised)

    def register_title(self, op: Any) -> None:
        register = self.issuer_of(op.register, is_licensed=True)
        title = f"{op.register}:{op.reference}"
        need(register.kind >= LAND and not register.is_title, "wrong_class")
        need(("asset", title) not in self.state, "title_exists")
        supply = sum(share.shares for share in op.owners)
        self.state["asset", title] = register._replace(is_title=True, supply=supply)
        for share in op.owners:
            self.may_receive(share.owner, title)
            self.add(share.owner, title, share.shares)

    def bind(self, op: Any, room: int, *terms: Any) -> None:
        self.account(op.holder)
        bound = self.asset(op.title).bound.items()
        live = {document: bond for document, bond in bound if self.now <= bond.until}
        need(len(live) < room and op.document not in live, "encumbrance_exists")
        self.change("asset", op.title, bound=live | {op.document: Bond(op.holder, *terms)})

    def charge_title(self, op: Any) -> None:
        title = self.asset(op.title)
        signed = [who for who in dict.fromkeys(op.owners) if self.has_signed(self.account(who))]
        shares = sum(self.holding(owner, op.title).amount for owner in signed)
        need(title.is_title and shares == title.supply > 0, "owner_missing")
        for owner in signed:
            self.is_free(op.title, owner)
        self.bind(op, 12, True, None, FOR_EVER)

    def enter_caveat(self, op: Any) -> None:
        need(self.issuer_of(op.title, is_licensed=True).is_title, "wrong_class")
        if op.until_ms is not None or op.holder != self.who:
            self.ends_within(2196, op.until_ms or 0)
        self.bind(op, 16, False, op.owner, op.until_ms or FOR_EVER)

    def discharge_title(self, op: Any) -> None:
        title = self.asset(op.title)
        bound = dict(title.bound)
        bond: Any = bound.pop(op.document, None)
        need(bond, "encumbrance_unknown")
        if op.second:
            self.two_agencies(op.second)
        else:
            need(self.who in (bond.holder, bond.is_charge or title.issuer), "not_issuer")
        self.change("asset", op.title, bound=bound)

    # --- settlements, orders, records (4.6 to 4.8) ---

    def open_deal(self, name: bytes) -> Any:
        need(self.state.get(("settlement", name)), "settlement_closed")
        return self.state["settlement", name]

    def propose(self, op: Any, *terms: Any) -> Any:
        name = sha256(b"MBI-SETTLE-v1\0\0\0" + encode(replace(op, source=self.who))).digest()
        self.new("settlement", name, Deal(*terms))
        return name

    def propose_settlement(self, op: Any) -> None:
        self.ends_within(366, op.until_ms)
        waiting = {leg.giver for leg in op.legs} | {*op.witnesses}
        need(self.who in waiting | {leg.receiver for leg in op.legs}, "not_party")
        for leg in op.legs:
            self.asset(leg.asset)
        name = self.propose(op, op.legs, waiting, op.witnesses, op.lock, op.until_ms, False)
        if self.who in waiting - {*op.witnesses}:
            self.affirm(name)

    def affirm_settlement(self, op: Any) -> None:
        deal = self.open_deal(op.settlement)
        need(self.now <= deal.until, "settlement_closed")
        if op.secret:
            need(not deal.waiting and sha256(op.secret).digest() == deal.lock, "wrong_secret")
            self.change("settlement", op.settlement, lock=None)
        else:
            need(self.who in deal.waiting, "not_party")
        if deal.is_order:
            self.power(self.who, self.actor, ENFORCEMENT)
            need(self.is_ruled(self.account(self.who)), "insufficient_signatures")
            first = self.account(deal.witnesses[0])
            need(first.organisation != self.actor.organisation, "not_party")
        self.affirm(op.settlement)

    def affirm(self, name: bytes) -> None:
        deal = self.state["settlement", name]
        for leg in deal.legs:
            if leg.giver == self.who and self.who in deal.waiting:
                self.may_receive(leg.receiver, leg.asset)
                self.spend(leg.asset, leg.amount)
        self.change("settlement", name, waiting=deal.waiting - {self.who})
        if not deal.waiting - {self.who} and not deal.lock:
            for leg in () if deal.is_order else deal.legs:
                self.is_free(leg.asset, leg.giver, {leg.receiver, *deal.witnesses})
            self.end(name, "receiver")

    def end(self, name: bytes, side: str) -> None:
        deal = self.state["settlement", name]
        for leg in deal.legs:
            if leg.giver not in deal.waiting:
                self.add(getattr(leg, side), leg.asset, leg.amount)
        self.state["settlement", name] = None

    def cancel_settlement(self, op: Any) -> None:
        deal = self.open_deal(op.settlement)
        givers, receivers = {leg.giver for leg in deal.legs}, {leg.receiver for leg in deal.legs}
        parties = receivers | givers if givers & deal.waiting else receivers - givers
        need(self.now > deal.until or self.who in parties | {*deal.witnesses}, "not_party")
        self.end(op.settlement, "giver")

    def order_hold(self, op: Any) -> None:
        self.regulator(ENFORCEMENT)
        self.account(op.beneficiary)
        if self.is_ruled(self.account(op.second)):
            self.two_agencies(op.second)
            self.ends_within(366, op.until_ms)
        else:
            self.ends_within(3, op.until_ms)
            last = self.state.get(("lone", op.owner, op.asset), -FOR_EVER)
            need(self.now >= last + 30 * DAY, "second_agency_missing")
            self.state["lone", op.owner, op.asset] = self.now
        amount = min(op.amount, self.holding(op.owner, op.asset).amount)
        need(amount, "insufficient_balance")
        self.add(op.owner, op.asset, -amount)
        legs = (Leg(op.owner, op.beneficiary, op.asset, amount),)
        self.propose(op, legs, {op.second}, (self.who,), None, op.until_ms, True)

    def anchor_record(self, op: Any) -> None:
        self.new("anchor", (self.who, op.reference), op.document)
