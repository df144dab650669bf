"""Decides the order in which an add-on's objects are applied."""

from __future__ import annotations

_FIRST = (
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
_THEN = (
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
_LAST = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
"""Webhooks go last, because one without a running backend would reject the other objects."""
_CUSTOM = len(_FIRST) + len(_THEN)
_RANKS = {kind: rank for rank, kind in enumerate((*_FIRST, *_THEN))}


def rank(kind: str) -> int:
    """Return a kind's position in the apply order, with dependencies first."""
    return len(_RANKS) + 1 + _LAST.index(kind) if kind in _LAST else _RANKS.get(kind, _CUSTOM)


def is_custom(kind: str) -> bool:
    """Return whether this is a custom kind, whose deletion an operator may have to finalize."""
    return kind not in _RANKS and kind not in _LAST


def is_first(kind: str) -> bool:
    """Return whether objects of this kind must exist before the rest are applied."""
    return kind in _FIRST
