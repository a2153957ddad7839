"""Decides whether a validator with an empty volume is a founder that has never voted.

A validator that has lost its Kubernetes volume could contradict its earlier votes. It must start in
*quarantine*, in which it does not vote until the other validators have reported how far consensus
has advanced. Those reports need a quorum that is already voting. A *founder*, one of the first
validators of a new network, must therefore skip the quarantine.

An empty volume does not show whether a validator is a founder or has lost its data. The operator
permits founding with a setting of the Helm chart, but may forget to turn that setting off. Each
validator therefore adds itself to the *founding record*, a ConfigMap, before it creates its
database. A validator that is already in the record is not a founder.

The record could be lost together with the whole cluster, and every validator would then look like a
founder again. The permission to found a network therefore also has a deadline.
"""

from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct

from mbi.errors import UsageError
from mbi.pods import api

PERIOD_MAX: Final = timedelta(hours=24)
"""How far ahead the deadline may be. A distant deadline would give no protection."""


class Founding(Struct, frozen=True, forbid_unknown_fields=True):
    """The permission to found a network."""

    record: str
    """The name of the ConfigMap that lists the validators that have already created a database."""
    until: datetime | None = None
    """The deadline. It is None in the chart's trial mode, which creates a development network."""


def claim_founding(founding: Founding, validator_id: str) -> bool:
    """Enter a validator in the founding record, unless the deadline has passed.

    Args:
        founding: The permission from the Helm chart.
        validator_id: The name of the validator's entry. It identifies the chain and the validator.

    Returns:
        Whether this call added the entry, which happens at most once for each ``validator_id``.

    Raises:
        UsageError: The deadline is more than ``PERIOD_MAX`` away.
        MbiError: The Kubernetes API failed.
    """
    now = datetime.now(UTC)
    if founding.until is not None:
        if founding.until <= now:
            return False
        if founding.until > now + PERIOD_MAX:
            raise UsageError(
                f"member.foundingUntil is {founding.until.isoformat()}, but must be within the "
                "next 24 hours; correct it with `helm upgrade`"
            )
    path = f"configmaps/{founding.record}"
    while True:
        record = api.request("GET", path)
        if validator_id in record.get("data", {}):
            return False
        # The patch names the version that was read, so Kubernetes rejects it if another pod has
        # changed the record since. The loop then reads the record again.
        patch = {
            "metadata": {"resourceVersion": record["metadata"]["resourceVersion"]},
            "data": {validator_id: now.isoformat(timespec="seconds")},
        }
        try:
            api.request("PATCH", path, patch)
        except api.Conflict:
            continue
        return True
