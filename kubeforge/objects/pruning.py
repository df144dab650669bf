"""Finds the built-in objects that the cluster has and the inventory no longer needs."""

from collections.abc import Iterable

from control_plane.api.meta import Object, is_deleting
from kubeforge.objects import manifests, ownership
from kubeforge.objects.labeled import LabeledObjects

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


async def unwanted_objects(labeled: LabeledObjects, desired: Iterable[Object]) -> list[Object]:
    """Return the recorded objects that are not among `desired`."""
    desired_names = {manifests.display_name(obj) for obj in desired}
    return [
        obj
        for api_version, kind in KINDS
        for namespace in (_NAMESPACES if manifests.RESOURCES[api_version, kind].namespaced else ("",))
        for obj in (await labeled.of_kind(api_version, kind, namespace)).values()
        # A deleted ServiceCIDR stays for as long as Services have addresses in it.
        if not is_deleting(obj)
        and ownership.is_builtin(obj)
        and manifests.display_name(obj) not in desired_names
    ]


def deletion_rank(obj: Object) -> tuple[bool, bool]:
    """Order deletions. Endpoints would go with their Service, and policies restrict others' permissions."""
    return obj["kind"].startswith("ValidatingAdmissionPolicy"), obj["kind"] != "Endpoints"
