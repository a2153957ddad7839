"""The metrics page follows the naming rules and reports the margin of the quorum."""

import re

import pytest
from prometheus_client.parser import text_string_to_metric_families

from ledger.validators import members_of
from node.health.voters import spare_validators
from tests.support.engine import validators
from tests.support.node import metrics_page


@pytest.mark.parametrize("sizes", [(1, 0), (2, 2), (5, 2), (3, 4)])
def test_spare_validators_is_the_number_of_failures_that_the_quorum_survives(
    sizes: tuple[int, int],
) -> None:
    """It is negative without a quorum, and otherwise one more than after the worst failure."""
    members = validators(*sizes)
    for mask in range(1 << len(members)):
        spare = spare_validators(members, mask)
        assert (spare >= 0) == members.has_quorum(mask)
        if spare >= 0:
            remaining = [mask & ~(1 << lost) for lost in members_of(mask)]
            assert spare == 1 + min(spare_validators(members, rest) for rest in remaining)


def test_every_metric_has_the_prefix_a_known_group_and_a_description() -> None:
    families = list(text_string_to_metric_families(metrics_page()))
    assert len(families) > 30
    pattern = re.compile(r"mbi_(chain|consensus|mempool|p2p|http|node|process)_[a-z_]+")
    assert [family.name for family in families if not pattern.fullmatch(family.name)] == []
    assert all(family.documentation for family in families)
