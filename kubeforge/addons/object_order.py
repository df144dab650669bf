"""Decides the order in which an add-on's objects are applied."""

_PREREQUISITE_KINDS = (
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "RuntimeClass",
    "StorageClass",
    "VolumeSnapshotClass",
    "VolumeGroupSnapshotClass",
    "IngressClass",
    "GatewayClass",
)
"""Kinds that others depend on. CRDs are also waited for."""
_MAIN_KINDS = (
    "ResourceQuota",
    "LimitRange",
    "NetworkPolicy",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "ClusterRole",
    "ClusterRoleBinding",
    "Role",
    "RoleBinding",
    "Service",
    "DaemonSet",
    "Pod",
    "ReplicaSet",
    "Deployment",
    "HorizontalPodAutoscaler",
    "PodDisruptionBudget",
    "StatefulSet",
    "Job",
    "CronJob",
    "Ingress",
    "APIService",
)
_WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
"""Webhooks go last, because one without a running backend would reject the other objects."""
_CUSTOM_KIND_RANK = len(_PREREQUISITE_KINDS) + len(_MAIN_KINDS)
_RANKS = {kind: rank for rank, kind in enumerate((*_PREREQUISITE_KINDS, *_MAIN_KINDS))}


def apply_order_rank(kind: str) -> int:
    """Return a kind's position in the apply order, with dependencies first."""
    return (
        len(_RANKS) + 1 + _WEBHOOK_KINDS.index(kind)
        if kind in _WEBHOOK_KINDS
        else _RANKS.get(kind, _CUSTOM_KIND_RANK)
    )


def is_custom_kind(kind: str) -> bool:
    """Return whether this is a custom kind, whose deletion an operator may have to finalize."""
    return kind not in _RANKS and kind not in _WEBHOOK_KINDS


def is_prerequisite(kind: str) -> bool:
    """Return whether objects of this kind must exist before the rest are applied."""
    return kind in _PREREQUISITE_KINDS
