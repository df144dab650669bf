"""The Pod strategy: preparation of writes, grace periods and selectable fields.

Source: kubernetes/kubernetes pkg/registry/core/pod/strategy.go, pkg/apis/core/helper/qos/qos.go.
"""

from collections import defaultdict, deque
from collections.abc import Iterable

from control_plane.api import pod_defaults as defaults
from control_plane.api import qos
from control_plane.api.meta import Object
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.registry.validation import pod_updates, pods, security
from control_plane.apiserver.request import RequestContext

FIELD_NAMES = frozenset(
    (
        "spec.nodeName",
        "spec.restartPolicy",
        "spec.schedulerName",
        "spec.serviceAccountName",
        "spec.hostNetwork",
        "status.phase",
        "status.podIP",
        "status.nominatedNodeName",
    )
)


def selectable_fields(obj: Object) -> dict[str, str]:
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    address = status.get("podIP") or ""
    if not address and status.get("podIPs"):
        address = status["podIPs"][0].get("ip") or ""
    return {
        "spec.nodeName": spec.get("nodeName") or "",
        "spec.restartPolicy": spec.get("restartPolicy") or "",
        "spec.schedulerName": spec.get("schedulerName") or "",
        "spec.serviceAccountName": spec.get("serviceAccountName") or "",
        "spec.hostNetwork": "true" if spec.get("hostNetwork") else "false",
        "status.phase": status.get("phase") or "",
        "status.podIP": address,
        "status.nominatedNodeName": status.get("nominatedNodeName") or "",
    }


def _scheduling_gated_condition(now: str) -> Object:
    return {
        "type": "PodScheduled",
        "status": "False",
        "lastProbeTime": None,
        "lastTransitionTime": now,
        "reason": "SchedulingGated",
        "message": "Scheduling is blocked due to non-empty scheduling gates",
    }


def _merge_match_label_keys(obj: Object) -> None:
    """Merges ``matchLabelKeys`` into the selectors, using the new pod's label values."""
    spec = obj["spec"]
    labels = (obj.get("metadata") or {}).get("labels") or {}
    affinity = spec.get("affinity") or {}
    for affinity_type in ("podAffinity", "podAntiAffinity"):
        affinity_rules = affinity.get(affinity_type) or {}
        terms = list(affinity_rules.get("requiredDuringSchedulingIgnoredDuringExecution") or ())
        for weighted_term in affinity_rules.get("preferredDuringSchedulingIgnoredDuringExecution") or ():
            terms.append(weighted_term.get("podAffinityTerm") or {})
        for term in terms:
            _merge_keys_into_selector(term, "matchLabelKeys", "In", labels)
            _merge_keys_into_selector(term, "mismatchLabelKeys", "NotIn", labels)
    for constraint in spec.get("topologySpreadConstraints") or ():
        _merge_keys_into_selector(constraint, "matchLabelKeys", "In", labels)


def _merge_keys_into_selector(term: Object, field: str, operator: str, labels: dict[str, str]) -> None:
    keys = [key for key in term.get(field) or () if key in labels]
    selector = term.get("labelSelector")
    if not keys or selector is None:
        return
    expressions = list(selector.get("matchExpressions") or ())
    expressions += [{"key": key, "operator": operator, "values": [labels[key]]} for key in keys]
    term["labelSelector"] = {**selector, "matchExpressions": expressions}


def _copy_apparmor_annotations(context: RequestContext, obj: Object) -> None:
    """Copies deprecated AppArmor annotations to the corresponding fields.

    Source: applyAppArmorVersionSkew.
    """
    annotations = obj["metadata"].get("annotations") or {}
    if not any(key.startswith(security.APPARMOR_CONTAINER) for key in annotations):
        return
    spec = obj["spec"]
    if (spec.get("os") or {}).get("name") == "windows":
        return
    pod_profile = (spec.get("securityContext") or {}).get("appArmorProfile")
    for container, _ in security.containers_with_paths(spec, ""):
        key = f"{security.APPARMOR_CONTAINER}{container.get('name')}"
        security_context = container.get("securityContext") or {}
        if key not in annotations or security_context.get("appArmorProfile") is not None:
            continue
        profile = security.apparmor_profile_from_annotation(annotations[key])
        if profile is not None and profile == pod_profile:
            continue
        if profile is not None:
            container["securityContext"] = {**security_context, "appArmorProfile": profile}
        context.warnings.append(f"metadata.annotations[{key}]: {security.APPARMOR_REPLACED}")


