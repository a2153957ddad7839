"""Handing over the roles of an asset, and authority that must end together with its basis."""

import pytest
from msgspec.structs import replace

from ledger.errors import GenesisError, InvalidName, InvalidOperation
from ledger.genesis import validate_genesis
from ledger.instruments.accounts import AdoptAccount, SetKeys, SetStatus
from ledger.instruments.assets import AssetChanged, AuthoriseHolder, Burn, CreateAsset
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import RegisterOrganisation, RevokeLicence, Sandbox
from ledger.operation import Operation
from ledger.records import Account, AccountStatus, Asset, AssetClass, AssetPolicy
from ledger.validators import Chamber
from ledger.values import Amount, Digest
from tests.support.chain import Chain
from tests.support.genesis import LAND, MYR, THB, address, key_weight, make_economy
from tests.support.operations import (
    DOCUMENT,
    LOT,
    OTHER_DOCUMENT,
    affirm,
    cancel,
    caveat,
    create,
    discharge,
    grant,
    leg,
    mint,
    pay,
    propose_settlement,
    recover,
    register,
    set_asset,
    title,
)

RESTRICTED = AssetPolicy(holder_authorisation=True)
TRIAL = "bank/TRIAL"
REVOKE_E_MONEY = RevokeLicence(None, "bank", AssetClass.E_MONEY)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def authorise(name: str, asset: str = MYR, *, allowed: bool = True) -> AuthoriseHolder:
    return AuthoriseHolder(None, asset, address(name), allowed)


def adopt(chain: Chain, name: str, organisation: str) -> None:
    chain.expect_ok(f"{organisation}+{name}", AdoptAccount(None, organisation, address(name)))


def grant_sandbox(chain: Chain, asset: str = TRIAL) -> None:
    sandbox = Sandbox(asset, Amount(500), 2)
    chain.expect_ok("central", grant("bank", AssetClass.SECURITY, chain.until(), sandbox))


def start_trial(chain: Chain) -> None:
    grant_sandbox(chain)
    chain.expect_ok("bank", create(TRIAL, AssetClass.SECURITY, RESTRICTED))
    holders = authorise("alice", TRIAL), authorise("bob", TRIAL)
    chain.expect_ok("issuer", *holders, mint("alice", 100, TRIAL))


def escrow(chain: Chain, receiver: str = "bob", asset: str = MYR) -> Digest:
    """Let alice lock 10 units in a settlement that carol's affirmation would deliver."""
    payment = leg("alice", receiver, asset, 10)
    return chain.propose("alice", propose_settlement(chain.until(), payment, witnesses=("carol",)))


# --- Replacing an issuer or a registrar -----------------------------------------------------------


def test_a_thief_cannot_mint_once_a_new_admin_has_replaced_the_issuer(chain: Chain) -> None:
    change = SetOrganisation("thaibank", 1, (), address("dave"))
    chain.expect_ok("alice", chain.sign_change(change))
    chain.expect_failure("not_organisation_admin", "thaibank", set_asset(THB, "thaibank"))
    chain.expect_ok("dave", set_asset(THB, "dave"))
    chain.expect_failure("not_issuer", "thaibank", mint("bob", 1, THB))
    chain.expect_ok("dave", mint("bob", 1, THB))


def test_set_asset_needs_the_admin_threshold_of_the_assets_organisation(chain: Chain) -> None:
    for actor in ("issuer", "thaibank", "central"):
        chain.expect_failure("not_organisation_admin", actor, set_asset())
    chain.expect_ok("bank", SetKeys(None, (key_weight("bank"), key_weight("officer")), 1, 2))
    chain.expect_failure("insufficient_signatures", "bank", set_asset())
    chain.expect_ok("bank+officer", set_asset())


@pytest.mark.parametrize(
    ("operation", "code"),
    [
        (set_asset(issuer="dave"), "foreign_issuer"),
        (set_asset(issuer="nobody"), "account_unknown"),
        (set_asset("bank/NONE"), "asset_unknown"),
    ],
)
def test_the_asset_must_exist_and_its_new_issuer_must_belong_to_the_organisation(
    chain: Chain, operation: Operation, code: str
) -> None:
    chain.expect_failure(code, "bank", operation)


