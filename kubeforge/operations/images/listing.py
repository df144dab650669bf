"""Summarizes the images on all nodes, with one row for each image name."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import msgspec

from kubeforge.operations.images import nodes


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """An image across all nodes. `containers` counts the existing containers that use it."""

    name: str
    size: int
    machines: tuple[str, ...]
    containers: int
    pinned: bool


class Total(msgspec.Struct, frozen=True, kw_only=True):
    """A node's image count, their total size and the size of unused images."""

    images: int
    size: int
    unused: int


def rows(looked: Mapping[str, nodes.Contents]) -> tuple[Row, ...]:
    """Return the rows, omitting digest references to images that also have a tag."""
    found: dict[str, dict[str, nodes.NodeImage]] = {}
    for machine, contents in looked.items():
        tagged = {held.digest for name, held in contents.images.items() if "@" not in name}
        for name, held in contents.images.items():
            if "@" not in name or held.digest not in tagged:
                found.setdefault(name, {})[machine] = held
    used = {machine: Counter(contents.used) for machine, contents in looked.items()}
    return tuple(
        Row(
            name=name,
            size=max(held.size for held in held_by.values()),
            machines=tuple(held_by),
            containers=sum(used[machine][held.digest] for machine, held in held_by.items()),
            pinned=any(held.pinned for held in held_by.values()),
        )
        for name, held_by in sorted(found.items())
    )


def total(contents: nodes.Contents) -> Total:
    sizes = {held.digest: held.size for held in contents.images.values()}
    unused = sum(size for digest, size in sizes.items() if digest not in contents.used)
    return Total(images=len(sizes), size=sum(sizes.values()), unused=unused)
