"""The batch histogram is equivalent to the standard Prometheus histogram."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, Histogram

from node.core.metrics import LATENCY_SECONDS, BatchHistogram


@given(st.lists(st.sampled_from([*LATENCY_SECONDS, 0.0, 0.0049, 0.0051, 29.0, 31.0, 1000.0])))
def test_a_batch_is_counted_like_single_observations(values: list[float]) -> None:
    fast, plain = CollectorRegistry(), CollectorRegistry()
    BatchHistogram("x", "x", registry=fast, buckets=LATENCY_SECONDS).observe_all(values)
    histogram = Histogram("x", "x", registry=plain, buckets=LATENCY_SECONDS)
    for value in values:
        histogram.observe(value)

    [ours], [theirs] = fast.collect(), plain.collect()
    for one, other in zip(ours.samples, theirs.samples, strict=True):
        assert (one.name, one.labels) == (other.name, other.labels)
        if one.name == "x_sum":
            # `sum` rounds differently from adding the values one by one.
            assert one.value == pytest.approx(other.value)
        elif one.name != "x_created":
            assert one.value == other.value
