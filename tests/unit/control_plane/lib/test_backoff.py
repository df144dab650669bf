"""Tests the shared exponential backoff, and the released names of the classes that it replaced."""

from __future__ import annotations

import importlib
import itertools

import pytest

from control_plane.lib.backoff import Backoff, exponential_delay, exponential_delays
from control_plane.lib.clock import FakeClock


def test_backoff_delay_doubles_up_to_the_maximum_without_overflow() -> None:
    assert [exponential_delay(0.5, 3, doublings) for doublings in (0, 1, 2, 3, 5000)] == [0.5, 1, 2, 3, 3]


def test_backoff_delays_grow_by_the_factor() -> None:
    assert list(itertools.islice(exponential_delays(2, 5, 1.5), 5)) == [2, 3, 4.5, 5, 5]


def test_backoff_drops_the_key_with_the_oldest_failure_beyond_max_keys() -> None:
    backoff = Backoff(1, 8, max_keys=2)
    for key in "abac":
        backoff.record_attempt(key, 0)
    assert [backoff.remaining_since_update(key, 0.5) for key in "abc"] == [1.5, 0, 0.5]


async def test_legacy_workload_backoff_doubles_and_resets_after_twice_the_maximum() -> None:
    module = importlib.import_module("control_plane.controller_manager.workload.backoff")
    clock = FakeClock()
    backoff = module.Backoff[str](clock, first=1.0, longest=4.0)
    delays = []
    for seconds in (5, 5, 5, 25, 5):
        backoff.next("key")
        delays.append(backoff.seconds_left("key"))
        await clock.advance(seconds)
    assert delays == [1, 2, 4, 4, 1]


@pytest.mark.parametrize(
    ("module", "attribute"),
    [
        ("control_plane.kubelet.backoff", "advance"),
        ("control_plane.node.kubelet.backoff", "advance"),
        ("control_plane.apiserver.webhook.kubeconfig", "steps"),
        ("control_plane.apiserver.storage.etcd_defragmentation", "may_probe"),
        ("kubeforge.workflows.watch.backoff", "allows"),
    ],
)
def test_legacy_backoff_class_names_remain_importable(module: str, attribute: str) -> None:
    assert hasattr(importlib.import_module(module).Backoff, attribute)
