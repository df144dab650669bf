"""Drops the annotations that described init containers before Kubernetes 1.8.

Earlier releases of this project stored them. Dropping them from a stored template would roll out its pods,
so a template keeps those that it has.

Source: kubernetes/pkg/apis/core/v1/conversion.go (dropInitContainerAnnotations).
"""

from collections.abc import Container

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.request import RequestContext

_KEYS = frozenset(
    f"pod.{stage}.kubernetes.io/{name}"
    for stage in ("alpha", "beta")
    for name in ("init-containers", "init-container-statuses")
)
_TEMPLATE = ("spec", "template")
_REPLICA_SETS = ("apps", "replicasets")
#: The path to the pod or pod template, by group and resource.
_POD_PATHS: dict[tuple[str, str], tuple[str, ...]] = {
    ("", "pods"): (),
    ("", "podtemplates"): ("template",),
    ("", "replicationcontrollers"): _TEMPLATE,
    ("apps", "daemonsets"): _TEMPLATE,
    ("apps", "deployments"): _TEMPLATE,
    _REPLICA_SETS: _TEMPLATE,
    ("apps", "statefulsets"): _TEMPLATE,
    ("batch", "jobs"): _TEMPLATE,
    ("batch", "cronjobs"): ("spec", "jobTemplate", *_TEMPLATE),
}


def without_legacy_keys(annotations: dict[str, str], kept: Container[str] = ()) -> dict[str, str]:
    return {key: value for key, value in annotations.items() if key not in _KEYS or key in kept}


def with_annotations_dropped(key: tuple[str, str], strategy: Strategy) -> Strategy:
    """Returns the strategy with the step added, if its kind is a pod or has a pod template."""
    path = _POD_PATHS.get(key)
    if path is None:
        return strategy

    def prepare_create(context: RequestContext, obj: Object) -> None:
        if _KEYS.isdisjoint(_annotations_at(obj, path)):
            return
        # A Deployment recognizes its ReplicaSet by an equal template.
        if key != _REPLICA_SETS or not any(owner.get("controller") for owner in meta.owner_references(obj)):
            _drop_annotations(obj, path, ())

    def prepare_update(context: RequestContext, new: Object, old: Object) -> None:
        if not _KEYS.isdisjoint(_annotations_at(new, path)):
            _drop_annotations(new, path, _annotations_at(old, path))

    return msgspec.structs.replace(
        strategy,
        prepare_create=(prepare_create, *strategy.prepare_create),
        prepare_update=(prepare_update, *strategy.prepare_update),
        prepare_status=(*(() if path else (prepare_update,)), *strategy.prepare_status),
    )


def _annotations_at(obj: Object, path: tuple[str, ...]) -> dict[str, str]:
    for field in (*path, "metadata", "annotations"):
        obj = obj.get(field) or {}
    return obj


def _drop_annotations(obj: Object, path: tuple[str, ...], kept: Container[str]) -> None:
    # The maps along the path may be shared with the stored object.
    for field in path:
        obj[field] = dict(obj[field])
        obj = obj[field]
    metadata = obj["metadata"] = dict(obj["metadata"]) if path else obj["metadata"]
    if annotations := without_legacy_keys(metadata.pop("annotations"), kept):
        metadata["annotations"] = annotations
