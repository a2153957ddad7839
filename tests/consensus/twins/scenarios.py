"""Assigns a number to every Twins scenario.

A scenario consists of the leader of the first view and three choices for each round: a partition of
the instances into at most three groups, whether the view times out, and the next view's leader.

The *history* of a scenario is everything before its last round. Consecutive numbers run through all
last rounds of one history. The numbering then moves to the next network configuration and jumps to
a distant history, so that any range of numbers is a varied sample.
"""

from bisect import bisect_right
from functools import cache
from itertools import accumulate
from typing import Final, NamedTuple

from tests.consensus.twins.world import Config, Group

ROUNDS: Final = 7
"""Number of rounds with partitions. The known attacks need fewer than twelve rounds of a chained
protocol, which corresponds to fewer than seven views here."""

GROUPS_MAX: Final = 3

CONFIG_CYCLE: Final = (
    *((Config(2, 2, 1), Config(2, 2, 2), Config(3, 1, 1), Config(3, 1, 2)) * 8),
    *((Config(3, 2, 1), Config(3, 2, 2)) * 4),
    Config(4, 3, 1),
    Config(4, 3, 2),
)
"""The network configurations in one cycle of the enumeration. Small networks have fewer possible
last rounds, so they appear more often."""

STRIDE: Final = 0x9E3779B97F4A7C15
"""The step between consecutive histories. It is a large odd constant that scatters them."""

Partition = tuple[Group, ...]


class Scenario(NamedTuple):
    """The network, leaders, partitions and timeouts of one run."""

    config: Config
    leaders: tuple[int, ...]
    """The leader of each view, starting with view 1. There is one more view than rounds."""
    partitions: tuple[Partition, ...]
    """The partition in each round."""
    timeouts: tuple[bool, ...]
    """For each round, whether it lasts long enough for its view to time out."""

    @property
    def history(self) -> tuple[object, ...]:
        """All choices except those of the last round."""
        return self.config, self.leaders[:-1], self.partitions[:-1], self.timeouts[:-1]

    def __str__(self) -> str:
        rounds = " ".join(
            "|".join("".join(map(str, group)) for group in partition) + "!" * timeout
            for partition, timeout in zip(self.partitions, self.timeouts, strict=True)
        )
        return f"{self.config}, leaders {self.leaders}, partitions {rounds}"


@cache
def partitions(instances: int) -> tuple[Partition, ...]:
    """Return every partition of the instances into one to three groups."""
    found: list[list[list[int]]] = [[]]
    for index in range(instances):
        grown: list[list[list[int]]] = []
        for groups in found:
            grown += [
                [group + [index] * (i == chosen) for i, group in enumerate(groups)]
                for chosen in range(len(groups))
            ]
            if len(groups) < GROUPS_MAX:
                grown.append([*groups, [index]])
        found = grown
    return tuple(tuple(tuple(group) for group in groups) for groups in found)


def last_rounds(config: Config) -> int:
    """Return the number of possible last rounds: partitions times leaders times two timeouts."""
    size = config.government + config.commercial
    return len(partitions(size + 1)) * size * 2


def histories(config: Config) -> int:
    """Return the number of possible histories."""
    size = config.government + config.commercial
    return int(last_rounds(config) ** (ROUNDS - 1)) * size


class Enumeration:
    """Maps numbers to scenarios, cycling through the given network configurations."""

    def __init__(self, configs: tuple[Config, ...] = CONFIG_CYCLE) -> None:
        self._configs: Final = configs
        self._ends: Final = tuple(accumulate(last_rounds(config) for config in configs))
        self.cycle: Final = self._ends[-1]
        """The number of scenarios in one cycle through the configurations."""

    @property
    def total(self) -> int:
        """The number of distinct scenarios."""
        return sum(histories(config) * last_rounds(config) for config in set(self._configs))

    def scenario(self, number: int) -> Scenario:
        """Return the scenario with this number."""
        cycle, rest = divmod(number, self.cycle)
        position = bisect_right(self._ends, rest)
        config = self._configs[position]
        last = rest - (self._ends[position - 1] if position else 0)
        earlier_uses = self._configs[:position].count(config)
        ordinal = cycle * self._configs.count(config) + earlier_uses
        history = ordinal * STRIDE % histories(config)
        return _decode_scenario(config, history * last_rounds(config) + last)


def _decode_scenario(config: Config, code: int) -> Scenario:
    size = config.government + config.commercial
    choices = partitions(size + 1)
    leaders = []
    chosen = []
    timeouts = []
    for _ in range(ROUNDS):
        code, is_short = divmod(code, 2)
        timeouts.append(not is_short)
        code, leader = divmod(code, size)
        code, partition = divmod(code, len(choices))
        leaders.append(leader)
        chosen.append(choices[partition])
    first = code % size
    return Scenario(config, (first, *leaders[::-1]), tuple(chosen[::-1]), tuple(timeouts[::-1]))
