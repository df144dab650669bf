"""The LimitRanger plugin, which enforces a namespace's LimitRanges.

Source: kubernetes/plugin/pkg/admission/limitranger.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from control_plane.api import meta, quantity
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.quota import usage

ANNOTATION = "kubernetes.io/limit-ranger"
_PVCS = plugin.Target("", "persistentvolumeclaims")
_RESIZE = plugin.Target("", "pods", "resize")
type Resources = Mapping[str, str]


class LimitRanger(plugin.Plugin):
    """Sets default requests and limits, and checks pods and PVCs against the allowed ranges."""

    name = "LimitRanger"
    mutates = {plugin.PODS: plugin.CREATE, _RESIZE: plugin.UPDATE}
    validates = {plugin.PODS: plugin.CREATE, _RESIZE: plugin.UPDATE, _PVCS: plugin.WRITE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    def _limit_range_items(self, namespace: str, limit_types: tuple[str, ...]) -> Iterator[Object]:
        for limit_range in self._object_cache.list("limitranges", namespace):
            for limit in (limit_range.get("spec") or {}).get("limits") or ():
                if limit.get("type") in limit_types:
                    yield limit

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        pod = attributes.object
        assert pod is not None
        if _is_terminating(attributes):
            return
        await self._object_cache.confirm_if_empty("limitranges", attributes.namespace)
        # The first LimitRange that has a default sets it. Within one LimitRange, the last item does.
        for limit_range in self._object_cache.list("limitranges", attributes.namespace):
            requests: dict[str, str] = {}
            limits: dict[str, str] = {}
            for limit in (limit_range.get("spec") or {}).get("limits") or ():
                if limit.get("type") == "Container":
                    limits.update(limit.get("default") or {})
                    requests.update(limit.get("defaultRequest") or {})
            if not requests and not limits:
                continue
            if descriptions := await offloading.run(
                _apply_container_defaults, pod.get("spec") or {}, requests, limits
            ):
                annotations = pod["metadata"].setdefault("annotations", {})
                annotations[ANNOTATION] = "LimitRanger plugin set: " + "; ".join(descriptions)

    async def validate(self, attributes: AdmissionAttributes) -> None:
        obj = attributes.object
        assert obj is not None
        if _is_terminating(attributes):
            return
        problems: list[str] = []
        if attributes.resource == "persistentvolumeclaims":
            await self._object_cache.confirm_if_empty("limitranges", attributes.namespace)
            requests = _requests_and_limits(obj.get("spec") or {})["requests"]
            for limit in self._limit_range_items(attributes.namespace, ("PersistentVolumeClaim",)):
                problems += pvc_limit_violations(requests, limit)
        else:
            for limit in list(self._limit_range_items(attributes.namespace, ("Container", "Pod"))):
                problems += await offloading.run(pod_limit_violations, obj, limit)
        if problems:
            raise plugin.forbidden_error(attributes, plugin.format_aggregate(problems))


def _apply_container_defaults(spec: Object, requests: dict[str, str], limits: dict[str, str]) -> list[str]:
    descriptions: list[str] = []
    for container_type, field in (("container", "containers"), ("init container", "initContainers")):
        for container in spec.get(field) or ():
            descriptions += _apply_defaults(container, requests, limits, container_type)
    return descriptions


def _is_terminating(attributes: AdmissionAttributes) -> bool:
    """Objects that are being deleted are exempt, so that a new LimitRange cannot block their finalizers."""
    return attributes.old_object is not None and meta.is_deleting(attributes.old_object)


def _apply_defaults(
    container: Object, requests: Resources, limits: Resources, container_type: str
) -> list[str]:
    """Fills in missing requests and limits, and returns the notes for the annotation."""
    descriptions = []
    for field, defaults, noun in (("limits", limits, "limit"), ("requests", requests, "request")):
        resources = container.get("resources") or {}
        values = dict(resources.get(field) or {})
        missing_names = sorted(name for name in defaults if name not in values)
        if missing_names:
            values.update({name: defaults[name] for name in missing_names})
            container["resources"] = {**resources, field: values}
            descriptions.append(
                (noun, f"{', '.join(missing_names)} {noun} for {container_type} {container.get('name', '')}")
            )
    return [description for _, description in sorted(descriptions, key=lambda item: item[0] != "request")]


def pod_limit_violations(pod: Object, limit: Object) -> list[str]:
    """Returns the pod's violations of one LimitRange item."""
    spec = pod.get("spec") or {}
    limit_type = limit["type"]
    if limit_type == "Container":
        containers = [*(spec.get("containers") or ()), *(spec.get("initContainers") or ())]
        return [
            problem
            for container in containers
            for problem in _constraint_violations(_requests_and_limits(container), limit, limit_type)
        ]
    totals = {field: _pod_resource_total(spec, field) for field in ("requests", "limits")}
    return _constraint_violations(totals, limit, limit_type)


