"""Operations on accounts and assets: their events, required signatures and failures."""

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
)
from ledger.instruments.transfers import Transferred
from ledger.operation import Event, Operation
from ledger.records import AccountStatus, AssetClass, AssetPolicy
from ledger.registry import OPERATIONS, event_accounts, event_objects
from ledger.values import AMOUNT_MAX, DAY_MS, Amount
from tests.support.chain import Chain
from tests.support.genesis import GENESIS_TIME_MS, MYR, address, key_weight, make_genesis
from tests.support.operations import create, mint, pay, register

ALICE, BOB, BANK, ISSUER = map(address, ("alice", "bob", "bank", "issuer"))
SUSPEND = SetStatus(None, ALICE, AccountStatus.SUSPENDED)
ROTATE = SetKeys(None, (key_weight("joint"),), 1, 1)


def burn(amount: int, asset: str = MYR) -> Burn:
    return Burn(None, asset, Amount(amount))


def authorise(name: str, *, allowed: bool = True, asset: str = MYR) -> AuthoriseHolder:
    return AuthoriseHolder(None, asset, address(name), allowed)


def chain_with_policy(*, holder_authorisation: bool = False, day_max: int = AMOUNT_MAX) -> Chain:
    """Return a chain whose MYR asset has this policy."""
    policy = AssetPolicy(holder_authorisation=holder_authorisation, day_max=Amount(day_max))
    return Chain(make_genesis(policy=policy))


@pytest.fixture
def chain() -> Chain:
    return Chain()


