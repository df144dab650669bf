"""Finds the objects that make HAProxy reject a configuration, which one bad line is enough for."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

Item = TypeVar("Item")


async def find_rejected(
    items: Sequence[Item],
    fault: Callable[[Sequence[Item]], Awaitable[str]],
    postponed: Callable[[Item, Sequence[Item]], Sequence[Item]] = lambda culprit, unchecked: (),
) -> list[tuple[Item, str]]:
    """Finds the items that HAProxy rejects, by bisection, each with the error. Of two items that conflict,
    the later one is reported. The result is empty if the error also occurs without any item.

    Args:
        fault: returns the error for a configuration of some items, or "" if there is none.
        postponed: is called for each culprit with the items after it, and returns those to skip this time.
    """
    kept, wrong = list(items), list[tuple[Item, str]]()
    if await fault([]):
        return []
    good = 0
    while good < len(kept) and (problem := await fault(kept)):
        bad = len(kept)
        while bad - good > 1:
            middle = (good + bad) // 2
            if error := await fault(kept[:middle]):
                bad, problem = middle, error
            else:
                good = middle
        culprit, unchecked = kept[good], kept[bad:]
        wrong.append((culprit, problem))
        skipped = {id(one) for one in postponed(culprit, unchecked)}
        kept[good:] = [one for one in unchecked if id(one) not in skipped]
    return wrong
