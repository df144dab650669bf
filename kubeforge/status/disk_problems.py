"""Finds the disks that are not mounted, have lost their volumes, or are filled by them. No I/O."""

import shlex
from collections.abc import Iterator, Sequence

from kubeforge.images.push import format_size
from kubeforge.status.observation import Status
from kubeforge.status.problems import Problem, Severity
from kubeforge.volumes import listing, usage

_NOTABLE_SHARE = 0.05
"""Volumes that use less of a disk are not why it is full."""


def find(status: Status) -> Iterator[Problem]:
    by_node: dict[str, list[listing.Volume]] = {}
    for volume in status.volumes:
        by_node.setdefault(volume.node, []).append(volume)
    nodes = status.nodes
    for name, machine in status.machines.items():
        volumes, disk = by_node.get(name, []), machine.volume_disk
        bound = tuple(volume.title for volume in volumes if volume.phase == "Bound")
        for mount in machine.missing_mounts:
            yield Problem(
                cause=f"On {name}, {mount}.",
                affects=(bound if "node-storage" in mount.units else ()) or (f"machine {name}",),
                remedy=f"Mount it with `kubeforge ssh {name} -- sudo mount {_remote_word(mount.point)}`.",
            )
        if disk is None or machine.missing_mounts:
            continue
        if bound and not disk.volume_count:
            yield Problem(
                severity=Severity.WORKLOAD,
                cause=f"{status.inventory.settings.node_storage.path} on {name} has none of its volumes.",
                affects=bound,
                remedy="If its disk is not mounted, mount it, and add it to /etc/fstab. If the disk was "
                f"replaced, run `kubeforge volumes restore --node {name}`.",
            )
        is_evicting = disk.is_shared and name in nodes and "DiskPressure" in nodes[name].pressure
        if is_evicting or disk.is_nearly_full:
            yield from _filled_disk(name, disk, volumes, status.used_bytes.get(name, {}), is_evicting)


def _remote_word(text: str) -> str:
    """The local shell and the machine's each remove one level of quotes."""
    return shlex.quote(shlex.quote(text))


def _filled_disk(
    name: str, disk: usage.Disk, volumes: Sequence[listing.Volume], used: dict[str, int], is_evicting: bool
) -> Iterator[Problem]:
    total, is_complete = sum(used.values()), len(used) >= disk.volume_count
    if is_complete and total <= _NOTABLE_SHARE * disk.used:
        return
    by_directory = {volume.handle: volume for volume in volumes}
    affects = [
        f"{volume.title} uses {format_size(size)}, and requested {volume.size}"
        if (volume := by_directory.get(directory))
        else f"{directory} uses {format_size(size)}"
        for directory, size in sorted(used.items(), key=lambda item: -item[1])
    ]
    # The largest volume is the likeliest not to have been measured in time.
    unmeasured = [
        f"{item.title} was not measured in time" for key, item in by_directory.items() if key not in used
    ]
    yield Problem(
        severity=Severity.ERROR if is_evicting else Severity.WARNING,
        cause=f"Local volumes fill the disk of {name}: they use {'' if is_complete else 'at least '}"
        f"{format_size(total)}, and {format_size(disk.free)} is free.",
        affects=(
            *(() if is_complete else unmeasured[:1]),
            *affects,
            *(() if is_complete else unmeasured[1:]),
        ),
        remedy="Delete data in the directories that `kubeforge volumes list` shows, expand the disk, or move "
        "a volume with `kubeforge volumes move NAMESPACE/PVC`.",
    )
