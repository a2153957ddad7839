"""Decides whether a validator with an empty volume is a founder that has never voted.

A founder must start without a quarantine, because a quarantine ends only when a quorum is running.
A validator that has lost its volume must start in quarantine, or it could contradict its earlier
votes. Both have an empty volume.

A setting that permits founding cannot tell them apart, because the operator may forget to turn it
off. Each validator therefore adds itself to the *founding record*, a ConfigMap, before it creates
its database, and it can do so only once. The record could be lost with the whole cluster, so the
permission also has a deadline.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct

from mbi.errors import UsageError
from mbi.pods import api

PERIOD_MAX: Final = timedelta(hours=24)
"""Limit on the time until the deadline. A distant deadline would never expire in practice."""


class Founding(Struct, frozen=True, forbid_unknown_fields=True):
    """The permission to found a network."""

    record: str
    """The name of the ConfigMap that lists the validators that have already created a database."""
    until: datetime | None = None
    """The deadline. A trial has none, because it is a development network."""


def claim_founding(founding: Founding, validator_id: str) -> bool:
    """Enter a validator in the founding record, unless the deadline has passed.

    Args:
        founding: The permission from the chart.
        validator_id: The entry's key, which identifies the chain and the validator.

    Returns:
        Whether this call added the entry. For one entry, that is true at most once.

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
        # With the version in the patch, the API rejects it if the record has changed meanwhile.
        patch = {
            "metadata": {"resourceVersion": record["metadata"]["resourceVersion"]},
            "data": {validator_id: now.isoformat(timespec="seconds")},
        }
        try:
            api.request("PATCH", path, patch)
        except api.Conflict:
            continue
        return True
