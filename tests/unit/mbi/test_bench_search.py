"""The benchmark's search for the knee, on models of networks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random

import pytest

from mbi.bench.load import Plan, Stage
from mbi.bench.recording import Recording
from mbi.bench.search import LOADS, Probe, Search, choose_knee

PLAN = Plan(None, duration_s=2, batch=250, workload="transfer", accounts=4)
CURVE = {64: 950, 250: 2600, 750: 3900, 1500: 5000, 3000: 6100, 4000: 6400, 8000: 6400}
"""The throughput at each load, roughly as for four validators on two cores."""


def knee_of(curve: dict[int, int], luck: Callable[[int], float]) -> int:
    """Choose the knee from probes whose throughputs are multiplied by their luck."""
    throughputs = {load: throughput * luck(load) for load, throughput in curve.items()}
    # By Little's law, the latency is the load divided by the throughput.
    return choose_knee(
        [Probe(load, rate, load / rate > 0.85) for load, rate in throughputs.items()]
    )


def test_knee_is_the_lowest_load_that_is_close_to_the_highest_throughput() -> None:
    assert knee_of(CURVE, lambda _: 1) == 3000
    assert knee_of({64: 900, 250: 2900, 1000: 3000, 2000: 3050}, lambda _: 1) == 250
    assert choose_knee([Probe(64, 10, is_overloaded=True)]) == 64


@pytest.mark.parametrize("odd_load", CURVE)
@pytest.mark.parametrize("luck", [0.75, 1.25])
def test_one_lucky_or_unlucky_probe_moves_the_choice_by_at_most_one_step(
    odd_load: int, luck: float
) -> None:
    assert knee_of(CURVE, lambda load: luck if load == odd_load else 1) in (1500, 3000, 4000)


def test_noise_in_every_probe_rarely_moves_the_choice_and_never_far() -> None:
    random = Random(1)
    knees = Counter(knee_of(CURVE, lambda _: random.uniform(0.875, 1.125)) for _ in range(1000))
    assert knees.keys() <= {1500, 3000, 4000}
    assert knees[1500] < 10


def search(
    throughput: Callable[[Stage], float],
    light_latency_s: float = 0.02,
    admitted_max: int = 10**6,
    in_flight_max: int = 10**6,
) -> tuple[list[int], list[int]]:
    """Search a model of a network, and return the loads of the probes and the confirmations."""
    probes: list[int] = []
    confirmations: list[int] = []

    def run_stage(stage: Stage) -> Recording:
        recording = Recording(stage, load_s=2.0)
        recording.has_reached_concurrency = (stage.concurrency or 0) <= in_flight_max
        if stage.concurrency is None:
            recording.due_s = {0: 0.0}
            recording.succeeded_s = {0: light_latency_s}
            return recording
        (probes if stage.is_probe else confirmations).append(stage.concurrency)
        assert stage.concurrency % stage.request_size == 0, "fewer would be in flight"
        latency_s = stage.concurrency / throughput(stage)
        numbers = range(int(throughput(stage) * max(2.0, latency_s)))
        recording.due_s = dict.fromkeys(numbers, 0.0)
        recording.succeeded_s = dict.fromkeys(numbers, latency_s)
        if stage.concurrency > admitted_max:
            recording.rejected = dict.fromkeys(numbers[::50], "mempool_full")
        return recording

    Search(PLAN, run_stage).run()
    return probes, confirmations


def on_curve(stage: Stage) -> float:
    return CURVE[stage.concurrency or 0]


def test_search_ends_at_an_overload_and_confirms_the_knee() -> None:
    assert search(on_curve) == (list(CURVE), [3000])
    assert search(on_curve, admitted_max=750) == (list(CURVE), [750])


def test_search_continues_after_a_stall_in_one_probe() -> None:
    assert search(lambda stage: 500 if stage.concurrency == 750 else on_curve(stage))[1] == [3000]


def test_search_ends_at_a_load_that_the_generator_cannot_reach() -> None:
    assert search(on_curve, in_flight_max=500)[0] == [64, 250, 750]


def test_search_ends_on_a_plateau() -> None:
    assert search(lambda _: 20_000) == (list(LOADS[:4]), [64])


def test_overloaded_confirmation_is_repeated_once_with_a_lower_load() -> None:
    assert search(lambda stage: on_curve(stage) if stage.is_probe else 2500)[1] == [3000, 1500]
    assert search(lambda stage: on_curve(stage) if stage.is_probe else 100)[1] == [3000, 1500]


def test_slow_network_may_have_a_higher_latency() -> None:
    assert search(lambda stage: on_curve(stage) / 10)[1] == [64]
    assert search(lambda stage: on_curve(stage) / 10, light_latency_s=2)[0] == list(CURVE)
