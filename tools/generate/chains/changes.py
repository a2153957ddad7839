"""Cases for network changes (protocol section 4.9).

Only the last case schedules a change, because the next block would have to be a boundary block.
``network`` has the other successful changes of the validators and the parameters.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from ledger.genesis import Genesis, records_by_key
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.governance import (
    Approval,
    Change,
    ChangeNetwork,
    SetOrganisation,
    SetParameters,
    SetValidators,
    approve,
)
from ledger.records import AccountStatus, AssetClass
from ledger.validators import Chamber, Validator
from ledger.values import DAY_MS, ZERO_DIGEST, PublicKey, Signature, TimeMs
from tests.support.genesis import (
    GENESIS_TIME_MS,
    VERSION_1_PARAMETERS,
    address,
    consensus_key,
    make_account,
    make_network,
    names,
    validator,
)
from tools.generate.chains.script import Script

CURRENT = names(2, 5)
QUORUM = ["gov-1", "com-1", "com-2", "com-3", "com-4"]
WEAK_KEY = PublicKey(b"\x01" + bytes(31))
REWEIGH = SetOrganisation("com-1", 2, (), address("com-1"))


def _genesis() -> Genesis:
    genesis = make_network(2, 5)
    frozen_until_ms = TimeMs(GENESIS_TIME_MS + DAY_MS)
    accounts = records_by_key(
        replace(make_account("alice", "com-8"), status=AccountStatus.SUSPENDED),
        replace(make_account("bob", "gov-8"), frozen_until_ms=frozen_until_ms),
        replace(make_account("carol", "gov-8"), frozen_until_ms=TimeMs(GENESIS_TIME_MS)),
    )
    return replace(genesis, records={**genesis.records, **accounts})


class _Changes(Script):
    def sign(
        self, change: Change, by: Sequence[str] = QUORUM, forged: Sequence[str] = (), **options: Any
    ) -> ChangeNetwork:
        """Return a change with valid approvals ``by`` some validators, and ``forged`` ones."""
        signed = self.chain.sign_change(change, map(consensus_key, by), **options)
        fields = signed.number, signed.until_ms, change
        for_other_chain = [approve(ZERO_DIGEST, *fields, consensus_key(name)) for name in forged]
        return _with_approvals(signed, *for_other_chain)

    def submit(self, case: str, code: str, change: Change, *signers: Any, **options: Any) -> None:
        """Check a change. The other arguments are those of ``sign``."""
        self.check(case, code, "gov-9 clerk", self.sign(change, *signers, **options))


def _with_approvals(signed: ChangeNetwork, *approvals: Approval) -> ChangeNetwork:
    ordered = sorted((*signed.signatures, *approvals), key=lambda each: each.consensus_key)
    return replace(signed, signatures=tuple(ordered))


def _set(staying: Sequence[str], *joining: Validator) -> SetValidators:
    members = (*map(validator, staying), *joining)
    return SetValidators(tuple(sorted(members, key=lambda member: member.consensus_key)))


def _number_and_expiry(script: _Changes) -> None:
    submit = script.submit
    for case, code, ahead_ms in (
        ("a change that expires at the block's time", "ok", 0),
        ("a change that expired 1 ms ago", "until_out_of_range", -1),
        ("a change that expires in 7 days", "ok", 7 * DAY_MS),
        ("a change that expires 1 ms after 7 days", "until_out_of_range", 7 * DAY_MS + 1),
    ):
        submit(case, code, REWEIGH, until_ms=script.now_ms + ahead_ms)
    submit("the number of the last change", "change_number", REWEIGH, number=2)
    submit("a skipped number", "change_number", REWEIGH, number=4)
    submit(
        "the number is checked before the expiry", "change_number", REWEIGH, number=4, until_ms=1
    )
    submit(
        "the expiry is checked before the set", "until_out_of_range", _set(["gov-1"]), until_ms=1
    )
    anchor = AnchorRecord(None, "INV/1", ZERO_DIGEST)
    script.check(
        "a change after another operation", "not_alone", "gov-9", anchor, script.sign(REWEIGH)
    )
    misnumbered = script.sign(REWEIGH, number=4)
    script.check(
        "being alone is checked before the number", "not_alone", "gov-9", misnumbered, anchor
    )


def _sets(script: _Changes) -> None:
    four = ["gov-1", "gov-2", "com-1", "com-2"]
    new, old = validator("com-9"), validator("com-1")
    unknown = replace(new, organisation="nobody")
    for case, code, change in (
        ("a name twice", "validator_exists", _set(four, replace(new, name=old.name))),
        ("a node key twice", "validator_exists", _set(four, replace(new, node_key=old.node_key))),
        (
            "a node key is another member's consensus key",
            "validator_exists",
            _set(four, replace(new, node_key=old.consensus_key)),
        ),
        (
            "a node key is the member's own consensus key",
            "validator_exists",
            _set(four, replace(new, node_key=new.consensus_key)),
        ),
        ("an unknown organisation", "organisation_unknown", _set(four, unknown)),
        (
            "an organisation of the other chamber",
            "organisation_unknown",
            _set(four, replace(new, chamber=Chamber.GOVERNMENT)),
        ),
        ("one government member", "set_too_small", _set(["gov-1", "com-1", "com-2", "com-3"])),
        ("one commercial member", "set_too_small", _set(four[:3], validator("gov-9"))),
        (
            "names are checked before organisations",
            "validator_exists",
            _set(four, replace(unknown, name=old.name)),
        ),
        ("organisations are checked before the size", "organisation_unknown", _set([], unknown)),
    ):
        script.submit(case, code, change, [*CURRENT[:5], "gov-9", "com-9"])
    script.submit(
        "the set is checked before the approvals", "set_too_small", _set(["gov-1"]), ["gov-1"]
    )


def _approvals(script: _Changes) -> None:
    submit, missing = script.submit, "quorum_missing"
    submit("one approval too few", missing, REWEIGH, QUORUM[:-1])
    submit("over two thirds, but no government member", missing, REWEIGH, names(0, 5))
    submit("an outsider's approval does not count", missing, REWEIGH, [*QUORUM[:-1], "com-9"])
    submit("an outsider's invalid approval is ignored", "ok", REWEIGH, forged=["com-9"])
    submit("an approval for another chain", missing, REWEIGH, QUORUM[1:], forged=QUORUM[:1])
    submit("a quorum and an invalid approval", missing, REWEIGH, forged=["com-5"])
    submit("parameters without a quorum", missing, SetParameters(VERSION_1_PARAMETERS), QUORUM[1:])
    signed = script.sign(REWEIGH)
    for field, altered in (
        ("number", replace(script.sign(REWEIGH, number=1), number=signed.number)),
        ("expiry", replace(signed, until_ms=signed.until_ms + 1)),
        ("change", replace(signed, change=replace(REWEIGH, weight=3))),
    ):
        script.check(f"approvals of another {field}", missing, "gov-9", altered)

    four = ["gov-1", "gov-2", "com-1", "com-2"]
    submit("a quorum of the next set only", missing, _set(four), four)
    submit("a quorum of the current set only", missing, _set(["gov-1", "gov-2", "com-1", "com-5"]))
    joined = _set(four, validator("com-9"))
    submit("a new member has not signed", missing, joined, CURRENT[:5])
    submit("a new member's approval is invalid", missing, joined, forged=["com-9"])
    renamed = _set(four, replace(validator("com-5"), name="renamed"))
    submit("a renamed member has not signed", missing, renamed, CURRENT[:5])


def _weak_keys(script: _Changes) -> None:
    submit, missing, weak = script.submit, "quorum_missing", "weak_public_key"
    four, quorum = CURRENT[:4], CURRENT[:5]

    def weakened(name: str) -> Validator:
        return replace(validator(name), node_key=WEAK_KEY)

    # By 1.3, this signature is valid for the weak key and every message.
    approval = Approval(WEAK_KEY, Signature(WEAK_KEY + bytes(32)))
    signed = script.sign(_set(four, replace(validator("com-9"), consensus_key=WEAK_KEY)))
    script.check("a weak consensus key", weak, "gov-9", _with_approvals(signed, approval))
    change = _set(four, weakened("com-9"))
    submit("a weak node key", weak, change, [*quorum, "com-9"])
    submit("missing approvals are found before weak keys", missing, change, quorum)
    submit("a new member's keys are checked before its signature", weak, change, forged=["com-9"])
    submit(
        "the current set is verified before new keys",
        missing,
        change,
        [*quorum, "com-9"],
        ["com-5"],
    )
    first, second = sorted(("com-8", "com-9"), key=lambda name: consensus_key(name).public_key)
    change = _set([*four, first], weakened(second))
    submit("new members are verified one by one", missing, change, [*quorum, second], [first])


def _organisations(script: _Changes) -> None:
    powers = (AssetClass.E_MONEY, AssetClass.ENFORCEMENT)
    for case, code, organisation, new_powers, admin in (
        ("an unknown organisation is changed", "organisation_unknown", "nobody", (), "alice"),
        (
            "the organisation is checked before the admin",
            "organisation_unknown",
            "nobody",
            (),
            "nobody",
        ),
        ("an unknown admin", "account_unknown", "gov-8", (), "nobody"),
        ("the admin of another organisation", "admin_lockout", "gov-8", (), "com-8"),
        ("a suspended account of another sponsor becomes admin", "ok", "gov-8", (), "alice"),
        ("a former admin moves to another organisation", "ok", "com-8", (), "gov-8"),
        ("an admin without powers stays frozen", "ok", "gov-8", (), "bob"),
        ("powers lift the admin's freeze", "ok", "gov-8", powers, "bob"),
        ("powers leave an expired freeze unchanged", "ok", "gov-8", powers[:1], "carol"),
    ):
        script.submit(case, code, SetOrganisation(organisation, 1000, new_powers, address(admin)))
    unknown = replace(REWEIGH, organisation="nobody")
    script.submit(
        "approvals are checked before the organisation", "quorum_missing", unknown, ["gov-1"]
    )


def document() -> dict[str, Any]:
    """Return the content of ``execution-changes.json``."""
    script = _Changes(_genesis())
    script.section = "4.9"
    _number_and_expiry(script)
    _sets(script)
    _approvals(script)
    _weak_keys(script)
    _organisations(script)
    script.submit("two members in each chamber", "ok", _set(CURRENT[:4]))
    return script.document()


def small_chamber_document() -> dict[str, Any]:
    """Return the content of ``execution-small-chamber.json``.

    A set can be too small without either chamber being too small only if one chamber already has
    fewer than two members, so these cases need a genesis of their own.
    """
    script = _Changes(make_network(1, 4))
    script.section = "4.9"
    script.submit("five members become three", "set_too_small", _set(names(1, 2)))
    script.submit("a chamber loses its only member", "set_too_small", _set(names(0, 4)))
    script.submit("four members, with one in a chamber that had one", "ok", _set(names(1, 3)))
    return script.document()
