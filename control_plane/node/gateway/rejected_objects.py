"""Finds the objects that make HAProxy reject a configuration, which one bad line is enough for."""

from collections.abc import Awaitable, Callable, Sequence


async def find_rejected_objects[Item](
    items: Sequence[Item],
    check: Callable[[Sequence[Item]], Awaitable[str]],
    postponed: Callable[[Item, Sequence[Item]], Sequence[Item]] = lambda rejected_item, unchecked_items: (),
) -> list[tuple[Item, str]]:
    """Finds the items that HAProxy rejects, by bisection, each with the error. Of two items that conflict,
    the later one is reported. The result is empty if the error also occurs without any item.

    Args:
        fault: returns the error for a configuration of some items, or "" if there is none.
        postponed: is called for each culprit with the items after it, and returns those to skip this time.
    """
    remaining_items, rejected_items = list(items), list[tuple[Item, str]]()
    if await check([]):
        return []
    valid_count = 0
    while valid_count < len(remaining_items) and (problem := await check(remaining_items)):
        failing_count = len(remaining_items)
        while failing_count - valid_count > 1:
            midpoint = (valid_count + failing_count) // 2
            if error := await check(remaining_items[:midpoint]):
                failing_count, problem = midpoint, error
            else:
                valid_count = midpoint
        rejected_item, unchecked_items = remaining_items[valid_count], remaining_items[failing_count:]
        rejected_items.append((rejected_item, problem))
        skipped_ids = {id(item) for item in postponed(rejected_item, unchecked_items)}
        remaining_items[valid_count:] = [item for item in unchecked_items if id(item) not in skipped_ids]
    return rejected_items
