"""Accessors for Kubernetes objects in their one form: plain JSON dicts.

Every component passes objects as ``Object`` (camelCase keys, exactly the wire form). Objects that come out of
a cache are shared: whoever changes one copies what it changes first (``with_metadata``, ``{**obj, ...}``).

Source: k8s.io/apimachinery/pkg/apis/meta/v1.
"""

import os
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, NamedTuple, cast

from control_plane.api import memo, v1

type Object = dict[str, Any]


class ObjectKey(NamedTuple):
    """Identity of an object within one resource; ``namespace`` is empty for cluster-scoped ones."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}" if self.namespace else self.name


class GroupVersionKind(NamedTuple):
    """Identifies an API type. ``group`` is empty for the core group."""

    group: str
    version: str
    kind: str

    @property
    def api_version(self) -> str:
        return f"{self.group}/{self.version}" if self.group else self.version


def gvk_of(obj: Mapping[str, Any]) -> GroupVersionKind:
    """Returns an object's group, version and kind. Missing parts are empty."""
    group, _, version = str(obj.get("apiVersion", "")).rpartition("/")
    return GroupVersionKind(group, version, str(obj.get("kind", "")))


def metadata(obj: Mapping[str, Any]) -> v1.ObjectMeta:
    object_meta: v1.ObjectMeta | None = obj.get("metadata")
    return object_meta or {}


def _is_empty(value: Any) -> bool:
    return not value or (isinstance(value, dict) and all(map(_is_empty, value.values())))


def is_equivalent(left: Any, right: Any) -> bool:
    """Compares two values, ignoring zero and empty fields, which the API server may add or omit."""
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(is_equivalent, left, right))
    if left == right:
        return True
    if not (isinstance(left, dict) and isinstance(right, dict)):
        return False
    return all(
        is_equivalent(left.get(key), right.get(key))
        or (_is_empty(left.get(key)) and _is_empty(right.get(key)))
        for key in left.keys() | right.keys()
    )


def name_of(obj: Mapping[str, Any]) -> str:
    return str(metadata(obj).get("name") or "")


def namespace_of(obj: Mapping[str, Any]) -> str:
    return str(metadata(obj).get("namespace") or "")


def uid_of(obj: Mapping[str, Any]) -> str:
    return str(metadata(obj).get("uid") or "")


def key_of(obj: Mapping[str, Any]) -> ObjectKey:
    meta = metadata(obj)
    return ObjectKey(str(meta.get("namespace") or ""), str(meta.get("name") or ""))


def labels_of(obj: Mapping[str, Any]) -> Mapping[str, str]:
    return metadata(obj).get("labels") or {}


def annotations_of(obj: Mapping[str, Any]) -> Mapping[str, str]:
    return metadata(obj).get("annotations") or {}


def resource_version_of(obj: Mapping[str, Any]) -> str:
    return str(metadata(obj).get("resourceVersion") or "")


def next_generation(generation: int | None) -> int:
    """A client can create some kinds with any generation, and Go's clients cannot list one above 64 bits."""
    return min((generation or 0) + 1, 2**63 - 1)


def is_deleting(obj: Mapping[str, Any]) -> bool:
    return bool(metadata(obj).get("deletionTimestamp"))


def owner_references(obj: Mapping[str, Any]) -> list[v1.OwnerReference]:
    return list(metadata(obj).get("ownerReferences") or ())


def controller_of(obj: Mapping[str, Any]) -> v1.OwnerReference | None:
    """The one owner reference with ``controller: true``, if there is one."""
    for reference in metadata(obj).get("ownerReferences") or ():
        if reference.get("controller"):
            return reference.copy()
    return None


def is_controlled_by(obj: Mapping[str, Any], owner: Mapping[str, Any]) -> bool:
    reference = controller_of(obj)
    return reference is not None and reference.get("uid") == uid_of(owner)


