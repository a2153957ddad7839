"""A chain whose validators and parameters change, with deferred execution and skipped views."""

from typing import Any

from msgspec.structs import replace

from ledger.instruments.accounts import RegisterAccount
from ledger.instruments.governance import SetOrganisation, SetParameters, SetValidators
from tests.support.genesis import (
    VERSION_1_PARAMETERS,
    address,
    consensus_key,
    key_weight,
    make_network,
    validator,
)
from tools.generate.chains.linked import LinkedScript, with_certificate


def _first_epoch(script: LinkedScript) -> None:
    extend, child = script.extend, script.child
    script.section = "5.1"
    extend("the first block has no parent certificate", child(script.anchor()))
    extend("the roots are those of an earlier block", child(script.anchor(), executed_height=0))
    script.section = "8.7"
    extend("two views are skipped", child(view=5, executed_height=1))
    block = with_certificate(child(), script.certify(script.head))
    extend("the parent certificate is a finalization", block)

    script.section = "4.9"
    register = RegisterAccount(None, "com-1", (key_weight("alice"),), 1, 1)
    block = child(
        script.wire("com-1 clerk", register),
        script.change(SetOrganisation("com-1", 2, (), address("com-1 clerk"))),
        script.wire("com-1 clerk", register),
    )
    codes = "not_organisation_admin", "ok", "ok"
    extend("a change of an organisation applies from the next transaction", block, *codes)
    extend("a change of an organisation makes no boundary block due", child())


def _validator_changes(script: LinkedScript) -> None:
    extend, child = script.extend, script.child
    script.section = "4.9"
    larger = script.members_with(validator("com-9"))
    signers = map(consensus_key, ("gov-1", "com-1", "com-2", "com-3", "com-9"))
    block = child(script.change(SetValidators(larger), by=signers))
    extend("a validator joins, with a smallest quorum of each set", block)
    script.section = "5.1"
    block = child(script.anchor(), executed_height=script.head.height - 1)
    extend("no boundary block is due before the change is executed", block)
    script.section = "5.3"
    extend("a boundary block opens epoch 1", child(next_set=larger))

    script.section = "4.9"
    replaced = script.members_with(without=["com-1"])
    smallest = script.members_with(validator("com-1", 1), without=["com-1", "com-2", "com-3"])
    number = script.state.validators.changes + 1
    block = child(
        script.change(SetValidators(replaced), number=number),
        script.change(SetValidators(smallest), number=number + 1),
        view=3,
    )
    extend("a second set, of the smallest size and with new keys, replaces the first", block)
    script.section = "5.3"
    extend("a boundary block opens epoch 2", child(next_set=smallest))


def _parameter_changes(script: LinkedScript) -> None:
    extend, child = script.extend, script.child
    script.section = "5.3"

    def change_limit(case: str, limit: int, **fields: Any) -> None:
        parameters = replace(VERSION_1_PARAMETERS, block_transactions_max=limit)
        extend(case, child(script.change(SetParameters(parameters)), **fields))

    change_limit("parameters are scheduled", 100)
    extend("scheduled parameters take effect", child(next_set=script.members_with()))

    larger = script.members_with(validator("gov-8"))
    extend("a set is scheduled", child(script.change(SetValidators(larger))))
    executed = script.head.height
    change_limit("new parameters keep the scheduled set", 200, executed_height=executed - 1)
    block = child(next_set=larger, executed_height=executed)
    extend("later parameters wait for the next boundary", block)
    extend("the first block of an epoch is its boundary block", child(next_set=larger))

    change_limit("parameters are scheduled", 300)
    executed = script.head.height
    current, smaller = script.members_with(), script.members_with(without=["gov-1"])
    block = child(script.change(SetValidators(smaller)), executed_height=executed - 1)
    extend("a new set keeps the scheduled parameters", block)
    block = child(next_set=current, executed_height=executed)
    extend("a later set waits for the next boundary, and delays the parameters", block)
    extend("the delayed set and parameters take effect", child(next_set=smaller))
    extend("the new set finalizes a block", child(script.anchor()))


def document() -> dict[str, Any]:
    """Return the content of ``network.json``."""
    script = LinkedScript(make_network())
    _first_epoch(script)
    _validator_changes(script)
    _parameter_changes(script)
    return script.document()