@pytest.mark.parametrize(
    ("sender", "operation", "event"),
    [
        ("bank", register("dave"), AccountRegistered(address("dave"), "bank", BANK)),
        ("joint", ROTATE, KeysChanged(address("joint"), ROTATE.keys, 1, 1)),
        ("bank", SUSPEND, StatusChanged(ALICE, AccountStatus.SUSPENDED, BANK, "bank")),
        ("bank", create("bank/USD"), AssetCreated("bank/USD", AssetClass.E_MONEY, ISSUER, BANK)),
        ("issuer", mint("issuer", 500), Minted(MYR, ISSUER, ISSUER, Amount(500))),
        ("issuer", burn(200), Burned(MYR, ISSUER, Amount(200))),
        ("alice", pay("bob", 1_000), Transferred(MYR, ALICE, BOB, Amount(1_000))),
        ("issuer", authorise("bob"), HolderAuthorised(MYR, BOB, True, ISSUER)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_operation_emits_its_event(
    chain: Chain, sender: str, operation: Operation, event: Event
) -> None:
    chain.expect_ok("bank", register("joint"))
    chain.expect_ok("issuer", mint("issuer", 200))
    assert chain.send(sender, operation).events == (event,)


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
        ("licence_missing", "bank", create("bank/SHARE", AssetClass.SECURITY)),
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
        ("asset_unknown", "alice", pay("bob", 1, "../../etc")),
        ("not_issuer", "alice", authorise("alice")),
        ("account_unknown", "issuer", authorise("nobody")),
        ("asset_unknown", "issuer", authorise("alice", asset="bank/NONE")),
    ],
)
def test_an_invalid_operation_fails_with_its_code(
    chain: Chain, code: str, sender: str, operation: Operation
) -> None:
    chain.expect_failure(code, sender, operation)


@pytest.mark.parametrize("asset", ["bank/usd", "usd", "bank/", "bаnk/USD", "bank/USD "])
def test_malformed_asset_ids_and_names_are_rejected_without_state(chain: Chain, asset: str) -> None:
    """One of the ids contains a Cyrillic letter that looks like a Latin one."""
    with pytest.raises(InvalidName):
        chain.wire("bank", create(asset))
    with pytest.raises(InvalidText):
        chain.wire("bank", replace(create("bank/USD"), name="US\u202eD"))


def test_operation_tags_are_consecutive() -> None:
    tags = [kind.__struct_config__.tag for kind in OPERATIONS.values()]
    advice = "give the new operation in ledger/instruments/ the next free tag"
    assert tags == list(range(1, len(tags) + 1)), advice


# --- Required signatures --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("signers", "can_pay", "can_rotate"),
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
def test_the_signed_weight_must_reach_the_operations_threshold(
    chain: Chain, signers: str, can_pay: bool, can_rotate: bool
) -> None:
    """The keys have weights 2, 1 and 1. The transfer threshold is 2 and the admin threshold 3."""
    chain.expect_ok("bank", register("joint"))
    chain.expect_ok("alice", pay("joint", 100))
    keys = key_weight("joint", 2), key_weight("b"), key_weight("c")
    chain.expect_ok("joint", SetKeys(None, keys, 2, 3))
    for operation, is_allowed in ((pay("bob", 1), can_pay), (ROTATE, can_rotate)):
        code = chain.send("joint", operation, signers=signers.split("+")).code
        assert code == ("ok" if is_allowed else "insufficient_signatures")


def test_the_sender_and_every_source_must_sign(chain: Chain) -> None:
    """Alice and bob pay each other in one transaction."""
    swap = pay("bob", 10), pay("alice", 20, source="bob")
    assert chain.send("alice", *swap).operation_index == 1, "the operation that lacks a signature"
    assert chain.send("alice", *swap, signers=["bob"]).operation_index == -1, "the sender signs"
    assert chain.balances(MYR, "alice", "bob") == (1_000, 1_000)
    chain.expect_ok("alice+bob", *swap)
    assert chain.balances(MYR, "alice", "bob") == (1_010, 990)
    chain.expect_failure("account_unknown", "alice+nobody", pay("bob", 1, source="nobody"))


def test_a_new_key_cannot_sign_for_a_later_operation_of_its_transaction(chain: Chain) -> None:
    rotate = SetKeys(None, (key_weight("new"),), 1, 1)
    failed = chain.send("alice", rotate, pay("bob", 1), signers=["new"])
    assert failed.code == "insufficient_signatures"
    chain.expect_ok("alice", rotate, pay("bob", 1))
    chain.expect_failure("insufficient_signatures", "alice", pay("bob", 1))
    assert chain.send("alice", pay("bob", 1), signers=["new"]).code == "ok", "the address stays"


def test_an_address_cannot_be_registered_with_other_keys(chain: Chain) -> None:
    """The bank adds its own key to dave's registration, which produces a different address."""
    keys = key_weight("dave"), key_weight("bank", 2)
    chain.expect_ok("bank", replace(register("dave"), keys=keys, admin_threshold=2))
    chain.expect_failure("account_unknown", "alice", pay("dave", 1))
    chain.expect_ok("bank", register("dave"))
    chain.expect_ok("alice", pay("dave", 1))


def test_the_same_keys_can_have_several_accounts(chain: Chain) -> None:
    second = replace(register("alice"), number=1)
    chain.expect_ok("bank", second)
    chain.expect_failure("account_exists", "bank", second)
    account = account_address(second.keys, 1, 1, number=1)
    chain.expect_ok("alice", replace(pay("bob", 5), to=account))
    chain.expect_ok("alice", replace(pay("bob", 5), source=account))


def test_a_suspended_account_neither_acts_nor_receives(chain: Chain) -> None:
    chain.expect_ok("bank", SUSPEND)
    for sender, operation in (
        ("alice", pay("bob", 1)),
        ("bob", pay("alice", 1)),
        ("issuer", mint("alice", 1)),
        ("bob+alice", pay("bob", 1, source="alice")),
    ):
        chain.expect_failure("account_suspended", sender, operation)
    chain.expect_ok("bank", replace(SUSPEND, status=AccountStatus.ACTIVE))
    chain.expect_ok("alice", pay("bob", 1))


# --- Asset policies -------------------------------------------------------------------------------


def test_the_supply_may_reach_the_largest_amount_exactly(chain: Chain) -> None:
    chain.expect_ok("issuer", mint("alice", AMOUNT_MAX - 3_000))
    assert chain.supply() == AMOUNT_MAX
    chain.expect_ok("bob", pay("alice", 1_000))
    chain.expect_failure("supply_overflow", "issuer", mint("alice", 1))


def test_the_daily_limit_applies_per_utc_day_of_block_time() -> None:
    """Failed transfers do not count towards the limit, and the issuer is exempt."""
    chain, midnight = chain_with_policy(day_max=100), (GENESIS_TIME_MS // DAY_MS + 1) * DAY_MS
    chain.expect_failure(
        "day_limit_exceeded", "alice", pay("bob", 60), pay("carol", 60), time_ms=midnight - 3
    )
    chain.expect_ok("alice", pay("bob", 60), time_ms=midnight - 2)
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 41), time_ms=midnight - 1)
    chain.expect_ok("alice", pay("bob", 40), time_ms=midnight - 1)
    chain.expect_ok("bob", pay("alice", 100), time_ms=midnight - 1)
    chain.expect_ok("alice", pay("bob", 100), time_ms=midnight)
    chain.expect_failure(
        "day_limit_exceeded", "alice", pay("bob", 1), time_ms=midnight + DAY_MS - 1
    )
    chain.expect_ok("issuer", mint("issuer", 500), pay("alice", 500), time_ms=midnight + DAY_MS - 1)


def test_only_authorised_holders_can_receive_a_restricted_asset() -> None:
    chain = chain_with_policy(holder_authorisation=True)
    chain.expect_ok("bank", register("dave"))
    chain.expect_failure("holder_not_authorised", "alice", pay("dave", 1))
    chain.expect_failure("holder_not_authorised", "issuer", mint("dave", 1))
    chain.expect_ok("issuer", authorise("dave"))
    chain.expect_ok("alice", pay("dave", 5))
    chain.expect_ok("issuer", authorise("dave", allowed=False))
    chain.expect_failure("holder_not_authorised", "alice", pay("dave", 1))
    chain.expect_ok("alice", pay("issuer", 1))  # The issuer can always receive.


def test_an_event_lists_each_account_and_object_once() -> None:
    assert event_accounts(Transferred(MYR, ALICE, BOB, Amount(1))) == (ALICE, BOB)
    assert event_objects(Transferred(MYR, ALICE, BOB, Amount(1))) == (f"asset:{MYR}",)
    assert event_accounts(Minted(MYR, ISSUER, ISSUER, Amount(1))) == (ISSUER,)
    registered = AccountRegistered(address("dave"), "bank", BANK)
    assert event_accounts(registered) == (address("dave"), BANK)
    assert event_objects(registered) == ("organisation:bank",)
