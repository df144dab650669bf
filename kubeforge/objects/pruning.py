"""Finds the built-in objects that the cluster has and the inventory no longer needs."""

from collections.abc import Iterable

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, is_deleting
from control_plane.client import rest
from kubeforge.objects import manifests, ownership

KINDS = (
    ("apiregistration.k8s.io/v1", "APIService"),
    ("apps/v1", "Deployment"),
    ("apps/v1", "DaemonSet"),
    ("policy/v1", "PodDisruptionBudget"),
    ("v1", "Service"),
    ("v1", "Endpoints"),
    ("v1", "ConfigMap"),
    ("v1", "ServiceAccount"),
    ("networking.k8s.io/v1", "IngressClass"),
    ("networking.k8s.io/v1", "ServiceCIDR"),
    ("node.k8s.io/v1", "RuntimeClass"),
    ("snapshot.storage.k8s.io/v1", "VolumeSnapshotClass"),
    ("storage.k8s.io/v1", "StorageClass"),
    ("storage.k8s.io/v1", "CSIDriver"),
    ("rbac.authorization.k8s.io/v1", "RoleBinding"),
    ("rbac.authorization.k8s.io/v1", "Role"),
    ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding"),
    ("rbac.authorization.k8s.io/v1", "ClusterRole"),
    ("admissionregistration.k8s.io/v1", "MutatingAdmissionPolicyBinding"),
    ("admissionregistration.k8s.io/v1", "MutatingAdmissionPolicy"),
    ("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding"),
    ("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicy"),
)
"""The kinds to prune, in order.

CRDs stay, because deleting one deletes the users' objects. `builtin_objects` deletes bootstrap tokens itself.
"""
_NAMESPACES = ("kube-system", "kube-public")


async def unwanted_objects(api: rest.Client, desired: Iterable[Object]) -> list[Object]:
    """Return the recorded objects that are not among `desired`."""
    desired_names = {manifests.display_name(obj) for obj in desired}
    selector = "=".join(manifests.MANAGED_BY_LABEL)
    found: list[Object] = []
    for api_version, kind in KINDS:
        resource = manifests.RESOURCES[api_version, kind]
        for namespace in _NAMESPACES if resource.namespaced else ("",):
            try:
                items = (await api.list(resource, namespace, label_selector=selector)).items
            except api_errors.StatusError as error:
                if not api_errors.is_not_found(error):
                    raise
                continue
            # A deleted ServiceCIDR stays for as long as Services have addresses in it.
            found += [
                {**item, "apiVersion": api_version, "kind": kind} for item in items if not is_deleting(item)
            ]
    return [
        obj for obj in found if ownership.is_builtin(obj) and manifests.display_name(obj) not in desired_names
    ]


def deletion_rank(obj: Object) -> tuple[bool, bool]:
    """Order deletions. Endpoints would go with their Service, and policies restrict others' permissions."""
    return obj["kind"].startswith("ValidatingAdmissionPolicy"), obj["kind"] != "Endpoints"
