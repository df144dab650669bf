"""The soak test's rule for a measurement that keeps growing."""

import pytest

from tests.platform_stack import usage


@pytest.mark.parametrize(
    ("samples", "is_leak"),
    [
        pytest.param(range(900, 990), True, id="one-task-per-pass"),
        pytest.param([956] * 29 + [890] + [956] * 29 + [929] + [956] * 30, False, id="clients-restart"),
        pytest.param([900] * 30 + [1000] * 60, False, id="one-step"),
        pytest.param([900] * 30 + [1000] * 30 + [1005] * 30, False, id="cache-fills-up"),
        pytest.param([900] * 59 + [1000] + [900] * 29 + [2000], False, id="bursts"),
    ],
)
def test_only_steady_growth_counts_as_a_leak(samples, is_leak) -> None:
    assert usage.keeps_growing("tasks", list(samples)) == is_leak
