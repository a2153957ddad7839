"""Plans a local network whose validators belong to members that the user has named.

A member's name is the id of its organisation, and the name of its validator and of its node. In
Docker Compose, it is also the name of a service, of a volume and of a host. The name must therefore
be free in all of these places, whether or not this network runs in containers.
"""

import re
from collections.abc import Sequence
from typing import Final

from ledger.errors import quote_input
from ledger.values import ORGANISATION_PATTERN
from mbi.errors import UsageError
from mbi.localnet import sample
from mbi.localnet.compose import OWN_NAMES
from mbi.localnet.genesis import ADMIN_ACCOUNTS, DEV_ACCOUNTS, DISPLAY_NAMES
from mbi.localnet.network import NODES_PER_GROUP_MAX, NodeEntry, place_nodes

LOOPBACK_NAMES: Final = frozenset({"localhost", "ip6-localhost", "ip6-loopback"})
"""The host names with which a container would reach itself instead of a member's node."""


def plan_named_nodes(
    government: Sequence[str],
    commercial: Sequence[str],
    observers: int,
    port: int,
    *,
    in_containers: bool = False,
) -> tuple[NodeEntry, ...]:
    """Like :func:`mbi.localnet.network.plan_nodes`, but with the names of each chamber's members.

    Raises:
        UsageError: A name is invalid, repeated or taken, or a number is out of range.
    """
    if max(len(government), len(commercial)) > NODES_PER_GROUP_MAX:
        raise UsageError(f"a chamber can have at most {NODES_PER_GROUP_MAX} members; name fewer")
    names = [*government, *commercial]
    for name in names:
        # A host name cannot end with a dash.
        if not re.fullmatch(ORGANISATION_PATTERN, name) or name.endswith("-"):
            raise UsageError(
                f"invalid member name {quote_input(name)}: use 2 to 32 lower-case letters, digits "
                "and inner dashes, starting with a letter, and separate the names with commas"
            )
        if names.count(name) > 1:
            raise UsageError(f"the name {name!r} is repeated; name each member once")
        if owner := _find_owner(name, names):
            raise UsageError(f"the name {name!r} is taken by {owner}; choose another name")
    return place_nodes(government, commercial, observers, port, in_containers=in_containers)


def _find_owner(name: str, members: Sequence[str]) -> str | None:
    """Return what else has this name in a development network, or None if it is free."""
    built_in = {*DISPLAY_NAMES, *ADMIN_ACCOUNTS}
    names_by_owner = {
        "a built-in organisation": built_in,
        "an organisation of the sample economy": set(sample.ORGANISATIONS),
        "a test account": {account.name for account in DEV_ACCOUNTS},
        "an admin account": {f"{organisation}-admin" for organisation in (*built_in, *members)},
        "an observer": {f"obs-{number}" for number in range(1, NODES_PER_GROUP_MAX + 1)},
        "the loopback address": LOOPBACK_NAMES,
        "a service or volume of the Compose network": OWN_NAMES,
    }
    return next((owner for owner, names in names_by_owner.items() if name in names), None)