def test_the_terms_are_kept_until_new_terms_are_given(chain: Chain) -> None:
    chain.expect_ok("bank", replace(set_asset(), terms=DOCUMENT))
    assert chain.send("bank", set_asset(policy=RESTRICTED, is_paused=True)).events == (
        AssetChanged(MYR, address("issuer"), RESTRICTED, True, DOCUMENT, address("bank")),
    )
    assert chain.state.record(Asset.key(MYR)).terms == DOCUMENT


def test_the_registrar_of_a_title_is_the_current_issuer_of_its_register(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1), register("clerk", "land"), set_asset(LAND, "clerk"))
    chain.expect_failure("not_issuer", "land", caveat("bob", chain.until()))
    chain.expect_ok("clerk", caveat("bob", chain.until()))
    chain.expect_failure("not_issuer", "land", discharge(OTHER_DOCUMENT))
    chain.expect_ok("clerk", discharge(OTHER_DOCUMENT))
    chain.expect_ok("alice", pay("clerk", 1, LOT))
    chain.expect_ok("clerk", Burn(None, LOT, Amount(1)))


def test_a_registrars_own_caveat_passes_to_its_successor(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1), caveat("land", None))
    chain.expect_ok("land", register("clerk", "land"), set_asset(LAND, "clerk"))
    chain.expect_failure("not_issuer", "land", discharge(OTHER_DOCUMENT))
    chain.expect_failure("consent_missing", "alice+land", pay("bob", 1, LOT))
    chain.expect_ok("alice+clerk", pay("bob", 1, LOT))


@pytest.mark.parametrize(
    "policy",
    [
        AssetPolicy(holder_authorisation=True),
        AssetPolicy(transfer_max=Amount(1)),
        AssetPolicy(day_max=Amount(1)),
        AssetPolicy(memo_required=True),
    ],
)
def test_a_register_cannot_have_a_policy(chain: Chain, policy: AssetPolicy) -> None:
    chain.expect_ok("land", title(alice=2))
    chain.expect_failure("wrong_class", "land", set_asset(LAND, "land", policy))
    new_register = CreateAsset(None, "land/NEW", "New", AssetClass.LAND, 0, address("land"), policy)
    with pytest.raises(InvalidOperation, match="cannot have a policy"):
        chain.wire("land", new_register)
    restricted = replace(chain.state.record(Asset.key(LAND)), policy=policy)
    records = {**chain.genesis.records, restricted.own_key(): restricted}
    with pytest.raises(GenesisError, match="must not have a policy"):
        validate_genesis(replace(chain.genesis, records=records))


def test_a_register_and_its_titles_cannot_be_paused(chain: Chain) -> None:
    chain.expect_failure("wrong_class", "land", set_asset(LAND, "land", is_paused=True))
    with pytest.raises(InvalidName):
        chain.transaction("land", set_asset(LOT, "land", is_paused=True))


def test_a_genesis_cannot_have_a_paused_register_or_a_title_without_one(chain: Chain) -> None:
    records = chain.genesis.records
    land = chain.state.record(Asset.key(LAND))
    orphan = replace(land, id="land/NONE:1", document=DOCUMENT)
    for asset, reason in ((replace(land, is_paused=True), "paused"), (orphan, "does not exist")):
        with pytest.raises(GenesisError, match=reason):
            validate_genesis(replace(chain.genesis, records={**records, asset.own_key(): asset}))


# --- Pauses, policies and redemption --------------------------------------------------------------


def test_a_paused_asset_can_be_transferred_only_to_its_issuer(chain: Chain) -> None:
    chain.expect_ok("bank", set_asset(is_paused=True))
    chain.expect_failure("asset_paused", "alice", pay("bob", 1))
    sale = propose_settlement(
        chain.until(), leg("alice", "bob", MYR, 1), leg("bob", "alice", THB, 1)
    )
    chain.expect_failure("asset_paused", "alice", sale)
    chain.expect_ok("alice", pay("issuer", 1))
    chain.expect_failure("asset_paused", "issuer", pay("bob", 1))
    chain.expect_failure("asset_paused", "issuer", mint("bob", 1))
    chain.expect_ok("bank", set_asset(is_paused=False))
    chain.expect_ok("alice", pay("bob", 1))


def test_a_holder_of_an_open_asset_can_be_authorised_but_not_blocked(chain: Chain) -> None:
    chain.expect_failure("wrong_class", "issuer", authorise("alice", allowed=False))
    chain.expect_ok("issuer", authorise("dave"))
    chain.expect_ok("bank", set_asset(policy=RESTRICTED))
    chain.expect_ok("alice", pay("dave", 1))