def pvc_limit_violations(requests: Resources, limit: Object) -> list[str]:
    limit_type, problems = limit["type"], []
    for name, enforced_amount in (limit.get("min") or {}).items():
        problems += _min_violations(limit_type, name, enforced_amount, requests, {})
    for name, enforced_amount in (limit.get("max") or {}).items():
        requested_amount = requests.get(name)
        text = f"maximum {name} usage per {limit_type} is {enforced_amount}"
        if requested_amount is None:
            problems.append(f"{text}.  No request is specified")
        elif quantity.parse(requested_amount) > quantity.parse(enforced_amount):
            problems.append(f"{text}, but request is {requested_amount}")
    return problems


def _constraint_violations(resources: Mapping[str, Resources], limit: Object, limit_type: str) -> list[str]:
    requests, limits = resources["requests"], resources["limits"]
    problems: list[str] = []
    for name, enforced_amount in (limit.get("min") or {}).items():
        problems += _min_violations(limit_type, name, enforced_amount, requests, limits)
    for name, enforced_amount in (limit.get("max") or {}).items():
        problems += _max_violations(limit_type, name, enforced_amount, requests, limits)
    for name, enforced_amount in (limit.get("maxLimitRequestRatio") or {}).items():
        problems += _ratio_violations(limit_type, name, enforced_amount, requests, limits)
    return problems


def _min_violations(
    limit_type: str, name: str, enforced_amount: str, requests: Resources, limits: Resources
) -> list[str]:
    text = f"minimum {name} usage per {limit_type} is {enforced_amount}"
    request, limit = requests.get(name), limits.get(name)
    if request is None:
        return [f"{text}.  No request is specified"]
    if quantity.parse(request) < quantity.parse(enforced_amount):
        return [f"{text}, but request is {request}"]
    if limit is not None and quantity.parse(limit) < quantity.parse(enforced_amount):
        return [f"{text}, but limit is {limit}"]
    return []


def _max_violations(
    limit_type: str, name: str, enforced_amount: str, requests: Resources, limits: Resources
) -> list[str]:
    text = f"maximum {name} usage per {limit_type} is {enforced_amount}"
    request, limit = requests.get(name), limits.get(name)
    if limit is None:
        return [f"{text}.  No limit is specified"]
    if quantity.parse(limit) > quantity.parse(enforced_amount):
        return [f"{text}, but limit is {limit}"]
    if request is not None and quantity.parse(request) > quantity.parse(enforced_amount):
        return [f"{text}, but request is {request}"]
    return []


def _ratio_violations(
    limit_type: str, name: str, enforced_amount: str, requests: Resources, limits: Resources
) -> list[str]:
    text = f"{name} max limit to request ratio per {limit_type} is {enforced_amount}"
    request, limit = requests.get(name), limits.get(name)
    if request is None or quantity.parse(request) == 0:
        return [f"{text}, but no request is specified or request is 0"]
    if limit is None or quantity.parse(limit) == 0:
        return [f"{text}, but no limit is specified or limit is 0"]
    ratio = quantity.parse(limit) / quantity.parse(request)
    if ratio > quantity.parse(enforced_amount):
        return [f"{text}, but provided ratio is {float(ratio):f}"]
    return []


def _requests_and_limits(container: Mapping[str, Any]) -> dict[str, Resources]:
    resources = container.get("resources") or {}
    return {"requests": resources.get("requests") or {}, "limits": resources.get("limits") or {}}


def _pod_resource_total(spec: Object, field: str) -> Resources:
    """Returns the pod's effective requests or limits, for the resources that it sets."""
    return usage.pod_resources(spec, field, overhead={})
