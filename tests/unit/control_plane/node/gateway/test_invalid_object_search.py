"""Finds which of many objects makes HAProxy reject the configuration."""

import asyncio
from collections.abc import Sequence

import pytest

from control_plane.node.gateway import rejected_objects


@pytest.mark.parametrize("wrong", [set[int](), {0}, {99}, {3, 4, 70}, set(range(100))])
def test_bisection_finds_exactly_the_objects_that_haproxy_rejects(wrong: set[int]) -> None:
    async def config_error(items: Sequence[int]) -> str:
        return next((f"{number} is wrong" for number in items if number in wrong), "")

    rejected = asyncio.run(rejected_objects.find_rejected_objects(range(100), config_error))
    assert {item: message for item, message in rejected} == {number: f"{number} is wrong" for number in wrong}


def test_bisection_rejects_later_of_two_conflicting_objects() -> None:
    async def config_error(items: Sequence[int]) -> str:
        return "both" if {2, 5} <= set(items) else ""

    assert asyncio.run(rejected_objects.find_rejected_objects(range(9), config_error)) == [(5, "both")]


def test_bisection_rejects_nothing_when_no_object_causes_haproxy_error() -> None:
    async def config_error(items: Sequence[int]) -> str:
        return "always"

    assert asyncio.run(rejected_objects.find_rejected_objects(range(9), config_error)) == []


def test_bisection_skips_deferred_objects() -> None:
    runs = 0

    async def config_error(items: Sequence[int]) -> str:
        nonlocal runs
        runs += 1
        return "odd" if any(number % 2 for number in items) else ""

    search = rejected_objects.find_rejected_objects(
        range(1000), config_error, lambda _, remaining: [number for number in remaining if number % 2]
    )
    assert asyncio.run(search) == [(1, "odd")]
    assert runs < 15
