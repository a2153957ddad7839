"""Accounts and assets: who must sign, what each operation does, and why it is refused."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidName, InvalidText
from ledger.instruments.accounts import (
    AccountRegistered,
    KeysChanged,
    SetKeys,
    SetStatus,
    StatusChanged,
    account_address,
)
from ledger.instruments.assets import (
    AssetCreated,
    AuthoriseHolder,
    Burn,
    Burned,
    HolderAuthorised,
    Minted,
    Transferred,
)
from ledger.operation import Event, Operation
from ledger.records import AccountStatus, AssetPolicy
from ledger.registry import OPERATIONS, event_accounts, event_objects
from ledger.values import AMOUNT_MAX, DAY_MS, Amount
from tests.world.chain import Chain
from tests.world.genesis import GENESIS_TIME_MS, MYR, C, address, key_weight, make_genesis
from tests.world.operations import create, mint, pay, register

ALICE, BOB, BANK, ISSUER = map(address, ("alice", "bob", "bank", "issuer"))
SUSPEND = SetStatus(None, ALICE, AccountStatus.SUSPENDED)
ROTATE = SetKeys(None, (key_weight("joint"),), 1, 1)


def burn(amount: int, asset: str = MYR) -> Burn:
    return Burn(None, asset, Amount(amount))


def authorise(name: str, *, allowed: bool = True, asset: str = MYR) -> AuthoriseHolder:
    return AuthoriseHolder(None, asset, address(name), allowed)


def under(*, few: bool = False, day: int = AMOUNT_MAX) -> Chain:
    """Return a network whose ringgit has this policy."""
    return Chain(make_genesis(policy=AssetPolicy(few, None, Amount(day), False)))


@pytest.fixture
def world() -> Chain:
    return Chain()


@pytest.mark.parametrize(
    ("sender", "operation", "event"),
    [
        ("bank", register("dave"), AccountRegistered(address("dave"), "bank", BANK)),
        ("joint", ROTATE, KeysChanged(address("joint"), ROTATE.keys, 1, 1)),
        ("bank", SUSPEND, StatusChanged(ALICE, AccountStatus.SUSPENDED, BANK)),
        ("bank", create("bank/USD"), AssetCreated("bank/USD", C.E_MONEY, ISSUER, BANK)),
        ("issuer", mint("issuer", 500), Minted(MYR, ISSUER, ISSUER, Amount(500))),
        ("issuer", burn(200), Burned(MYR, ISSUER, Amount(200))),
        ("alice", pay("bob", 1_000), Transferred(MYR, ALICE, BOB, Amount(1_000))),
        ("issuer", authorise("bob"), HolderAuthorised(MYR, BOB, True, ISSUER)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_operation_says_what_it_did(
    world: Chain, sender: str, operation: Operation, event: Event
) -> None:
    world.ok("bank", register("joint"))
    world.ok("issuer", mint("issuer", 200))
    assert world.send(sender, operation).events == (event,)


@pytest.mark.parametrize(
    ("code", "sender", "operation"),
    [
        ("not_organisation_admin", "alice", register("dave")),
        ("not_organisation_admin", "regulator", register("dave")),
        ("organisation_unknown", "bank", register("dave", "nobody")),
        ("account_exists", "bank", register("alice")),
        ("account_unknown", "dave", register("dave")),
        ("not_organisation_admin", "regulator", SUSPEND),
        ("not_organisation_admin", "alice", SUSPEND),
        ("account_unknown", "bank", replace(SUSPEND, account=address("nobody"))),
        ("admin_lockout", "bank", replace(SUSPEND, account=BANK)),
        ("licence_missing", "bank", create("bank/SHARE", C.SECURITY)),
        ("asset_exists", "bank", create(MYR)),
        ("not_organisation_admin", "alice", create("bank/USD")),
        ("not_organisation_admin", "bank", create("regulator/USD")),
        ("organisation_unknown", "bank", create("nobody/USD")),
        ("licence_missing", "regulator", create("regulator/USD")),
        ("foreign_issuer", "bank", create("bank/USD", issuer="regulator")),
        ("account_unknown", "bank", create("bank/USD", issuer="nobody")),
        ("not_issuer", "alice", mint("alice", 1)),
        ("not_issuer", "bank", mint("alice", 1)),
        ("account_unknown", "issuer", mint("nobody", 1)),
        ("asset_unknown", "issuer", mint("alice", 1, "bank/NONE")),
        ("supply_overflow", "issuer", mint("alice", AMOUNT_MAX - 2_999)),
        ("insufficient_balance", "issuer", burn(1)),
        ("not_issuer", "alice", burn(1)),
        ("asset_unknown", "issuer", burn(1, "bank/NONE")),
        ("insufficient_balance", "alice", pay("bob", 1_001)),
        ("insufficient_balance", "alice", pay("bob", AMOUNT_MAX)),
        ("self_transfer", "alice", pay("alice", 1)),
        ("account_unknown", "alice", pay("nobody", 1)),
        ("asset_unknown", "alice", pay("bob", 1, "bank/NONE")),
        ("asset_unknown", "alice", pay("bob", 1, "../../etc\x00")),
        ("not_issuer", "alice", authorise("alice")),
        ("account_unknown", "issuer", authorise("nobody")),
        ("asset_unknown", "issuer", authorise("alice", asset="bank/NONE")),
    ],
)
def test_an_operation_is_refused(
    world: Chain, code: str, sender: str, operation: Operation
) -> None:
    world.no(code, sender, operation)


@pytest.mark.parametrize("asset", ["bank/usd", "usd", "bank/", "bаnk/USD", "bank/USD "])
def test_asset_ids_and_names_are_checked_before_any_state(world: Chain, asset: str) -> None:
    """Also a Cyrillic twin."""
    with pytest.raises(InvalidName):
        world.wire("bank", create(asset))
    with pytest.raises(InvalidText):
        world.wire("bank", replace(create("bank/USD"), name="US\u202eD"))


def test_tags_are_unique_and_without_gaps() -> None:
    tags = [kind.__struct_config__.tag for kind in OPERATIONS.values()]
    assert tags == list(range(1, len(tags) + 1))


# --- Who signs ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("signers", "pays", "rotates"),
    [
        ("joint", True, False),
        ("b", False, False),
        ("b+c", True, False),
        ("joint+b", True, True),
        ("joint+b+c", True, True),
        ("joint+alice", True, False),
        ("alice", False, False),
    ],
)
def test_the_weight_of_signatures_decides(
    world: Chain, signers: str, pays: bool, rotates: bool
) -> None:
    """Keys of weight 2, 1 and 1, thresholds 2 and 3."""
    world.ok("bank", register("joint"))
    world.ok("alice", pay("joint", 100))
    keys = key_weight("joint", 2), key_weight("b"), key_weight("c")
    world.ok("joint", SetKeys(None, keys, 2, 3))
    for operation, is_allowed in ((pay("bob", 1), pays), (ROTATE, rotates)):
        code = world.send("joint", operation, signers=signers.split("+")).code
        assert code == ("ok" if is_allowed else "insufficient_signatures")


def test_every_actor_signs_the_same_body(world: Chain) -> None:
    """Alice pays Bob and Bob pays Alice: delivery versus payment at its simplest."""
    swap = pay("bob", 10), pay("alice", 20, source="bob")
    assert world.send("alice", *swap).operation_index == 1, "the operation that lacks a signature"
    assert world.send("alice", *swap, signers=["bob"]).operation_index == -1, "the sender signs"
    assert world.balances(MYR, "alice", "bob") == (1_000, 1_000)
    world.ok("alice+bob", *swap)
    assert world.balances(MYR, "alice", "bob") == (1_010, 990)
    world.no("account_unknown", "alice+nobody", pay("bob", 1, source="nobody"))


def test_a_new_key_cannot_sign_for_a_later_operation_of_its_transaction(world: Chain) -> None:
    rotate = SetKeys(None, (key_weight("new"),), 1, 1)
    failed = world.send("alice", rotate, pay("bob", 1), signers=["new"])
    assert failed.code == "insufficient_signatures"
    world.ok("alice", rotate, pay("bob", 1))
    world.no("insufficient_signatures", "alice", pay("bob", 1))
    assert world.send("alice", pay("bob", 1), signers=["new"]).code == "ok", "the address stays"


def test_nobody_registers_other_keys_under_an_address(world: Chain) -> None:
    """Dave has given his address out; the bank adds a key of its own, which outweighs his."""
    keys = key_weight("dave"), key_weight("bank", 2)
    world.ok("bank", replace(register("dave"), keys=keys, admin_threshold=2))
    world.no("account_unknown", "alice", pay("dave", 1))
    world.ok("bank", register("dave"))
    world.ok("alice", pay("dave", 1))


def test_the_same_keys_have_several_accounts(world: Chain) -> None:
    second = replace(register("alice"), number=1)
    world.ok("bank", second)
    world.no("account_exists", "bank", second)
    account = account_address(second.keys, 1, 1, number=1)
    world.ok("alice", replace(pay("bob", 5), to=account))
    world.ok("alice", replace(pay("bob", 5), source=account))


def test_a_suspended_account_neither_acts_nor_receives(world: Chain) -> None:
    world.ok("bank", SUSPEND)
    for who, operation in (
        ("alice", pay("bob", 1)),
        ("bob", pay("alice", 1)),
        ("issuer", mint("alice", 1)),
        ("bob+alice", pay("bob", 1, source="alice")),
    ):
        world.no("account_suspended", who, operation)
    world.ok("bank", replace(SUSPEND, status=AccountStatus.ACTIVE))
    world.ok("alice", pay("bob", 1))


# --- What an asset's policy allows ----------------------------------------------------------------


def test_the_supply_may_reach_the_largest_amount_exactly(world: Chain) -> None:
    world.ok("issuer", mint("alice", AMOUNT_MAX - 3_000))
    assert world.supply() == AMOUNT_MAX
    world.ok("bob", pay("alice", 1_000))
    world.no("supply_overflow", "issuer", mint("alice", 1))


def test_a_day_may_be_limited() -> None:
    """The day is the UTC day of block time; failed transfers do not count, the issuer's neither."""
    world, midnight = under(day=100), (GENESIS_TIME_MS // DAY_MS + 1) * DAY_MS
    world.no("day_limit_exceeded", "alice", pay("bob", 60), pay("carol", 60), time_ms=midnight - 3)
    world.ok("alice", pay("bob", 60), time_ms=midnight - 2)
    world.no("day_limit_exceeded", "alice", pay("bob", 41), time_ms=midnight - 1)
    world.ok("alice", pay("bob", 40), time_ms=midnight - 1)
    world.ok("bob", pay("alice", 100), time_ms=midnight - 1)
    world.ok("alice", pay("bob", 100), time_ms=midnight)
    world.no("day_limit_exceeded", "alice", pay("bob", 1), time_ms=midnight + DAY_MS - 1)
    world.ok("issuer", mint("issuer", 500), pay("alice", 500), time_ms=midnight + DAY_MS - 1)


def test_holders_may_need_authorisation() -> None:
    world = under(few=True)
    world.ok("bank", register("dave"))
    world.no("holder_not_authorised", "alice", pay("dave", 1))
    world.no("holder_not_authorised", "issuer", mint("dave", 1))
    world.ok("issuer", authorise("dave"))
    world.ok("alice", pay("dave", 5))
    world.ok("issuer", authorise("dave", allowed=False))
    world.no("holder_not_authorised", "alice", pay("dave", 1))
    world.ok("dave", pay("alice", 5))  # whoever holds the asset may give it away
    world.ok("alice", pay("issuer", 1))  # and the issuer always takes it back


def test_events_name_every_account_and_object_once() -> None:
    assert event_accounts(Transferred(MYR, ALICE, BOB, Amount(1))) == (ALICE, BOB)
    assert event_objects(Transferred(MYR, ALICE, BOB, Amount(1))) == (f"asset:{MYR}",)
    assert event_accounts(Minted(MYR, ISSUER, ISSUER, Amount(1))) == (ISSUER,)
    registered = AccountRegistered(address("dave"), "bank", BANK)
    assert event_accounts(registered) == (address("dave"), BANK)
    assert event_objects(registered) == ("organisation:bank",)
