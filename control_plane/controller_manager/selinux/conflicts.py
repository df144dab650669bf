"""Tracks the SELinux labels that pods use for each volume, and finds conflicts.

The defaults of a node's policy are unknown here, so an omitted part of a label matches any value. The
exception is the level, which has no default.

Source: kubernetes pkg/controller/volume/selinuxwarning (cache, translator).
"""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from control_plane.api import v1
from control_plane.api.meta import ObjectKey

MOUNT: Final = "MountOption"
RECURSIVE: Final = "Recursive"


class VolumeUse(NamedTuple):
    """How a pod uses a volume. ``label`` is empty for ``policy`` RECURSIVE."""

    label: str
    policy: str


class Conflict(NamedTuple):
    """A conflict between two pods, reported as an Event on ``pod`` and as a metric."""

    what: str
    pod: ObjectKey
    value: str
    other: ObjectKey
    other_value: str

    @property
    def reason(self) -> str:
        return f"{self.what}Conflict"

    @property
    def message(self) -> str:
        end = "If both pods land on the same node, only one of them may access the volume."
        if self.pod.namespace != self.other.namespace:
            # Do not reveal a pod in a namespace that the Event's readers may not have access to.
            return (
                f'{self.what}"{self.value}" conflicts with another pod that uses the same volume as this '
                f"pod with a different {self.what}. {end}"
            )
        return (
            f'{self.what} "{self.value}" conflicts with pod {self.other.name} that uses the same volume '
            f'as this pod with {self.what} "{self.other_value}". {end}'
        )


def format_selinux_label(options: v1.SELinuxOptions | None) -> str:
    """Formats SELinux options as a label, without applying defaults."""
    fields = options or {}
    parts = [
        value or ""
        for value in (fields.get("user"), fields.get("role"), fields.get("type"), fields.get("level"))
    ]
    return ":".join(parts) if any(parts) else ""


def mounting_containers(pod: v1.Pod, volume: str) -> list[v1.Container | v1.EphemeralContainer]:
    """Returns the containers that mount a volume. A raw block device is not mounted."""
    spec = pod["spec"]
    containers: list[v1.Container | v1.EphemeralContainer] = [
        *(spec.get("initContainers") or ()),
        *spec["containers"],
        *(spec.get("ephemeralContainers") or ()),
    ]
    return [
        container
        for container in containers
        if any(mount["name"] == volume for mount in container.get("volumeMounts") or ())
    ]


def requested_selinux_labels(pod: v1.Pod, volume: str) -> set[str]:
    """Returns the labels that the pod's containers request for a volume."""
    context = pod["spec"].get("securityContext") or {}
    if context.get("seLinuxChangePolicy") == RECURSIVE:
        return set()
    pod_options = context.get("seLinuxOptions")
    selinux_labels: set[str] = set()
    for container in mounting_containers(pod, volume):
        own_options = (container.get("securityContext") or {}).get("seLinuxOptions")
        options = pod_options if own_options is None else own_options  # Even empty options override.
        if options is not None:
            selinux_labels.add(format_selinux_label(options))
    return selinux_labels


def volume_use_from_labels(volume_labels: Iterable[str]) -> VolumeUse:
    """Returns the mount policy and label for ``volume_labels``, which holds at most one label."""
    volume_label = next(iter(volume_labels), "")
    return VolumeUse(volume_label, MOUNT) if volume_label else VolumeUse("", RECURSIVE)


def selinux_labels_conflict(label_a: str, label_b: str) -> bool:
    """Returns whether two labels differ regardless of a node's defaults."""
    pairs = list(zip(_split_selinux_label(label_a), _split_selinux_label(label_b), strict=True))
    return pairs[3][0] != pairs[3][1] or any(left != right and left and right for left, right in pairs[:3])


def _split_selinux_label(text: str) -> list[str]:
    parts = text.split(":", 3)
    return parts + [""] * (4 - len(parts))


class VolumeCache:
    """All volumes in use, by their unique names."""

    def __init__(self) -> None:
        self._uses_by_volume: dict[str, dict[ObjectKey, VolumeUse]] = {}
        self._conflicts_by_volume: dict[str, list[Conflict]] = {}
        self._volumes_by_pod: dict[ObjectKey, set[str]] = {}

    def put(self, volume: str, pod: ObjectKey, wanted: VolumeUse) -> list[Conflict]:
        """Records a pod's use of a volume and returns the new conflicts for both sides."""
        pods = self._uses_by_volume.setdefault(volume, {})
        if pods.get(pod) == wanted:
            return []
        pods[pod] = wanted
        self._volumes_by_pod.setdefault(pod, set()).add(volume)
        new_conflicts = [
            conflict
            for other_pod, other_use in pods.items()
            for conflict in _conflicts_between(pod, wanted, other_pod, other_use)
        ]
        self._forget_pod_conflicts(volume, pod)
        if new_conflicts:
            self._conflicts_by_volume.setdefault(volume, []).extend(new_conflicts)
        return new_conflicts

    def _forget_pod_conflicts(self, volume: str, pod: ObjectKey) -> None:
        remaining_conflicts = [
            conflict
            for conflict in self._conflicts_by_volume.pop(volume, ())
            if pod not in (conflict.pod, conflict.other)
        ]
        if remaining_conflicts:
            self._conflicts_by_volume[volume] = remaining_conflicts

    def remove(self, pod: ObjectKey) -> None:
        for volume in self._volumes_by_pod.pop(pod, ()):
            self._forget_pod_conflicts(volume, pod)
            del self._uses_by_volume[volume][pod]
            if not self._uses_by_volume[volume]:
                del self._uses_by_volume[volume]

    def conflicts(self) -> set[Conflict]:
        return {
            conflict
            for volume_conflicts in self._conflicts_by_volume.values()
            for conflict in volume_conflicts
        }


def _conflicts_between(
    pod: ObjectKey, volume_use: VolumeUse, other_pod: ObjectKey, other_use: VolumeUse
) -> Iterable[Conflict]:
    rows: tuple[tuple[str, Any, Any, bool], ...] = (
        ("SELinuxChangePolicy", volume_use.policy, other_use.policy, volume_use.policy != other_use.policy),
        (
            "SELinuxLabel",
            volume_use.label,
            other_use.label,
            selinux_labels_conflict(volume_use.label, other_use.label),
        ),
    )
    for name, value, other_value, is_conflict in rows:
        if is_conflict:
            yield Conflict(name, pod, value, other_pod, other_value)
            yield Conflict(name, other_pod, other_value, pod, value)
