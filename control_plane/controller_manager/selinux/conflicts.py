"""Tracks the SELinux labels that pods use for each volume, and finds conflicts.

The defaults of a node's policy are unknown here, so an omitted part of a label matches any value. The
exception is the level, which has no default.

Source: kubernetes pkg/controller/volume/selinuxwarning (cache, translator).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from control_plane.api import v1
from control_plane.api.meta import ObjectKey

MOUNT: Final = "MountOption"
RECURSIVE: Final = "Recursive"


class Use(NamedTuple):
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


def label(options: v1.SELinuxOptions | None) -> str:
    """Formats SELinux options as a label, without applying defaults."""
    given = options or {}
    parts = [
        part or "" for part in (given.get("user"), given.get("role"), given.get("type"), given.get("level"))
    ]
    return ":".join(parts) if any(parts) else ""


def labels(pod: v1.Pod, volume: str) -> set[str]:
    """Returns the labels that the pod's containers request for a volume."""
    spec = pod["spec"]
    context = spec.get("securityContext") or {}
    if context.get("seLinuxChangePolicy") == RECURSIVE:
        return set()
    own = context.get("seLinuxOptions")
    containers = (*(spec.get("initContainers") or ()), *spec["containers"])
    found: set[str] = set()
    for container in (*containers, *(spec.get("ephemeralContainers") or ())):
        if any(mount["name"] == volume for mount in container.get("volumeMounts") or ()):
            options = (container.get("securityContext") or {}).get("seLinuxOptions") or own
            found.update({label(options)} if options else ())
    return found


def use(found: Iterable[str]) -> Use:
    """Returns the mount policy and label for ``found``, which holds at most one label."""
    one = next(iter(found), "")
    return Use(one, MOUNT) if one else Use("", RECURSIVE)


def differ(one: str, other: str) -> bool:
    """Returns whether two labels differ regardless of a node's defaults."""
    pairs = list(zip(_parts(one), _parts(other), strict=True))
    return pairs[3][0] != pairs[3][1] or any(left != right and left and right for left, right in pairs[:3])


def _parts(text: str) -> list[str]:
    parts = text.split(":", 3)
    return parts + [""] * (4 - len(parts))


class Volumes:
    """All volumes in use, by their unique names."""

    def __init__(self) -> None:
        self._uses: dict[str, dict[ObjectKey, Use]] = {}
        self._conflicts: dict[str, list[Conflict]] = {}
        self._of_pod: dict[ObjectKey, set[str]] = {}

    def put(self, volume: str, pod: ObjectKey, wanted: Use) -> list[Conflict]:
        """Records a pod's use of a volume and returns the new conflicts for both sides."""
        pods = self._uses.setdefault(volume, {})
        if pods.get(pod) == wanted:
            return []
        pods[pod] = wanted
        self._of_pod.setdefault(pod, set()).add(volume)
        found = [
            conflict for other, present in pods.items() for conflict in _between(pod, wanted, other, present)
        ]
        self._forget(volume, pod)
        if found:
            self._conflicts.setdefault(volume, []).extend(found)
        return found

    def _forget(self, volume: str, pod: ObjectKey) -> None:
        kept = [one for one in self._conflicts.pop(volume, ()) if pod not in (one.pod, one.other)]
        if kept:
            self._conflicts[volume] = kept

    def remove(self, pod: ObjectKey) -> None:
        for volume in self._of_pod.pop(pod, ()):
            self._forget(volume, pod)
            del self._uses[volume][pod]
            if not self._uses[volume]:
                del self._uses[volume]

    def conflicts(self) -> set[Conflict]:
        return {conflict for found in self._conflicts.values() for conflict in found}


def _between(pod: ObjectKey, use: Use, other: ObjectKey, present: Use) -> Iterable[Conflict]:
    rows: tuple[tuple[str, Any, Any, bool], ...] = (
        ("SELinuxChangePolicy", use.policy, present.policy, use.policy != present.policy),
        ("SELinuxLabel", use.label, present.label, differ(use.label, present.label)),
    )
    for name, value, other_value, is_conflict in rows:
        if is_conflict:
            yield Conflict(name, pod, value, other, other_value)
            yield Conflict(name, other, other_value, pod, value)
