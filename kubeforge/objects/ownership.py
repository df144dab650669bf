"""Decides whether an API object is KubeForge's. No I/O.

Each object is its own record: it has the owner label, and one of our field managers set that label. The label
alone proves nothing, because controllers and users copy labels.
"""

from control_plane.api.meta import Object, labels_of

MANAGED_BY_LABEL = _LABEL_KEY, _LABEL_VALUE = "app.kubernetes.io/managed-by", "kubeforge"
BUILTIN_MANAGER = "kubeforge-builtin"
"""The field manager of all built-in objects. Add-ons have another, so neither removes the other's fields."""
_OTHER_MANAGER = "kubeforge"


def is_ours(obj: Object) -> bool:
    """Return whether any release created the object. If no manager has the label, the label has to do."""
    managers = _label_managers(obj)
    has_label = labels_of(obj).get(_LABEL_KEY) == _LABEL_VALUE
    return has_label and (not managers or not managers.isdisjoint((BUILTIN_MANAGER, _OTHER_MANAGER)))


def is_builtin(obj: Object) -> bool:
    """Return whether the object came from the built-in templates, so that they decide whether it stays."""
    return BUILTIN_MANAGER in _label_managers(obj)


def _label_managers(obj: Object) -> set[str]:
    return {
        entry.get("manager", "")
        for entry in obj["metadata"].get("managedFields") or ()
        if f"f:{_LABEL_KEY}" in (entry.get("fieldsV1") or {}).get("f:metadata", {}).get("f:labels", {})
    } - {"before-first-apply"}