def test_an_unauthorised_holder_can_transfer_only_to_the_issuer(chain: Chain) -> None:
    chain.expect_ok("bank", set_asset(policy=RESTRICTED))
    chain.expect_ok("issuer", authorise("alice", allowed=False))
    chain.expect_failure("holder_not_authorised", "alice", pay("bob", 1))
    sale = propose_settlement(
        chain.until(), leg("alice", "bob", MYR, 1), leg("bob", "alice", THB, 1)
    )
    chain.expect_failure("holder_not_authorised", "alice", sale)
    chain.expect_ok("alice", pay("issuer", 1))


def test_transfers_to_the_issuer_ignore_the_limits_and_do_not_count_towards_them(
    chain: Chain,
) -> None:
    limits = AssetPolicy(transfer_max=Amount(5), day_max=Amount(5))
    chain.expect_ok("bank", set_asset(policy=limits))
    chain.expect_ok("alice", pay("issuer", 500))
    chain.expect_ok("carol", affirm(escrow(chain, "issuer")))
    chain.expect_ok("alice", pay("bob", 5))
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 1))


@pytest.mark.parametrize(
    ("actor", "restriction", "code"),
    [
        ("bank", set_asset(TRIAL, policy=RESTRICTED, is_paused=True), "asset_paused"),
        ("issuer", authorise("alice", TRIAL, allowed=False), "holder_not_authorised"),
        ("central", RevokeLicence(None, "bank", AssetClass.SECURITY), "licence_missing"),
    ],
)
def test_units_locked_before_a_restriction_can_only_be_returned_or_redeemed(
    chain: Chain, actor: str, restriction: Operation, code: str
) -> None:
    start_trial(chain)
    sale = escrow(chain, "bob", TRIAL)
    redemption = escrow(chain, "issuer", TRIAL)
    chain.expect_ok(actor, restriction)
    chain.expect_failure(code, "carol", affirm(sale))
    chain.expect_ok("carol", cancel(sale), affirm(redemption))
    assert chain.balances(TRIAL, "alice", "issuer") == (90, 10)


def test_an_asset_opens_to_the_public_only_under_a_full_licence(chain: Chain) -> None:
    start_trial(chain)
    chain.expect_failure("sandbox_exceeded", "bank", set_asset(TRIAL))
    chain.expect_ok("central", RevokeLicence(None, "bank", AssetClass.SECURITY))
    chain.expect_failure("licence_missing", "bank", set_asset(TRIAL))
    chain.expect_ok("central", grant("bank", AssetClass.SECURITY, chain.until()))
    chain.expect_ok("bank", set_asset(TRIAL))
    chain.expect_ok("alice", pay("dave", 1, TRIAL))


# --- Licences -------------------------------------------------------------------------------------


def test_a_licensed_sponsor_does_not_lend_its_licence_to_an_adopted_issuer(chain: Chain) -> None:
    chain.expect_ok("central", REVOKE_E_MONEY)
    adopt(chain, "issuer", "thaibank")
    chain.expect_failure("licence_missing", "issuer", mint("alice", 1))


def test_a_licensed_sponsor_does_not_lend_its_licence_to_an_adopted_registrar(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1), register("clerk", "land"), set_asset(LAND, "clerk"))
    chain.expect_ok("central", RevokeLicence(None, "land", AssetClass.LAND))
    chain.expect_ok("central", grant("bank", AssetClass.LAND, chain.until()))
    adopt(chain, "clerk", "bank")
    chain.expect_failure("licence_missing", "clerk", title("GRN-2", alice=1))
    chain.expect_failure("licence_missing", "clerk", caveat("bob", chain.until()))


def test_a_suspended_issuer_does_not_regain_its_role_by_changing_its_sponsor(chain: Chain) -> None:
    chain.expect_ok("bank", SetStatus(None, address("issuer"), AccountStatus.SUSPENDED))
    adopt(chain, "issuer", "thaibank")
    for operation in (mint("alice", 1), authorise("alice", allowed=False)):
        chain.expect_failure("foreign_issuer", "issuer", operation)


def test_an_organisation_without_a_licence_can_only_wind_its_asset_down(chain: Chain) -> None:
    chain.expect_ok("central", REVOKE_E_MONEY)
    chain.expect_failure("licence_missing", "issuer", authorise("dave"))
    chain.expect_ok("bank", set_asset(policy=RESTRICTED))
    chain.expect_ok("issuer", authorise("alice", allowed=False))
    chain.expect_ok("bank", set_asset(issuer="carol", policy=RESTRICTED, is_paused=True))
    chain.expect_ok("carol", Burn(None, MYR, Amount(1_000)))