def new_controller_reference(owner: Mapping[str, Any], kind: GroupVersionKind) -> v1.OwnerReference:
    """An owner reference that makes ``owner`` the managing controller and blocks its foreground deletion."""
    return {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "name": name_of(owner),
        "uid": uid_of(owner),
        "controller": True,
        "blockOwnerDeletion": True,
    }


def with_metadata[ObjectT: Mapping[str, Any] = Object](obj: ObjectT, **fields: Any) -> ObjectT:
    """A copy of ``obj`` (two levels deep) whose metadata has ``fields`` set; ``None`` removes a field."""
    meta = dict(obj.get("metadata") or {})
    for key, value in fields.items():
        if value is None:
            meta.pop(key, None)
        else:
            meta[key] = value
    return cast(ObjectT, {**obj, "metadata": meta})


def get_condition(obj: Mapping[str, Any], condition_type: str) -> Object | None:
    """The entry of ``status.conditions`` with that type."""
    for condition in (obj.get("status") or {}).get("conditions") or ():
        if condition.get("type") == condition_type:
            return dict(condition)
    return None


def is_condition_true(obj: Mapping[str, Any], condition_type: str) -> bool:
    condition = get_condition(obj, condition_type)
    return condition is not None and condition.get("status") == "True"


def set_condition[ObjectT: Mapping[str, Any] = Object](
    conditions: Iterable[ObjectT], condition: ObjectT, now: datetime
) -> list[ObjectT]:
    """Conditions with ``condition`` put in; ``lastTransitionTime`` moves only when its status changes.

    Source: k8s.io/apimachinery/pkg/api/meta/conditions.go (SetStatusCondition).
    """
    result: list[Any] = []
    found = False
    for existing_condition in conditions:
        if existing_condition.get("type") != condition["type"]:
            result.append(existing_condition)
            continue
        found = True
        merged_condition = {**existing_condition, **condition}
        if existing_condition.get("status") != condition.get("status"):
            merged_condition["lastTransitionTime"] = condition.get("lastTransitionTime") or format_time(now)
        elif "lastTransitionTime" in existing_condition:
            merged_condition["lastTransitionTime"] = existing_condition["lastTransitionTime"]
        result.append(merged_condition)
    if not found:
        result.append({"lastTransitionTime": format_time(now), **condition})
    return result


def format_time(moment: datetime) -> str:
    """metav1.Time: RFC 3339, UTC, whole seconds. ``moment`` has a time zone."""
    return _format_second(moment.timestamp() // 1)


@memo.register_cache
@lru_cache(64)
def _format_second(timestamp: float) -> str:
    """Formats a whole second. It is cached because a busy server formats each one many times."""
    return datetime.fromtimestamp(timestamp, UTC).isoformat(timespec="seconds")[:19] + "Z"


def new_uid() -> str:
    """Returns a random version 4 UUID, three times as fast as ``uuid.uuid4``."""
    digits = os.urandom(16).hex()
    variant = "89ab"[int(digits[16], 16) & 3]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def format_micro_time(moment: datetime) -> str:
    """metav1.MicroTime: RFC 3339, UTC, six decimals."""
    # strftime writes the year 1, which Go's times begin with, in one digit.
    return moment.astimezone(UTC).isoformat(timespec="microseconds")[:26] + "Z"


def parse_strict_time(text: str) -> datetime:
    """Parses a time that no codec has checked, such as one in a Secret.

    Raises: ValueError unless it has a date, a time and a zone, as RFC 3339 requires.
    """
    if not re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d([.,]\d+)?(Z|[+-]\d\d:\d\d)", text, re.ASCII):
        raise ValueError(f"{text!r} is not an RFC 3339 time")
    return datetime.fromisoformat(text)


def parse_time(text: str) -> datetime:
    """Parses a metav1.Time or MicroTime. Raises: ValueError if it is not RFC 3339."""
    parsed_time = datetime.fromisoformat(text)
    return parsed_time if parsed_time.tzinfo else parsed_time.replace(tzinfo=UTC)
