"""Cordons nodes so that any later run can tell our cordons from those of administrators.

The record is an annotation, which is written together with the cordon and is deleted with the Node.
"""

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from control_plane.client import rest

ANNOTATION = "kubeforge.io/emptied"


def is_ours(node: Object) -> bool:
    """Return whether we cordoned a node, and nobody has uncordoned it and cordoned it again since."""
    if ANNOTATION not in meta.annotations_of(node) or not node["spec"].get("unschedulable"):
        return False
    cordoners = _managers(node, "spec", "unschedulable")
    annotators = _managers(node, "metadata", "annotations", ANNOTATION)
    return not annotators or cordoners <= annotators


def _managers(node: Object, *path: str) -> set[str]:
    managers = set()
    for entry in node["metadata"].get("managedFields") or ():
        fields = entry.get("fieldsV1")
        for key in path:
            fields = fields.get(f"f:{key}") if fields else None
        if fields is not None:
            managers.add(entry.get("manager", ""))
    return managers


async def cordon(api: rest.Client, node: Object) -> None:
    """Cordon a node. One that is cordoned already keeps its owner."""
    if not node["spec"].get("unschedulable"):
        change = {"metadata": {"annotations": {ANNOTATION: "true"}}, "spec": {"unschedulable": True}}
        await api.patch(NODES, meta.name_of(node), change)


async def release(api: rest.Client, node: Object) -> bool:
    """Undo our cordon of a node, and return whether it had one."""
    if ANNOTATION in meta.annotations_of(node):
        spec = {"spec": {"unschedulable": None}} if is_ours(node) else {}
        await api.patch(NODES, meta.name_of(node), {"metadata": {"annotations": {ANNOTATION: None}}, **spec})
    return is_ours(node)
