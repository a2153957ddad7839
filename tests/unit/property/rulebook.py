"""An independent model of the rules in ``docs/protocol.md``, sections 2.7, 2.8, 3 and 4.

The model was written from the protocol text. It takes decoded operations, but shares no rules,
records or arithmetic with the ledger. ``test_instruments`` runs both and compares the results. Each
operation is the method of ``Rulebook`` that has its name.
"""

from collections import namedtuple
from collections.abc import Callable
from functools import cache, partialmethod
from hashlib import sha256
from typing import Any

from msgspec.msgpack import encode
from msgspec.structs import astuple, replace

from ledger.values import name_of

DAY = 86_400_000
LAND = 6
MEMBERSHIP = 10
ENFORCEMENT = 11
NEVER = 2**53 - 1
FIRST_CHECKS = {
    "set_status": ("account", "account"),
    "mint": ("asset", "asset"),
    "authorise_holder": ("asset", "asset"),
    "register_title": ("asset", "register"),
    "enter_caveat": ("asset", "title"),
}
"""The kind and the field of the record that must exist before an actor's threshold is checked."""

Organisation = namedtuple("Organisation", "powers admin")
Licence = namedtuple("Licence", "regulator until sandbox")
Account = namedtuple(
    "Account", "organisation signing is_active frozen_until is_joint", defaults=(0, False)
)
Asset = namedtuple(
    "Asset",
    "kind issuer policy supply authorisations is_title encumbrances is_paused",
    defaults=(False,),
)
Encumbrance = namedtuple("Encumbrance", "holder is_charge owner until")
Holding = namedtuple("Holding", "amount is_authorised day sent", defaults=(0, False, 0, 0))
Settlement = namedtuple("Settlement", "legs waiting witnesses lock until agencies is_joint")
Leg = namedtuple("Leg", "giver receiver asset amount")
UsedKey = namedtuple("UsedKey", "transaction time")

operation_name: Callable[[type], str] = cache(name_of)


def require(condition: object, code: str) -> None:
    """Fail the transaction with an error code unless the condition holds."""
    if not condition:
        raise PermissionError(code)


def tagged_hash(tag: str, data: bytes) -> bytes:
    return sha256(tag.encode().ljust(16, b"\0") + data).digest()


def address_of(op: Any) -> bytes:
    terms = op.keys, op.transfer_threshold, op.admin_threshold, op.number
    return tagged_hash("MBI-ADDR-v1", encode(terms))[:20]


def organisation_of(asset: str) -> str:
    return asset.partition("/")[0]


def transaction_weight(wire: bytes, transaction: dict[str, Any]) -> int:
    """Return the weight of a transaction, given its wire bytes and its JSON form (section 2.7)."""
    size = len(wire)
    total = 20 + size // 8 + len(transaction["signers"]) * (50 + size // 256)
    total += 40 if transaction["idempotency_key"] else 0
    for operation in transaction["operations"]:
        total += operation_weight(operation) + (0 if operation["source"] is None else 15)
    return total


def operation_weight(operation: dict[str, Any]) -> int:
    """Return the weight of an operation in its JSON form (section 2.7)."""
    keys, owners, legs, witnesses, approvals = (
        len(operation.get(name, ()))
        for name in ("keys", "owners", "legs", "witnesses", "signatures")
    )
    members = len(operation.get("change", {}).get("validators", ()))
    consent = 240 if ":" in operation.get("asset", operation.get("title", "")) else 0
    weights = {
        "register_account": 65 + 60 * keys,
        "set_keys": 35 + 60 * keys,
        "set_status": 50,
        "create_asset": 80,
        "mint": 75,
        "burn": 45 + consent,
        "transfer": 60 + consent,
        "authorise_holder": 75,
        "change_network": 1290 + approvals * (50 + members) + 120 * members,
        "propose_settlement": 60 + 95 * legs + 10 * witnesses,
        "affirm_settlement": 2340,
        "cancel_settlement": 820,
        "register_organisation": 105 + 60 * keys,
        "grant_licence": 65,
        "revoke_licence": 35,
        "register_title": 65 + 50 * owners,
        "charge_title": 40 + owners * (15 + consent),
        "enter_caveat": 70,
        "discharge_title": 70,
        "order_hold": 140,
        "anchor_record": 50,
        "adopt_account": 50,
        "freeze_account": 65,
        "recover_account": 90 + 60 * keys,
        "set_asset": 50,
        "attest_document": 65,
        "revoke_document": 35,
    }
    name = operation["type"]
    assert name in weights, f"add {name} to `weights` in {__file__}"
    return weights[name]


