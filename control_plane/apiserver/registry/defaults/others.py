"""Defaults of networking, RBAC, storage, scheduling, flow control, admission registration and extensions.

Source: kubernetes/kubernetes pkg/apis/<group>/v1/defaults.go, k8s.io/apiextensions-apiserver and
k8s.io/kube-aggregator pkg/apis/*/v1/defaults.go.
"""

from datetime import UTC, datetime

from control_plane.api import meta
from control_plane.api.meta import Object

RBAC_GROUP = "rbac.authorization.k8s.io"


def _set_if_unset(parent: Object, name: str, value: object) -> None:
    if parent.get(name) is None:
        parent[name] = value


def default_network_policy(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    _set_if_unset(spec, "podSelector", {})
    for direction in ("ingress", "egress"):
        for rule in spec.get(direction) or ():
            for port in rule.get("ports") or ():
                if port.get("protocol") is None:
                    port["protocol"] = "TCP"
    if not spec.get("policyTypes"):
        spec["policyTypes"] = ["Ingress", "Egress"] if spec.get("egress") else ["Ingress"]


def default_ingress_class(obj: Object) -> None:
    parameters = (obj.get("spec") or {}).get("parameters")
    if parameters is not None:
        _set_if_unset(parameters, "scope", "Cluster")


def _default_subjects(obj: Object) -> None:
    for subject in obj.get("subjects") or ():
        if not subject.get("apiGroup") and subject.get("kind") in ("User", "Group"):
            subject["apiGroup"] = RBAC_GROUP


def default_role_binding(obj: Object) -> None:
    reference = obj.get("roleRef")
    if reference is not None and not reference.get("apiGroup"):
        reference["apiGroup"] = RBAC_GROUP
    _default_subjects(obj)


def default_role(obj: Object) -> None:
    """Adds an empty ``rules`` field, which upstream always serializes."""
    obj.setdefault("rules", None)


def default_storage_class(obj: Object) -> None:
    _set_if_unset(obj, "reclaimPolicy", "Delete")
    _set_if_unset(obj, "volumeBindingMode", "Immediate")


def default_csi_driver(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    _set_if_unset(spec, "attachRequired", True)
    _set_if_unset(spec, "podInfoOnMount", False)
    _set_if_unset(spec, "storageCapacity", False)
    _set_if_unset(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType")
    if not spec.get("volumeLifecycleModes"):
        spec["volumeLifecycleModes"] = ["Persistent"]
    _set_if_unset(spec, "requiresRepublish", False)
    _set_if_unset(spec, "seLinuxMount", False)
    _set_if_unset(spec, "preventPodSchedulingIfMissing", False)


def default_priority_class(obj: Object) -> None:
    _set_if_unset(obj, "preemptionPolicy", "PreemptLowerPriority")
    _set_if_unset(obj, "value", 0)


def default_endpoint_slice(obj: Object) -> None:
    for port in obj.get("ports") or ():
        _set_if_unset(port, "name", "")
        _set_if_unset(port, "protocol", "TCP")
    obj.setdefault("endpoints", None)
    obj.setdefault("ports", None)


def _default_rule_scopes(rules: list[Object] | None) -> None:
    for rule in rules or ():
        _set_if_unset(rule, "scope", "*")


def _default_webhooks(obj: Object, mutating: bool) -> None:
    for webhook in obj.get("webhooks") or ():
        _set_if_unset(webhook, "failurePolicy", "Fail")
        _set_if_unset(webhook, "matchPolicy", "Equivalent")
        _set_if_unset(webhook, "namespaceSelector", {})
        _set_if_unset(webhook, "objectSelector", {})
        _set_if_unset(webhook, "timeoutSeconds", 10)
        if mutating:
            _set_if_unset(webhook, "reinvocationPolicy", "Never")
        _default_rule_scopes(webhook.get("rules"))
        service = (webhook.get("clientConfig") or {}).get("service")
        if service is not None:
            _set_if_unset(service, "port", 443)


def default_mutating_webhooks(obj: Object) -> None:
    _default_webhooks(obj, mutating=True)


def default_validating_webhooks(obj: Object) -> None:
    _default_webhooks(obj, mutating=False)


def _default_match_resources(match: Object | None) -> None:
    if match is None:
        return
    _set_if_unset(match, "matchPolicy", "Equivalent")
    _set_if_unset(match, "namespaceSelector", {})
    _set_if_unset(match, "objectSelector", {})
    _default_rule_scopes(match.get("resourceRules"))
    _default_rule_scopes(match.get("excludeResourceRules"))


def default_admission_policy(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    _set_if_unset(spec, "failurePolicy", "Fail")
    _default_match_resources(spec.get("matchConstraints"))


def default_admission_policy_binding(obj: Object) -> None:
    spec = obj.get("spec") or {}
    _default_match_resources(spec.get("matchResources"))


def initial_stored_versions(crd: Object) -> list[str]:
    """Returns a list with the first storage version's name, which is empty if there is none."""
    versions = (crd.get("spec") or {}).get("versions") or ()
    return [version.get("name") or "" for version in versions if version.get("storage")][:1]


def default_crd(obj: Object) -> None:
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
        _set_if_unset(service, "port", 443)
    if all(value is None for value in webhook.values()):
        conversion.pop("webhook", None)
    status = obj.get("status")
    if status is None:
        status = obj["status"] = {}
    if not status.get("storedVersions"):
        status["storedVersions"] = initial_stored_versions(obj)


def default_api_service(obj: Object) -> None:
    service = (obj.get("spec") or {}).get("service")
    if service is not None:
        _set_if_unset(service, "port", 443)


def default_flow_schema(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is not None and not spec.get("matchingPrecedence"):
        spec["matchingPrecedence"] = 1000


def default_priority_level(obj: Object) -> None:
    spec = obj.get("spec") or {}
    limited_config = spec.get("limited")
    if limited_config is not None:
        _set_if_unset(limited_config, "nominalConcurrencyShares", 30)
        _set_if_unset(limited_config, "lendablePercent", 0)
        queuing_config = (limited_config.get("limitResponse") or {}).get("queuing")
        if queuing_config is not None:
            for field, value in (("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)):
                if not queuing_config.get(field):
                    queuing_config[field] = value
    exempt_config = spec.get("exempt")
    if exempt_config is not None:
        _set_if_unset(exempt_config, "nominalConcurrencyShares", 0)
        _set_if_unset(exempt_config, "lendablePercent", 0)


def _default_device_request(request: Object) -> None:
    if not request.get("allocationMode"):
        request["allocationMode"] = "ExactCount"
    if request["allocationMode"] == "ExactCount" and not request.get("count"):
        request["count"] = 1
    for toleration in request.get("tolerations") or ():
        if not toleration.get("operator"):
            toleration["operator"] = "Equal"


def _default_claim_devices(spec: Object | None) -> None:
    for request in ((spec or {}).get("devices") or {}).get("requests") or ():
        if request.get("exactly") is not None:
            _default_device_request(request["exactly"])
        for alternative in request.get("firstAvailable") or ():
            _default_device_request(alternative)


def default_resource_claim(obj: Object) -> None:
    _default_claim_devices(obj.get("spec"))


def default_resource_claim_template(obj: Object) -> None:
    _default_claim_devices((obj.get("spec") or {}).get("spec"))


def _default_device_taint(taint: Object | None) -> None:
    if taint is not None:
        _set_if_unset(taint, "timeAdded", meta.format_time(datetime.now(UTC)))


def default_resource_slice(obj: Object) -> None:
    for device in (obj.get("spec") or {}).get("devices") or ():
        for taint in device.get("taints") or ():
            _default_device_taint(taint)


def default_device_taint_rule(obj: Object) -> None:
    _default_device_taint((obj.get("spec") or {}).get("taint"))


def default_pod_certificate_request(obj: Object) -> None:
    if obj.get("spec") is not None:
        _set_if_unset(obj["spec"], "maxExpirationSeconds", 86400)