def prepare_create(context: RequestContext, obj: Object) -> None:
    spec = obj["spec"]
    _copy_apparmor_annotations(context, obj)
    defaults.default_pod_level_resources(spec)
    status: Object = {"phase": "Pending", "qosClass": qos.class_of_pod_spec(spec)}
    if spec.get("schedulingGates"):
        status["conditions"] = [_scheduling_gated_condition(obj["metadata"].get("creationTimestamp"))]
    obj["status"] = status
    if spec.get("affinity") or spec.get("topologySpreadConstraints"):
        _merge_match_label_keys(obj)


def prepare_update(context: RequestContext, new: Object, old: Object) -> None:
    """Keeps the pod-level resources, which older clients drop."""
    if new["spec"].get("resources") is None and "resources" in old["spec"]:
        new["spec"] = {**new["spec"], "resources": old["spec"]["resources"]}


def prepare_status_update(context: RequestContext, new: Object, old: Object) -> None:
    status = new.get("status")
    if status is None:
        status = {}
    old_status = old.get("status") or {}
    changes: Object = {}
    if not status.get("qosClass") and old_status.get("qosClass"):
        changes["qosClass"] = old_status["qosClass"]
    if not status.get("observedGeneration") and old_status.get("observedGeneration"):
        changes["observedGeneration"] = old_status["observedGeneration"]
    # Older clients drop the fields that they do not know.
    for field in ("resourceClaimStatuses", "extendedResourceClaimStatus"):
        if status.get(field) is None and old_status.get(field):
            changes[field] = old_status[field]
    conditions = status.get("conditions") or ()
    if not all(condition.get("observedGeneration") for condition in conditions):
        changes["conditions"] = _with_observed_generations(conditions, old_status.get("conditions") or ())
    if changes or new.get("status") is None:
        new["status"] = {**status, **changes}


def _with_observed_generations(conditions: Iterable[Object], old: Iterable[Object]) -> list[Object]:
    """Restores ``observedGeneration``, which older clients drop from the conditions that they rewrite."""
    generations: dict[str | None, deque[int | None]] = defaultdict(deque)
    for condition in old:
        generations[condition.get("type")].append(condition.get("observedGeneration"))
    result = []
    for condition in conditions:
        type_generations = generations[condition.get("type")]
        generation = type_generations.popleft() if type_generations else None
        lacks_generation = generation and not condition.get("observedGeneration")
        result.append({**condition, "observedGeneration": generation} if lacks_generation else condition)
    return result


def deletion_grace_period(obj: Object, requested: int | None) -> int:
    """Returns the deletion grace period, which is 0 for unscheduled and finished pods."""
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    if not spec.get("nodeName") or status.get("phase") in ("Failed", "Succeeded"):
        return 0
    period = requested if requested is not None else spec.get("terminationGracePeriodSeconds") or 0
    return int(period) if period >= 0 else 1


STRATEGIES = {
    ("", "pods"): Strategy(
        default=defaults.default_pod,
        prepare_create=(prepare_create,),
        prepare_update=(prepare_update,),
        validate=pods.validate_pod,
        validate_update=pod_updates.validate_pod_update,
        generation=True,
        fields=selectable_fields,
        fields_read=(*selectable_fields({}), "status.podIPs"),
        field_names=FIELD_NAMES | {"status.podIPs", "spec.host"},
        field_error="field label not supported: {}",
        grace_period=deletion_grace_period,
        status_keeps=("ownerReferences", "deletionTimestamp"),
        prepare_status=(prepare_status_update,),
        validate_status=pod_updates.validate_pod_status_update,
    ),
    ("", "podtemplates"): Strategy(
        default=defaults.default_pod_template,
        validate=pods.validate_pod_template_object,
        validate_update=lambda new, old: pods.validate_pod_template_object(new),
        generation=True,
        generation_of=lambda obj: obj.get("template"),
    ),
}