class Rulebook:
    """A model ledger whose state is one dictionary, keyed by (record kind, identifier...)."""

    def __init__(self) -> None:
        self.state: dict[Any, Any] = {}
        self.used_keys: dict[tuple[bytes, str], UsedKey] = {}
        """The used idempotency keys by (sender, key), in the order of their use."""

    def execute(self, transaction: Any, now: int) -> str:
        """Apply a transaction atomically, and return the code that its receipt must have."""
        self.acts: list[tuple[str, ...]] = []
        """The organisations that each act of an agency, regulator or sponsor names (6.4)."""
        key = transaction.sender, transaction.idempotency_key
        if key in self.used_keys:
            original = self.used_keys[key].transaction
            is_same = (original.operations, original.memo) == (
                transaction.operations,
                transaction.memo,
            )
            return "idempotency_duplicate" if is_same else "idempotency_conflict"
        before = self.state
        self.now = now
        self.signers = transaction.signers
        self.has_memo = bool(transaction.memo)
        self.is_alone = len(transaction.operations) == 1
        self.state = dict(before)
        try:
            sources = (operation.source for operation in transaction.operations)
            actors = {}
            for address in filter(None, (transaction.sender, *sources)):
                actors[address] = self.account(address)
                require(actors[address].is_active, "account_suspended")
                require(not self.is_frozen(actors[address]), "account_frozen")
            require(self.has_signed(actors[transaction.sender]), "insufficient_signatures")
            for operation in transaction.operations:
                self.actor_address = operation.source or transaction.sender
                self.actor = actors[self.actor_address]
                name = operation_name(type(operation))
                if name in FIRST_CHECKS:
                    kind, field = FIRST_CHECKS[name]
                    self.find(kind, getattr(operation, field))
                require(self.has_signed(self.actor), "insufficient_signatures")
                assert hasattr(self, name), f"add a method {name} to Rulebook in {__file__}"
                getattr(self, name)(operation)
        except PermissionError as rejection:
            self.state = before
            self.acts = []
            return str(rejection)
        if transaction.idempotency_key:
            self.used_keys[key] = UsedKey(transaction, now)
        return "ok"

    def idempotency_log(self, chain_id: bytes) -> tuple[int, bytes]:
        """Return the count and the digest of the idempotency log."""
        digest = bytes(32)
        for (sender, key), (transaction, time) in self.used_keys.items():
            entry = (
                tagged_hash("MBI-IDEM-KEY-v1", sender + key.encode()),
                tagged_hash("MBI-REQUEST-v1", encode((transaction.operations, transaction.memo))),
                tagged_hash("MBI-TX-v1", chain_id + encode(astuple(transaction)[:-1])),
                time,
            )
            digest = tagged_hash("MBI-IDEM-LOG-v1", digest + encode(entry))
        return len(self.used_keys), digest

    # --- State access -----------------------------------------------------------------------------

    def find(self, kind: str, name: Any) -> Any:
        require((kind, name) in self.state, f"{kind}_unknown")
        return self.state[kind, name]

    def account(self, address: bytes) -> Any:
        return self.find("account", address)

    def asset(self, name: str) -> Any:
        """Return an asset. A title has the current issuer of its register."""
        asset = self.find("asset", name)
        if not asset.is_title:
            return asset
        register = self.state["asset", name.partition(":")[0]]
        encumbrances = dict(asset.encumbrances)
        for document, encumbrance in asset.encumbrances.items():
            if not encumbrance.is_charge and encumbrance.until == NEVER:
                encumbrances[document] = encumbrance._replace(holder=register.issuer)
        return asset._replace(issuer=register.issuer, encumbrances=encumbrances)

    def is_frozen(self, account: Any) -> bool:
        return bool(self.now <= account.frozen_until)

    def is_jointly_frozen(self, address: bytes) -> bool:
        account = self.account(address)
        return bool(account.is_joint and self.is_frozen(account))

    def is_agency(self, organisation: str) -> bool:
        return ENFORCEMENT in self.state["organisation", organisation].powers

    def holding(self, address: bytes, asset: str) -> Any:
        return self.state.get(("holding", address, asset), Holding())

    def new(self, kind: str, name: Any, record: Any) -> None:
        require((kind, name) not in self.state, f"{kind}_exists")
        self.state[kind, name] = record

    def change(self, *name: Any, **fields: Any) -> None:
        self.state[name] = self.state.get(name, Holding())._replace(**fields)

    def add(self, address: bytes, asset: str, amount: int) -> None:
        self.change("holding", address, asset, amount=self.holding(address, asset).amount + amount)

    # --- Requirements (4.1) -----------------------------------------------------------------------

    def has_signed(self, account: Any, threshold: str = "transfer_threshold") -> bool:
        weight = sum(key.weight for key in account.signing.keys if key.public_key in self.signers)
        is_reached = bool(weight >= getattr(account.signing, threshold))
        require(not (is_reached and self.is_frozen(account)), "account_frozen")
        return is_reached

    has_signed_as_admin = partialmethod(has_signed, threshold="admin_threshold")

    def admin_of(self, organisation: str, licence: int = 0) -> Any:
        require(self.has_signed_as_admin(self.actor), "insufficient_signatures")
        require(
            self.find("organisation", organisation).admin == self.actor_address,
            "not_organisation_admin",
        )
        return self.licence(organisation, licence) if licence else None

    def issuer_of(self, name: str, *, is_licensed: bool = False) -> Any:
        asset = self.asset(name)
        require(asset.issuer == self.actor_address, "not_issuer")
        if is_licensed:
            self.licence(organisation_of(name), asset.kind)
        require(self.actor.organisation == organisation_of(name), "foreign_issuer")
        return asset

    def licence(self, organisation: str, kind: int) -> Any:
        found = self.state.get(("licence", organisation, kind))
        require(found and self.now <= found.until, "licence_missing")
        return found

    def require_power(self, address: bytes, account: Any, kind: int) -> None:
        organisation = self.state["organisation", account.organisation]
        require(kind in organisation.powers, "power_missing")
        require(organisation.admin == address, "not_organisation_admin")

    def require_regulator(self, kind: int) -> None:
        require(self.has_signed_as_admin(self.actor), "insufficient_signatures")
        self.require_power(self.actor_address, self.actor, kind)

    def require_end_within(self, days: int, until: int) -> None:
        require(self.now <= until <= self.now + days * DAY, "until_out_of_range")

    def require_two_agencies(self, second: bytes) -> None:
        other = self.account(second)
        self.require_power(self.actor_address, self.actor, ENFORCEMENT)
        self.require_power(second, other, ENFORCEMENT)
        require(other.organisation != self.actor.organisation, "second_agency_missing")
        for account in (self.account(self.actor_address), other):
            require(self.has_signed_as_admin(account), "second_agency_missing")
        self.acts.append((self.actor.organisation, other.organisation))

    def require_acts_for_agency(self) -> None:
        self.require_power(self.actor_address, self.actor, ENFORCEMENT)
        account = self.account(self.actor_address)
        require(self.has_signed_as_admin(account), "insufficient_signatures")
        self.acts.append((self.actor.organisation,))

    def require_receiver(self, address: bytes, name: str) -> None:
        asset = self.asset(name)
        require(self.account(address).is_active, "account_suspended")
        if address != asset.issuer:
            self.require_in_circulation(name)
            self.require_authorised(address, name)

    def require_in_circulation(self, name: str) -> None:
        asset = self.asset(name)
        require(not asset.is_paused, "asset_paused")
        licence = self.state["licence", organisation_of(name), asset.kind]
        if asset.policy.holder_authorisation and licence.sandbox:
            require(licence.sandbox.asset == name and self.now <= licence.until, "licence_missing")

    def require_authorised(self, address: bytes, name: str) -> None:
        if self.asset(name).policy.holder_authorisation:
            require(self.holding(address, name).is_authorised, "holder_not_authorised")

    def require_consent(self, name: str, owner: bytes, agreed: Any = ()) -> None:
        """Require each encumbrance holder to be in ``agreed`` or, without it, to have signed."""
        for encumbrance in self.asset(name).encumbrances.values():
            if self.now <= encumbrance.until and encumbrance.owner in (None, owner):
                has_signed = not agreed and self.has_signed(self.account(encumbrance.holder))
                require(has_signed or encumbrance.holder in agreed, "consent_missing")
                if encumbrance.is_charge:
                    require(agreed or self.is_alone, "consent_missing")
                elif encumbrance.until == NEVER:
                    self.licence(organisation_of(name), self.asset(name).kind)
                    sponsor = self.account(encumbrance.holder).organisation
                    require(sponsor == organisation_of(name), "foreign_issuer")

    def debit(self, giver: bytes, name: str, to: bytes, amount: int) -> None:
        policy, holding = self.asset(name).policy, self.holding(giver, name)
        require(self.has_memo or not policy.memo_required, "memo_required")
        require(holding.amount >= amount, "insufficient_balance")
        self.add(giver, name, -amount)
        if self.asset(name).issuer not in (giver, to):
            self.require_authorised(giver, name)
            require(amount <= (policy.transfer_max or amount), "transfer_limit_exceeded")
            if policy.day_max:
                sent = amount + (holding.sent if holding.day == self.now // DAY else 0)
                require(sent <= policy.day_max, "day_limit_exceeded")
                self.change("holding", giver, name, day=self.now // DAY, sent=sent)

    def move(self, giver: bytes, to: bytes, name: str, amount: int) -> None:
        """Move an amount of an asset under every control."""
        account = self.actor if giver == self.actor_address else self.account(giver)
        require(account.is_active, "account_suspended")
        require(not self.is_frozen(account), "account_frozen")
        asset = self.asset(name)
        require(giver != to, "self_transfer")
        require(self.has_memo or not asset.policy.memo_required, "memo_required")
        self.require_consent(name, giver)
        self.require_receiver(to, name)
        self.debit(giver, name, to, amount)
        self.add(to, name, amount)

    # --- organisations and accounts (4.2, 4.3) ---

    def register_organisation(self, op: Any) -> None:
        self.require_regulator(MEMBERSHIP)
        self.acts.append((self.actor.organisation,))
        self.new("organisation", op.organisation, Organisation((), address_of(op)))
        self.new("account", address_of(op), Account(op.organisation, op, True))

    def require_licence_authority(self, op: Any) -> None:
        self.require_regulator(op.licence_class)
        self.acts.append((self.actor.organisation,))
        found = self.state.get(("licence", op.holder, op.licence_class))
        if found and self.now <= found.until and found.regulator != self.actor.organisation:
            powers = self.state["organisation", found.regulator].powers
            require(op.licence_class not in powers, "foreign_licence")

    def grant_licence(self, op: Any) -> None:
        self.require_licence_authority(op)
        self.find("organisation", op.holder)
        licence = Licence(self.actor.organisation, op.until_ms, op.sandbox)
        self.state["licence", op.holder, op.licence_class] = licence

    def revoke_licence(self, op: Any) -> None:
        self.require_licence_authority(op)
        self.licence(op.holder, op.licence_class)
        self.change("licence", op.holder, op.licence_class, until=self.now - 1)

    def register_account(self, op: Any) -> None:
        self.admin_of(op.organisation, MEMBERSHIP)
        self.new("account", address_of(op), Account(op.organisation, op, True))

    def set_keys(self, op: Any) -> None:
        require(self.has_signed_as_admin(self.actor), "insufficient_signatures")
        self.change("account", self.actor_address, signing=op)

    def set_status(self, op: Any) -> None:
        sponsor = self.account(op.account).organisation
        self.admin_of(sponsor, 0 if op.status == 1 else MEMBERSHIP)
        self.acts.append((sponsor,))
        require(op.account != self.actor_address, "admin_lockout")
        self.change("account", op.account, is_active=op.status == 1)

    def adopt_account(self, op: Any) -> None:
        self.admin_of(op.organisation, MEMBERSHIP)
        account = self.account(op.account)
        require(
            self.find("organisation", account.organisation).admin != op.account, "admin_lockout"
        )
        require(self.has_signed_as_admin(account), "insufficient_signatures")
        self.change("account", op.account, organisation=op.organisation, is_active=True)

    # --- assets and titles (4.4, 4.5) ---

    def create_asset(self, op: Any) -> None:
        require(op.asset_class < LAND or op.decimals == 0, "invalid_operation")
        sandbox = self.admin_of(organisation_of(op.asset), op.asset_class).sandbox
        self.new("asset", op.asset, Asset(op.asset_class, op.issuer, op.policy, 0, 0, False, {}))
        require(self.account(op.issuer).organisation == organisation_of(op.asset), "foreign_issuer")
        fits = not sandbox or (sandbox.asset == op.asset and op.policy.holder_authorisation)
        require(fits, "sandbox_exceeded")

    def set_asset(self, op: Any) -> None:
        organisation = organisation_of(op.asset)
        self.admin_of(organisation)
        asset = self.asset(op.asset)
        require(self.account(op.issuer).organisation == organisation, "foreign_issuer")
        is_restricted = op.is_paused or any(astuple(op.policy))
        require(asset.kind < LAND or not is_restricted, "wrong_class")
        if asset.policy.holder_authorisation and not op.policy.holder_authorisation:
            require(not self.licence(organisation, asset.kind).sandbox, "sandbox_exceeded")
        self.change("asset", op.asset, issuer=op.issuer, policy=op.policy, is_paused=op.is_paused)

    def mint(self, op: Any) -> None:
        asset = self.issuer_of(op.asset, is_licensed=True)
        require(asset.kind < LAND, "wrong_class")
        require(asset.supply + op.amount < 2**63, "supply_overflow")
        self.change("asset", op.asset, supply=asset.supply + op.amount)
        sandbox = self.licence(organisation_of(op.asset), asset.kind).sandbox
        limit = sandbox.supply_max if sandbox and sandbox.asset == op.asset else 0
        require(not sandbox or self.asset(op.asset).supply <= limit, "sandbox_exceeded")
        require(not sandbox or asset.policy.holder_authorisation, "sandbox_exceeded")
        self.require_receiver(op.to, op.asset)
        self.add(op.to, op.asset, op.amount)

    def burn(self, op: Any) -> None:
        asset = self.issuer_of(op.asset)
        require(
            self.holding(self.actor_address, op.asset).amount >= op.amount, "insufficient_balance"
        )
        require(not asset.is_title or op.amount == asset.supply, "wrong_class")
        self.require_consent(op.asset, self.actor_address)
        self.change("asset", op.asset, supply=asset.supply - op.amount)
        self.add(self.actor_address, op.asset, -op.amount)

    def transfer(self, op: Any) -> None:
        self.move(self.actor_address, op.to, op.asset, op.amount)

    def authorise_holder(self, op: Any) -> None:
        asset = self.issuer_of(op.asset, is_licensed=op.is_authorised)
        self.account(op.holder)
        require(op.is_authorised or asset.policy.holder_authorisation, "wrong_class")
        if op.is_authorised and not self.holding(op.holder, op.asset).is_authorised:
            sandbox = self.state["licence", organisation_of(op.asset), asset.kind].sandbox
            require(not sandbox or asset.authorisations < sandbox.holders_max, "sandbox_exceeded")
            self.change("asset", op.asset, authorisations=asset.authorisations + 1)
        self.change("holding", op.holder, op.asset, is_authorised=op.is_authorised)

    def register_title(self, op: Any) -> None:
        register = self.issuer_of(op.register, is_licensed=True)
        title = f"{op.register}:{op.reference}"
        require(register.kind >= LAND and not register.is_title, "wrong_class")
        require(("asset", title) not in self.state, "title_exists")
        supply = sum(share.shares for share in op.owners)
        self.state["asset", title] = register._replace(is_title=True, supply=supply)
        for share in op.owners:
            self.require_receiver(share.owner, title)
            self.add(share.owner, title, share.shares)

    def add_encumbrance(self, op: Any, limit: int, *terms: Any) -> None:
        self.account(op.holder)
        encumbrances = self.asset(op.title).encumbrances.items()
        in_force = {
            document: encumbrance
            for document, encumbrance in encumbrances
            if self.now <= encumbrance.until
        }
        require(len(in_force) < limit and op.document not in in_force, "encumbrance_exists")
        self.change(
            "asset", op.title, encumbrances=in_force | {op.document: Encumbrance(op.holder, *terms)}
        )

    def charge_title(self, op: Any) -> None:
        title = self.asset(op.title)
        signed = [
            address
            for address in dict.fromkeys(op.owners)
            if self.has_signed(self.account(address))
        ]
        shares = sum(self.holding(owner, op.title).amount for owner in signed)
        require(title.is_title and shares == title.supply > 0, "owner_missing")
        for owner in signed:
            self.require_consent(op.title, owner)
        self.add_encumbrance(op, 12, True, None, NEVER)

    def enter_caveat(self, op: Any) -> None:
        require(self.issuer_of(op.title, is_licensed=True).is_title, "wrong_class")
        if op.until_ms is not None or op.holder != self.actor_address:
            self.require_end_within(2196, op.until_ms or 0)
        if op.owner is not None:
            self.account(op.owner)
        self.add_encumbrance(op, 16, False, op.owner, op.until_ms or NEVER)

    def discharge_title(self, op: Any) -> None:
        title = self.asset(op.title)
        encumbrances = dict(title.encumbrances)
        encumbrance: Any = encumbrances.pop(op.document, None)
        require(encumbrance, "encumbrance_unknown")
        if op.second:
            self.require_two_agencies(op.second)
        elif not encumbrance.is_charge and self.actor_address == title.issuer:
            self.issuer_of(op.title, is_licensed=True)
        else:
            require(self.actor_address == encumbrance.holder, "not_issuer")
        self.change("asset", op.title, encumbrances=encumbrances)

    # --- settlements, orders, records (4.6 to 4.8) ---

    def open_settlement(self, name: bytes) -> Any:
        require(self.state.get(("settlement", name)), "settlement_closed")
        return self.state["settlement", name]

    def propose(self, op: Any, *terms: Any) -> Any:
        name = sha256(
            b"MBI-SETTLE-v1\0\0\0" + encode(replace(op, source=self.actor_address))
        ).digest()
        self.new("settlement", name, Settlement(*terms))
        return name

    def propose_settlement(self, op: Any) -> None:
        self.require_end_within(366, op.until_ms)
        waiting = {leg.giver for leg in op.legs} | {*op.witnesses}
        require(self.actor_address in waiting | {leg.receiver for leg in op.legs}, "not_party")
        require(not op.lock or self.actor_address == op.legs[0].giver, "not_party")
        for leg in op.legs:
            self.asset(leg.asset)
        for address in waiting | {leg.receiver for leg in op.legs}:
            self.account(address)
        name = self.propose(op, op.legs, waiting, op.witnesses, op.lock, op.until_ms, (), False)
        if self.actor_address in waiting - {*op.witnesses}:
            self.affirm(name)

    def affirm_settlement(self, op: Any) -> None:
        settlement = self.open_settlement(op.settlement)
        require(self.now <= settlement.until, "settlement_closed")
        if op.secret:
            require(sha256(op.secret).digest() == settlement.lock, "wrong_secret")
            self.change("settlement", op.settlement, lock=None)
        elif settlement.agencies:
            first, second = settlement.agencies
            require(self.actor.organisation == second and second != first, "not_party")
            self.require_acts_for_agency()
            require(self.is_agency(first), "power_missing")
            self.end(op.settlement, "receiver")
            return
        else:
            require(self.actor_address in settlement.waiting, "not_party")
            if self.actor_address in settlement.witnesses:
                sellers = {leg.giver for leg in settlement.legs if self.asset(leg.asset).is_title}
                require(not sellers & settlement.waiting, "not_party")
        self.affirm(op.settlement)

    def affirm(self, name: bytes) -> None:
        settlement = self.state["settlement", name]
        for leg in settlement.legs:
            require(not self.is_frozen(self.account(leg.giver)), "account_frozen")
        if self.actor_address in settlement.waiting:
            own_legs = [leg for leg in settlement.legs if leg.giver == self.actor_address]
            for leg in own_legs:
                self.require_receiver(leg.receiver, leg.asset)
                self.debit(self.actor_address, leg.asset, leg.receiver, leg.amount)
            for leg in own_legs:
                self.require_lockable(settlement, leg.asset)
        self.change("settlement", name, waiting=settlement.waiting - {self.actor_address})
        if settlement.waiting - {self.actor_address} or settlement.lock:
            return
        for leg in settlement.legs:
            self.require_deliverable(settlement, leg)
        for leg in settlement.legs:
            remaining = {
                document: encumbrance
                for document, encumbrance in self.asset(leg.asset).encumbrances.items()
                if not (encumbrance.is_charge and encumbrance.holder in settlement.witnesses)
            }
            self.change("asset", leg.asset, encumbrances=remaining)
        self.end(name, "receiver")

    def require_lockable(self, settlement: Any, name: str) -> None:
        asset = self.asset(name)
        holders = {item.holder for item in asset.encumbrances.values() if item.is_charge}
        if holders:
            require(holders <= set(settlement.witnesses), "consent_missing")
            moved = sum(leg.amount for leg in settlement.legs if leg.asset == name)
            require(moved == asset.supply, "consent_missing")
            require(self.is_alone, "consent_missing")

    def require_deliverable(self, settlement: Any, leg: Any) -> None:
        asset = self.asset(leg.asset)
        if leg.receiver != asset.issuer:
            self.require_in_circulation(leg.asset)
            if leg.giver != asset.issuer:
                self.require_authorised(leg.giver, leg.asset)
        self.require_consent(leg.asset, leg.giver, {leg.receiver, *settlement.witnesses})
        if any(encumbrance.is_charge for encumbrance in asset.encumbrances.values()):
            sold = sum(other.amount for other in settlement.legs if other.asset == leg.asset)
            require(sold == asset.supply, "consent_missing")

    def end(self, name: bytes, side: str) -> None:
        settlement = self.state["settlement", name]
        for leg in settlement.legs:
            if leg.giver not in settlement.waiting:
                self.add(getattr(leg, side), leg.asset, leg.amount)
        self.state["settlement", name] = None

    def cancel_settlement(self, op: Any) -> None:
        settlement = self.open_settlement(op.settlement)
        if self.now <= settlement.until and settlement.is_joint:
            require(op.second, "second_agency_missing")
            self.require_two_agencies(op.second)
            lifting = {self.actor.organisation, self.account(op.second).organisation}
            require(set(filter(self.is_agency, settlement.agencies)) <= lifting, "not_party")
        elif self.now <= settlement.until and settlement.agencies:
            is_own = self.actor.organisation in settlement.agencies
            require(is_own or not any(map(self.is_agency, settlement.agencies)), "not_party")
            self.require_acts_for_agency()
        elif self.now <= settlement.until:
            self.require_early_cancellation(settlement)
        self.end(op.settlement, "giver")

    def require_early_cancellation(self, settlement: Any) -> None:
        givers = {leg.giver for leg in settlement.legs}
        receivers = {leg.receiver for leg in settlement.legs}
        parties = receivers | givers if givers & settlement.waiting else receivers - givers
        if self.actor_address in parties | {*settlement.witnesses}:
            return
        if any(map(self.is_jointly_frozen, givers)) and self.is_agency(self.actor.organisation):
            self.require_acts_for_agency()
            return
        for leg in settlement.legs:
            require(self.has_signed(self.account(leg.giver)), "not_party")
            require(self.has_signed(self.account(leg.receiver)), "not_party")

    def order_hold(self, op: Any) -> None:
        self.require_regulator(ENFORCEMENT)
        self.account(op.beneficiary)
        is_joint = self.has_signed_as_admin(self.account(op.second))
        if is_joint:
            self.require_two_agencies(op.second)
            self.require_end_within(366, op.until_ms)
        else:
            self.require_end_within(3, op.until_ms)
            self.acts.append((self.actor.organisation,))
            last = self.state.get(("lone", op.owner, op.asset), -NEVER)
            require(self.now >= last + 30 * DAY, "second_agency_missing")
            self.state["lone", op.owner, op.asset] = self.now
        amount = min(op.amount, self.holding(op.owner, op.asset).amount)
        require(amount, "insufficient_balance")
        self.add(op.owner, op.asset, -amount)
        legs = (Leg(op.owner, op.beneficiary, op.asset, amount),)
        agencies = self.actor.organisation, self.account(op.second).organisation
        self.propose(
            op, legs, {op.second}, (self.actor_address,), None, op.until_ms, agencies, is_joint
        )

    def freeze_account(self, op: Any) -> None:
        self.require_regulator(ENFORCEMENT)
        account = self.account(op.account)
        sponsor = self.state["organisation", account.organisation]
        require(not sponsor.powers or sponsor.admin != op.account, "admin_lockout")
        if op.second is None:
            is_long_ago = account.frozen_until <= self.now - 30 * DAY
            require(account.frozen_until == 0 or is_long_ago, "second_agency_missing")
            self.require_end_within(3, op.until_ms)
            self.acts.append((self.actor.organisation,))
        else:
            self.require_two_agencies(op.second)
            if op.until_ms == 0:
                require(self.is_frozen(account), "until_out_of_range")
                self.change("account", op.account, frozen_until=self.now - 1)
                return
            self.require_end_within(366, op.until_ms)
            require(op.until_ms >= account.frozen_until, "until_out_of_range")
        self.change("account", op.account, frozen_until=op.until_ms, is_joint=bool(op.second))

    def recover_account(self, op: Any) -> None:
        self.require_regulator(ENFORCEMENT)
        sponsor = self.account(op.account).organisation
        admin = self.state["organisation", sponsor].admin
        require(admin != op.account, "admin_lockout")
        self.require_two_agencies(op.second)
        agencies = self.actor.organisation, self.account(op.second).organisation
        require(sponsor not in agencies, "second_agency_missing")
        self.licence(sponsor, MEMBERSHIP)
        require(self.has_signed_as_admin(self.account(admin)), "insufficient_signatures")
        self.change("account", op.account, signing=op)
        self.acts[-1] += (sponsor,)

    def anchor_record(self, op: Any) -> None:
        self.new("anchor", (self.actor_address, op.reference), op.document)

    def attest_document(self, op: Any) -> None:
        admin = self.find("organisation", op.organisation).admin
        require(admin == self.actor_address, "not_organisation_admin")
        self.licence(op.organisation, MEMBERSHIP)
        require(op.until_ms is None or self.now <= op.until_ms, "until_out_of_range")
        name = op.document, op.organisation
        require(self.state.get(("attestation", name)) != "revoked", "attestation_revoked")
        self.new("attestation", name, "attested")

    def revoke_document(self, op: Any) -> None:
        self.admin_of(op.organisation)
        name = op.document, op.organisation
        require(self.find("attestation", name) != "revoked", "attestation_revoked")
        self.state["attestation", name] = "revoked"

    def change_network(self, op: Any) -> None:
        """Apply a change of an organisation (4.9). The model assumes that it is duly approved."""
        change = op.change
        admin = self.account(change.admin)
        if admin.organisation != change.organisation:
            former = self.state["organisation", admin.organisation]
            require(former.admin != change.admin, "admin_lockout")
        self.change("account", change.admin, organisation=change.organisation, is_active=True)
        self.change("organisation", change.organisation, powers=change.powers, admin=change.admin)
        if change.powers and self.is_frozen(admin):
            self.change("account", change.admin, frozen_until=self.now - 1)
