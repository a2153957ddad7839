"""The call that a seed makes, and the answers that it gets."""

import json
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

TABLE = Path(__file__).parents[2] / "support/sending_scenarios.json"
ANSWERS: dict[str, dict[str, Any]] = json.loads(TABLE.read_text())["answers"]

ITEMS = [name for name, answer in ANSWERS.items() if "item" in answer]
STATUSES = [name for name, answer in ANSWERS.items() if "status" in answer]
FAULTS = [name for name in ANSWERS if name not in ITEMS + STATUSES]
EXPIRIES = ["expired", "expired on arrival"]
OPEN_ANSWERS = [*EXPIRIES, "pending", "full", "reset", "silent", "502"]
"""A call often goes on after these, so they are drawn more often."""
PASSING_FAULTS = ["paused", "reset", "silent", "408", "429", "502", "rate limited", "not ready"]
KEY_ANSWERS = ["duplicate", "bare duplicate", "conflict"]

POSTS_MAX = 6
TIMEOUT_S = 30
SILENCE_S = 60
"""What a script adds to its timeout for each answer that never comes."""
SILENCES_MAX = 3


@dataclass(frozen=True, kw_only=True)
class Script:
    call: str
    """``pay``, ``pay with key`` or ``give up``."""
    posts: list[str]
    """The answers to the batches. The last one is repeated."""
    is_outage: bool
    """Whether every other request gets the last answer too, once the earlier ones are used up."""
    statuses: dict[int, str]
    """The answer to reads of the status during a few seconds after this number of batches. It
    depends on the time, because a client may read the status as often as it likes."""
    record: str
    """The answer to a lookup of a transaction that a node may have accepted."""
    key_use: str
    """What a lookup of the idempotency key shows."""

    @property
    def timeout_s(self) -> int:
        """Time for every answer, so that no verdict depends on the length of a client's pauses."""
        return TIMEOUT_S + SILENCE_S * [*self.posts[:-1], *self.statuses.values()].count("silent")


def draw(seed: int) -> Script:
    rng = random.Random(seed)
    call = rng.choice(["pay", "pay with key", "pay with key", "give up"])
    items = [name for name in ITEMS if call != "pay" or name not in KEY_ANSWERS]
    posts = [
        rng.choice(rng.choice([OPEN_ANSWERS, OPEN_ANSWERS, FAULTS, items]))
        for _ in range(rng.randrange(POSTS_MAX))
    ]
    if posts.count("silent") > SILENCES_MAX:
        posts = ["silent"] * SILENCES_MAX
    posts.append(rng.choice(rng.choice([["finalized"], FAULTS, items])))
    return Script(
        call=call,
        posts=posts,
        is_outage=posts[-1] in FAULTS and rng.random() < 0.5,
        statuses={
            count: _draw_status(rng, posts[:count])
            for count in range(len(posts))
            if rng.random() < 0.15
        },
        record=rng.choice(["forgotten", "pending", "finalized", "failed", "expired", "502"]),
        key_use=rng.choice(["unused", "own", "earlier", "conflict"]),
    )


def _draw_status(rng: random.Random, earlier_posts: list[str]) -> str:
    # A client need not read the status between two posts of one transaction, so a fault that ends
    # a call would reach only the client that does.
    is_before_signing = not earlier_posts or earlier_posts[-1] in EXPIRIES
    if not is_before_signing:
        return rng.choice(PASSING_FAULTS)
    return rng.choice(rng.choice([STATUSES, ["401", "403", "404", "long 429"], PASSING_FAULTS]))
