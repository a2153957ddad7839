"""The choices of a faulty validator, and of the network that it attacks.

A *strategy* is a JSON object that maps choices to options. Choices about messages have up to three
parts, and the most specific one applies. This strategy withholds everything except proposals, which
the next honest leader gets late::

    {"send": "withhold", "send.proposal": "send", "send.proposal.successor": 0.75}

A choice that is left out has its first option, which is the honest one.
"""

from random import Random
from typing import Any, Final

type Strategy = dict[str, Any]

ROLES: Final = ("leader", "successor", "others")
"""A recipient leads the current view, or else is the next honest leader after the sender, or is
neither."""
VOTES: Final = ("notarize", "nullify", "finalize")
KINDS: Final = (*VOTES, "proposal", "certificate", "status", "gossip", "request", "response")
"""The kinds of message that an honest node would send."""
ACTIONS: Final = ("send", "withhold", 0.09, 0.35, 0.75, 1.9, 5.0)
"""What happens to such a message. A number is a delay in seconds, just below some timeout."""
SPECIAL_ACTIONS: Final = {"gossip": ("drip",), "response": ("empty",)}
EXTRAS: Final = (*VOTES, "waiting", "waiting_briefly", "not_voting", "request", "transaction")
"""The valid messages that it can send unprompted, once in each view."""
EXTRA_TIMES_S: Final = (None, 0, 0.3, 0.7)
"""The time from the start of a view until such a message is sent, or None for never."""
RHYTHMS: Final = ("b", "bg", "bbg", "ggbb", "gggb", "gggbb", "bbbbgg")
"""Repeating runs of bad and good rotations. In a good one, the validator is honest."""

SETTINGS: Final[dict[str, tuple[Any, ...]]] = {
    # The turns in which extra messages are sent. Its own turn is 0, and 3 is any after the second.
    "extras_in_turns": ("0123", "123", "1", "2", "3", "12", "23", "0"),
    "proposes": ("when_needed", "at_once"),
    "nullifies": ("on_timeout", "at_once"),  # With a withheld vote, it alone gets the certificate.
    "block": ("pending", "empty", "private", "gossiped"),
    "own_rhythm": RHYTHMS,  # For the views that faulty validators lead.
    "rhythm": RHYTHMS,  # For the other views.
    "spacing": (1, 2, 3),  # The number of views from one faulty leader to the next.
    "workload": ("quiet", "sparse", "busy"),
    "payments": ("any_time", "in_its_view"),
    "outage": (None, "restart", "slow_links"),  # What has lengthened the timeouts beforehand.
    "link_s": (0.002, 0.025, 0.06),
    "seed": tuple(range(8)),
}
"""The choices that have a single part."""

CHOICES: Final[dict[str, tuple[Any, ...]]] = {
    "send": ACTIONS,
    **{
        f"send.{kind}{suffix}": ACTIONS + SPECIAL_ACTIONS.get(kind, ())
        for kind in KINDS
        for suffix in ("", *(f".{role}" for role in ROLES))
    },
    **{f"extra.{extra}.{role}": EXTRA_TIMES_S for extra in EXTRAS for role in ROLES},
    **SETTINGS,
}


def option(strategy: Strategy, choice: str) -> Any:
    """Return the option that applies to a choice."""
    name = choice
    while name and name not in strategy:
        name = name.rpartition(".")[0]
    return strategy[name] if name else CHOICES[choice][0]


def random_strategy(random: Random) -> Strategy:
    """Return a new strategy.

    Most of them withhold by default. A vote also travels in certificates and statuses, so a
    validator that withholds only some kinds of message hardly differs from an honest one.
    """
    start = {"send": random.choice(("withhold", "withhold", random.choice(ACTIONS)))}
    return mutated(start, random, changes=random.randint(4, 14))


def mutated(strategy: Strategy, random: Random, changes: int) -> Strategy:
    """Return a copy of a strategy with this many random changes."""
    strategy = dict(strategy)
    for _ in range(changes):
        choices = _related_choices(random)
        if strategy and random.random() < 0.15:
            del strategy[random.choice(list(strategy))]
        else:
            strategy |= dict.fromkeys(choices, random.choice(CHOICES[choices[0]]))
    return dict(sorted(strategy.items()))


def _related_choices(random: Random) -> list[str]:
    """Return one setting, or the choices about one kind of message for some of the roles."""
    roles = random.sample(ROLES, random.randint(1, 2))
    kind = random.choice(KINDS)
    extra = random.choice(EXTRAS)
    candidates = (
        [random.choice(("send", *SETTINGS))],
        [f"send.{kind}"],
        [f"send.{kind}.{role}" for role in roles],
        [f"extra.{extra}.{role}" for role in roles],
    )
    return random.choices(candidates, weights=(3, 1, 1, 3))[0]
