"""Summarizes the images on all nodes, with one row for each image name."""

from collections import Counter
from collections.abc import Mapping

import msgspec

from kubeforge.images import nodes


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """An image across all nodes. `containers` counts the existing containers that use it.

    It is `pinned` if garbage collection keeps it on all of its `machines`.
    """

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


def image_rows(contents_by_node: Mapping[str, nodes.Contents]) -> tuple[Row, ...]:
    """Return the rows, omitting digest references to images that also have a tag."""
    by_name: dict[str, dict[str, nodes.NodeImage]] = {}
    for machine, contents in contents_by_node.items():
        tagged_digests = {
            node_image.digest for name, node_image in contents.images.items() if "@" not in name
        }
        for name, node_image in contents.images.items():
            if "@" not in name or node_image.digest not in tagged_digests:
                by_name.setdefault(name, {})[machine] = node_image
    use_counts = {machine: Counter(contents.used) for machine, contents in contents_by_node.items()}
    return tuple(
        Row(
            name=name,
            size=max(node_image.size for node_image in machine_rows.values()),
            machines=tuple(machine_rows),
            containers=sum(
                use_counts[machine][node_image.digest] for machine, node_image in machine_rows.items()
            ),
            pinned=all(
                node_image.pinned and contents_by_node[machine].pins
                for machine, node_image in machine_rows.items()
            ),
        )
        for name, machine_rows in sorted(by_name.items())
    )


def node_image_totals(contents: nodes.Contents) -> Total:
    sizes = {node_image.digest: node_image.size for node_image in contents.images.values()}
    unused_bytes = sum(size for digest, size in sizes.items() if digest not in contents.used)
    return Total(images=len(sizes), size=sum(sizes.values()), unused=unused_bytes)