def test_a_registrar_without_a_licence_cannot_remove_a_caveat(chain: Chain) -> None:
    chain.expect_ok("land", title(alice=1), caveat("bob", chain.until()))
    chain.expect_ok("central", RevokeLicence(None, "land", AssetClass.LAND))
    chain.expect_failure("licence_missing", "land", discharge(OTHER_DOCUMENT))
    chain.expect_ok("bob", discharge(OTHER_DOCUMENT))


@pytest.mark.parametrize(
    ("signers", "loss", "code"),
    [
        ("central", RevokeLicence(None, "land", AssetClass.LAND), "licence_missing"),
        ("bank+clerk", AdoptAccount(None, "bank", address("clerk")), "foreign_issuer"),
    ],
)
def test_a_registrar_that_has_lost_its_authority_cannot_waive_its_own_caveat(
    chain: Chain, signers: str, loss: Operation, code: str
) -> None:
    chain.expect_ok("land", register("clerk", "land"), set_asset(LAND, "clerk"))
    chain.expect_ok("clerk", title(alice=3), caveat("clerk", None))
    chain.expect_ok("alice+clerk", pay("bob", 1, LOT))
    chain.expect_ok(signers, loss)
    chain.expect_failure(code, "alice+clerk", pay("bob", 1, LOT))
    gift = propose_settlement(chain.until(), leg("alice", "bob", LOT, 1), witnesses=("clerk",))
    chain.expect_failure(code, "clerk", affirm(chain.propose("alice", gift)))


def test_a_sandbox_that_replaces_a_full_licence_ends_minting_to_the_public(chain: Chain) -> None:
    sandbox = Sandbox(MYR, Amount(1_000_000), holders_max=1)
    chain.expect_ok("central", grant("bank", AssetClass.E_MONEY, chain.until(), sandbox))
    chain.expect_failure("sandbox_exceeded", "issuer", mint("dave", 1))
    chain.expect_ok("bank", set_asset(policy=RESTRICTED))
    chain.expect_ok("issuer", AuthoriseHolder(None, MYR, address("dave"), True), mint("dave", 1))


def test_a_sponsor_without_a_licence_can_reactivate_but_not_suspend(chain: Chain) -> None:
    suspend = SetStatus(None, address("alice"), AccountStatus.SUSPENDED)
    chain.expect_ok("bank", suspend)
    chain.expect_ok("central", RevokeLicence(None, "bank", AssetClass.MEMBERSHIP))
    chain.expect_ok("bank", replace(suspend, status=AccountStatus.ACTIVE))
    chain.expect_failure("licence_missing", "bank", suspend)


def test_a_sandbox_for_another_asset_ends_the_first_trial(chain: Chain) -> None:
    start_trial(chain)
    grant_sandbox(chain, "bank/NEXT")
    chain.expect_failure("licence_missing", "alice", pay("bob", 1, TRIAL))
    chain.expect_ok("alice", pay("issuer", 1, TRIAL))


# --- Thresholds -----------------------------------------------------------------------------------

TWO_KEYS = key_weight("alice"), key_weight("bob")


@pytest.mark.parametrize(
    "operation",
    [
        register("erin"),
        recover("alice", "heir"),
        SetKeys(None, TWO_KEYS, 1, 1),
        RegisterOrganisation(None, "firm", "Firm", Chamber.COMMERCIAL, TWO_KEYS, 1, 1),
    ],
    ids=lambda operation: type(operation).__name__,
)
def test_an_admin_threshold_below_the_transfer_threshold_is_rejected(
    chain: Chain, operation: Operation
) -> None:
    unsafe = replace(operation, keys=TWO_KEYS, transfer_threshold=2, admin_threshold=1)
    with pytest.raises(InvalidOperation, match="at least the transfer threshold"):
        chain.transaction("bank", unsafe)


def test_a_genesis_cannot_have_an_admin_threshold_below_the_transfer_threshold(
    chain: Chain,
) -> None:
    key = Account.key(address("alice"))
    unsafe = replace(chain.genesis.records[key], keys=TWO_KEYS, transfer_threshold=2)
    with pytest.raises(GenesisError, match="at least the transfer threshold"):
        validate_genesis(replace(chain.genesis, records={**chain.genesis.records, key: unsafe}))
