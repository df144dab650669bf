"""Defaults of networking, RBAC, storage, scheduling, flow control, admission registration and extensions.

Source: kubernetes/kubernetes pkg/apis/<group>/v1/defaults.go, k8s.io/apiextensions-apiserver and
k8s.io/kube-aggregator pkg/apis/*/v1/defaults.go.
"""

from __future__ import annotations

from datetime import UTC, datetime

from control_plane.api import meta
from control_plane.api.meta import Object

RBAC_GROUP = "rbac.authorization.k8s.io"


def _fill(holder: Object, name: str, value: object) -> None:
    if holder.get(name) is None:
        holder[name] = value


def network_policy(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    _fill(spec, "podSelector", {})
    for direction in ("ingress", "egress"):
        for rule in spec.get(direction) or ():
            for port in rule.get("ports") or ():
                if port.get("protocol") is None:
                    port["protocol"] = "TCP"
    if not spec.get("policyTypes"):
        spec["policyTypes"] = ["Ingress", "Egress"] if spec.get("egress") else ["Ingress"]


def ingress_class(obj: Object) -> None:
    parameters = (obj.get("spec") or {}).get("parameters")
    if parameters is not None:
        _fill(parameters, "scope", "Cluster")


def _subjects(obj: Object) -> None:
    for subject in obj.get("subjects") or ():
        if not subject.get("apiGroup") and subject.get("kind") in ("User", "Group"):
            subject["apiGroup"] = RBAC_GROUP


def role_binding(obj: Object) -> None:
    reference = obj.get("roleRef")
    if reference is not None and not reference.get("apiGroup"):
        reference["apiGroup"] = RBAC_GROUP
    _subjects(obj)


def role(obj: Object) -> None:
    """Adds an empty ``rules`` field, which upstream always serializes."""
    obj.setdefault("rules", None)


def storage_class(obj: Object) -> None:
    _fill(obj, "reclaimPolicy", "Delete")
    _fill(obj, "volumeBindingMode", "Immediate")


def csi_driver(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    _fill(spec, "attachRequired", True)
    _fill(spec, "podInfoOnMount", False)
    _fill(spec, "storageCapacity", False)
    _fill(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType")
    if not spec.get("volumeLifecycleModes"):
        spec["volumeLifecycleModes"] = ["Persistent"]
    _fill(spec, "requiresRepublish", False)
    _fill(spec, "seLinuxMount", False)
    _fill(spec, "preventPodSchedulingIfMissing", False)


def priority_class(obj: Object) -> None:
    _fill(obj, "preemptionPolicy", "PreemptLowerPriority")
    _fill(obj, "value", 0)


def endpoint_slice(obj: Object) -> None:
    for port in obj.get("ports") or ():
        _fill(port, "name", "")
        _fill(port, "protocol", "TCP")
    obj.setdefault("endpoints", None)
    obj.setdefault("ports", None)


def _rules(rules: list[Object] | None) -> None:
    for rule in rules or ():
        _fill(rule, "scope", "*")


def _webhooks(obj: Object, mutating: bool) -> None:
    for webhook in obj.get("webhooks") or ():
        _fill(webhook, "failurePolicy", "Fail")
        _fill(webhook, "matchPolicy", "Equivalent")
        _fill(webhook, "namespaceSelector", {})
        _fill(webhook, "objectSelector", {})
        _fill(webhook, "timeoutSeconds", 10)
        if mutating:
            _fill(webhook, "reinvocationPolicy", "Never")
        _rules(webhook.get("rules"))
        service = (webhook.get("clientConfig") or {}).get("service")
        if service is not None:
            _fill(service, "port", 443)


def mutating_webhooks(obj: Object) -> None:
    _webhooks(obj, mutating=True)


def validating_webhooks(obj: Object) -> None:
    _webhooks(obj, mutating=False)


def _match_resources(match: Object | None) -> None:
    if match is None:
        return
    _fill(match, "matchPolicy", "Equivalent")
    _fill(match, "namespaceSelector", {})
    _fill(match, "objectSelector", {})
    _rules(match.get("resourceRules"))
    _rules(match.get("excludeResourceRules"))


def admission_policy(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    _fill(spec, "failurePolicy", "Fail")
    _match_resources(spec.get("matchConstraints"))


def admission_policy_binding(obj: Object) -> None:
    spec = obj.get("spec") or {}
    _match_resources(spec.get("matchResources"))


def storage_version(definition: Object) -> list[str]:
    """Returns a list with the first storage version's name, which is empty if there is none."""
    versions = (definition.get("spec") or {}).get("versions") or ()
    return [version.get("name") or "" for version in versions if version.get("storage")][:1]


def custom_resource_definition(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    names = spec.get("names")
    if names is not None:
        kind = names.get("kind") or ""
        if not names.get("singular"):
            names["singular"] = kind.lower()
        if not names.get("listKind") and kind:
            names["listKind"] = kind + "List"
    conversion: Object | None = spec.get("conversion")
    if conversion is None:
        conversion = {"strategy": "None"}
        spec["conversion"] = conversion
    webhook = conversion.get("webhook") or {}
    service = (webhook.get("clientConfig") or {}).get("service")
    if service is not None:
        _fill(service, "port", 443)
    if all(value is None for value in webhook.values()):
        conversion.pop("webhook", None)
    status = obj.get("status")
    if status is None:
        status = obj["status"] = {}
    if not status.get("storedVersions"):
        status["storedVersions"] = storage_version(obj)


def api_service(obj: Object) -> None:
    service = (obj.get("spec") or {}).get("service")
    if service is not None:
        _fill(service, "port", 443)


def flow_schema(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is not None and not spec.get("matchingPrecedence"):
        spec["matchingPrecedence"] = 1000


def priority_level(obj: Object) -> None:
    spec = obj.get("spec") or {}
    limited = spec.get("limited")
    if limited is not None:
        _fill(limited, "nominalConcurrencyShares", 30)
        _fill(limited, "lendablePercent", 0)
        queuing = (limited.get("limitResponse") or {}).get("queuing")
        if queuing is not None:
            for field, value in (("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)):
                if not queuing.get(field):
                    queuing[field] = value
    exempt = spec.get("exempt")
    if exempt is not None:
        _fill(exempt, "nominalConcurrencyShares", 0)
        _fill(exempt, "lendablePercent", 0)


def _device_request(request: Object) -> None:
    if not request.get("allocationMode"):
        request["allocationMode"] = "ExactCount"
    if request["allocationMode"] == "ExactCount" and not request.get("count"):
        request["count"] = 1
    for toleration in request.get("tolerations") or ():
        if not toleration.get("operator"):
            toleration["operator"] = "Equal"


def _claim_devices(spec: Object | None) -> None:
    for request in ((spec or {}).get("devices") or {}).get("requests") or ():
        if request.get("exactly") is not None:
            _device_request(request["exactly"])
        for alternative in request.get("firstAvailable") or ():
            _device_request(alternative)


def resource_claim(obj: Object) -> None:
    _claim_devices(obj.get("spec"))


def resource_claim_template(obj: Object) -> None:
    _claim_devices((obj.get("spec") or {}).get("spec"))


def _device_taint(taint: Object | None) -> None:
    if taint is not None:
        _fill(taint, "timeAdded", meta.format_time(datetime.now(UTC)))


def resource_slice(obj: Object) -> None:
    for device in (obj.get("spec") or {}).get("devices") or ():
        for taint in device.get("taints") or ():
            _device_taint(taint)


def taint_rule(obj: Object) -> None:
    _device_taint((obj.get("spec") or {}).get("taint"))
