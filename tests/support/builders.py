"""Builders for the Kubernetes objects that many tests need.

An object has only the fields that the test passes, so that no default can decide a result. Keyword
arguments in camelCase are API fields. A test file that repeats arguments wraps the builder in a function.
"""

from collections.abc import Mapping
from typing import Any

from control_plane.api.meta import Object

TIMESTAMP = "2026-01-01T00:00:00Z"


def _without_none(**fields: Any) -> Object:
    return {name: value for name, value in fields.items() if value is not None}


def container(
    name: str = "c",
    *,
    requests: Mapping[str, str] | None = None,
    limits: Mapping[str, str] | None = None,
    **fields: Any,
) -> Object:
    """Returns an entry of a pod's ``containers``."""
    resources = _without_none(requests=requests, limits=limits)
    return _without_none(name=name, resources=resources or None) | fields


def pod(
    name: str = "p",
    namespace: str | None = None,
    uid: str | None = None,
    *,
    labels: Mapping[str, str] | None = None,
    created: str | None = None,
    deleting: bool = False,
    metadata: Mapping[str, Any] | None = None,
    requests: Mapping[str, str] | None = None,
    limits: Mapping[str, str] | None = None,
    phase: str | None = None,
    ready: bool | None = None,
    ready_changed: str | None = None,
    status: Mapping[str, Any] | None = None,
    **spec: Any,
) -> Object:
    """Returns a pod, such as ``pod("web", "shop", requests={"cpu": "1"}, nodeName="n1", ready=True)``.

    ``requests`` and ``limits`` add one container, named ``c``. ``ready`` adds the Ready condition, and
    ``ready_changed`` is its ``lastTransitionTime``. ``metadata``, ``status`` and the fields of the spec are
    applied last.
    """
    result: Object = {
        "metadata": _without_none(
            name=name,
            namespace=namespace,
            uid=uid,
            labels=labels,
            creationTimestamp=created,
            deletionTimestamp=TIMESTAMP if deleting else None,
        )
        | dict(metadata or {}),
        "spec": spec,
    }
    if requests is not None or limits is not None:
        spec.setdefault("containers", [container(requests=requests, limits=limits)])
    derived = _without_none(phase=phase)
    if ready is not None:
        condition = _without_none(type="Ready", status=str(ready), lastTransitionTime=ready_changed)
        derived["conditions"] = [condition]
    if derived or status is not None:
        result["status"] = derived | dict(status or {})
    return result
