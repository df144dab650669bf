"""Chooses which fields grow together. A case is a tuple of their paths."""

import itertools

from tests.growth import examples, fields

#: Items of a field that grows alone, and of each of several, so that the object is not too large.
ALONE, TOGETHER = 5000, 500
_GROUP_SIZE = 10
#: Kubernetes copies the first field into the object that it creates for each item of the second.
_COPIED_FOR_EACH = {"StatefulSet.spec.selector.matchLabels": "StatefulSet.spec.volumeClaimTemplates"}


def tenth(sizes: dict[str, int]) -> dict[str, int]:
    """The sizes that give the services a tenth of the data. Only one factor of a product shrinks."""
    return {
        path: size if _COPIED_FOR_EACH.get(path) in sizes else max(size // 10, 1)
        for path, size in sizes.items()
    }


def singles() -> list[tuple[str, ...]]:
    return [(path,) for path in fields.growable()]


def _groups(kind: str) -> list[tuple[str, ...]]:
    paths = [path for path in fields.growable() if fields.kind_of(path) == kind]
    return [tuple(paths[start : start + _GROUP_SIZE]) for start in range(0, len(paths), _GROUP_SIZE)]


def pairs() -> list[tuple[str, ...]]:
    """Any two fields of a kind are in one case, and so are any two of kinds that a service reads together."""
    groups = {kind: _groups(kind) for kind in examples.OBJECTS}
    cases = [
        sum(pair, ())
        for items in groups.values()
        for pair in itertools.combinations(items, min(len(items), 2))
    ]
    for first, *others in examples.READ_TOGETHER:
        for number in range(max(len(groups[kind]) for kind in others)):
            partners = sum((groups[kind][number] for kind in others if number < len(groups[kind])), ())
            cases += [group + partners for group in groups[first]]
    return cases + [group + examples.POD_FIELDS_OF_POLICIES for group in groups["NetworkPolicy"]]


def covering_pairs() -> list[tuple[str, ...]]:
    """A few of the `pairs`, in which every field still grows."""
    candidates, missing, chosen = pairs(), set(fields.growable()), []
    while missing & set(case := max(candidates, key=lambda case: len(missing & set(case)))):
        chosen.append(case)
        missing -= set(case)
    return chosen
