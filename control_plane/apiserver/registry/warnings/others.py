"""Warnings about everything besides pods.

Source: kubernetes/kubernetes pkg/api/{service,job,persistentvolume,persistentvolumeclaim,storage,node}, and
WarningsOnCreate and WarningsOnUpdate of pkg/registry/*/*/strategy.go.
"""

from collections.abc import Callable, Iterator

from control_plane.api import meta, quantity
from control_plane.api.meta import Object
from control_plane.api.virtual_resources import VIRTUAL_RESOURCES
from control_plane.apiserver.registry.warnings import common, key_pairs, pods

type Warnings = Callable[[Object, Object | None], list[str]]
#: Responses have room for 4096 characters of warnings.
_MAX_WARNINGS = 256
_SLICE_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")
_CLASS_ANNOTATION = "volume.beta.kubernetes.io/storage-class"
_CLASS_TEXT = 'deprecated since v1.8; use "storageClassName" attribute instead'


def _is_new_or_changed(obj: Object, old: Object | None) -> bool:
    """Whether the object is new or its generation changed."""
    generations = [((item or {}).get("metadata") or {}).get("generation") for item in (obj, old)]
    return old is None or generations[0] != generations[1]


def _template_of(obj: Object) -> Object | None:
    template_obj: Object | None = (obj.get("spec") or {}).get("template")
    return template_obj


def workload_warnings(obj: Object, old: Object | None) -> list[str]:
    """Returns the warnings for a Deployment, ReplicaSet or ReplicationController."""
    if not _is_new_or_changed(obj, old):
        return []
    names = common.name_warnings(obj) if old is None else iter(())
    return [*names, *pods.template_warnings(_template_of(obj), "spec.template")]


def daemon_set_warnings(obj: Object, old: Object | None) -> list[str]:
    is_new = old is None or _template_of(obj) != _template_of(old)
    return [*pods.template_warnings(_template_of(obj), "spec.template")] if is_new else []


def stateful_set_warnings(obj: Object, old: Object | None) -> list[str]:
    messages = (
        [*pods.template_warnings(_template_of(obj), "spec.template")] if _is_new_or_changed(obj, old) else []
    )
    spec = obj.get("spec") or {}
    for index, claim in enumerate(spec.get("volumeClaimTemplates") or ()):
        item_path = f"spec.volumeClaimTemplates[{index}]"
        messages += pods.pvc_spec_warnings(
            claim.get("spec") or {}, item_path if old is None else f"{item_path}.Spec"
        )
    if (spec.get("revisionHistoryLimit") or 0) < 0:
        messages.append(
            "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is "
            "recommended"
        )
    return messages


def _job_spec_warnings(spec: Object, path: str) -> Iterator[str]:
    is_large_job = (spec.get("completions") or 0) > 100_000 and (spec.get("parallelism") or 0) > 10_000
    if spec.get("completionMode") == "Indexed" and is_large_job:
        yield (
            f"{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher "
            "than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes "
            "fail"
        )
    yield from pods.template_warnings(spec.get("template"), f"{path}.template")


def job_warnings(obj: Object, old: Object | None) -> list[str]:
    names = common.name_warnings(obj) if old is None else iter(())
    return (
        [*names, *_job_spec_warnings(obj.get("spec") or {}, "spec")] if _is_new_or_changed(obj, old) else []
    )


def cron_job_warnings(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    messages = [*common.name_warnings(obj)] if old is None else []
    if _is_new_or_changed(obj, old):
        messages += _job_spec_warnings(
            (spec.get("jobTemplate") or {}).get("spec") or {}, "spec.jobTemplate.spec"
        )
    if "TZ" in (spec.get("schedule") or ""):
        messages.append(
            "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see "
            "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
        )
    return messages


def pod_template_warnings(obj: Object, old: Object | None) -> list[str]:
    return [*pods.template_warnings(obj.get("template"), "template")] if _is_new_or_changed(obj, old) else []


def service_warnings(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    messages = []
    annotations = (obj.get("metadata") or {}).get("annotations") or {}
    if "service.kubernetes.io/topology-aware-hints" in annotations:
        messages.append(
            "annotation service.kubernetes.io/topology-aware-hints is deprecated, please use "
            "service.kubernetes.io/topology-mode instead"
        )
    is_headless = spec.get("type") == "ClusterIP" and spec.get("clusterIP") == "None"
    external_ips, is_external_name = spec.get("externalIPs"), spec.get("type") == "ExternalName"
    if not is_headless:
        for index, text in enumerate(spec.get("clusterIPs") or ()):
            messages += common.ip_warnings(text, f"spec.clusterIPs[{index}]")
    else:
        if spec.get("loadBalancerIP"):
            messages.append("spec.loadBalancerIP is ignored for headless services")
        if external_ips:
            messages.append("spec.externalIPs is ignored for headless services")
        if spec.get("sessionAffinity") != "None":
            messages.append("spec.SessionAffinity is ignored for headless services")
    for index, text in enumerate(external_ips or ()):
        messages += common.ip_warnings(text, f"spec.externalIPs[{index}]")
    if external_ips and not is_headless and not is_external_name:
        messages.append("spec.externalIPs is deprecated and may no longer be implemented in some clusters")
    if spec.get("loadBalancerIP"):
        messages += common.ip_warnings(spec["loadBalancerIP"], "spec.loadBalancerIP")
    for index, text in enumerate(spec.get("loadBalancerSourceRanges") or ()):
        messages += common.cidr_warnings(text, f"spec.loadBalancerSourceRanges[{index}]")
    if is_external_name and external_ips:
        messages.append('spec.externalIPs is ignored when spec.type is "ExternalName"')
    if not is_external_name and spec.get("externalName"):
        messages.append('spec.externalName is ignored when spec.type is not "ExternalName"')
    if spec.get("trafficDistribution") == "PreferClose":
        messages.append('spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone"')
    return messages


def secret_warnings(obj: Object, old: Object | None) -> list[str]:
    """Warns about an unusable key pair in a TLS Secret."""
    if obj.get("type") != "kubernetes.io/tls":
        return []
    data = obj.get("data") or {}
    problem = key_pairs.key_pair_error(data.get("tls.crt") or "", data.get("tls.key") or "")
    return [problem] if problem else []


def pvc_warnings(obj: Object, old: Object | None) -> list[str]:
    return [*_storage_class_annotation_warnings(obj), *pods.pvc_spec_warnings(obj.get("spec") or {}, "spec")]


def _storage_class_annotation_warnings(obj: Object) -> Iterator[str]:
    if _CLASS_ANNOTATION in ((obj.get("metadata") or {}).get("annotations") or {}):
        yield f"metadata.annotations[{_CLASS_ANNOTATION}]: {_CLASS_TEXT}"


_DEPRECATED_VOLUME_TYPES = ("cephfs", "photonPersistentDisk", "scaleIO", "storageos", "glusterfs", "rbd")


def pv_warnings(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    messages = [*_storage_class_annotation_warnings(obj)]
    options = "volume.beta.kubernetes.io/mount-options"
    if options in ((obj.get("metadata") or {}).get("annotations") or {}):
        text = 'deprecated since v1.31; use "mountOptions" attribute instead'
        messages.append(f"metadata.annotations[{options}]: {text}")
    if spec.get("persistentVolumeReclaimPolicy") == "Recycle":
        messages.append(
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the "
            "recommended approach is to use dynamic provisioning."
        )
    for index, term in enumerate(
        ((spec.get("nodeAffinity") or {}).get("required") or {}).get("nodeSelectorTerms") or ()
    ):
        messages += common.node_selector_term_warnings(
            term, f"spec.nodeAffinity.required.nodeSelectorTerms[{index}]"
        )
    for volume_type in _DEPRECATED_VOLUME_TYPES:
        if spec.get(volume_type) is not None:
            messages.append(
                f"spec.{'storageOS' if volume_type == 'storageos' else volume_type}: "
                f"{pods.DEPRECATED_VOLUMES[volume_type]}"
            )
    return messages


def storage_class_warnings(obj: Object, old: Object | None) -> list[str]:
    messages: list[str] = []
    for index, term in enumerate(obj.get("allowedTopologies") or ()):
        for number, expression in enumerate(term.get("matchLabelExpressions") or ()):
            path = f"allowedTopologies[{index}].matchLabelExpressions[{number}].key"
            messages += common.deprecated_label_warnings(expression.get("key") or "", path)
    return messages


def csi_storage_capacity_warnings(obj: Object, old: Object | None) -> list[str]:
    selector = obj.get("nodeTopology") or {}
    messages = [*common.node_selector_warnings(selector.get("matchLabels"), "nodeTopology.matchLabels")]
    for index, expression in enumerate(selector.get("matchExpressions") or ()):
        messages += common.deprecated_label_warnings(
            expression.get("key") or "", f"nodeTopology.matchExpressions[{index}].key"
        )
    return messages


def csi_driver_warnings(obj: Object, old: Object | None) -> list[str]:
    spec, old_spec = obj.get("spec") or {}, (old or {}).get("spec") or {}
    requests = spec.get("tokenRequests")
    if not requests or spec.get("serviceAccountTokenInSecrets") is not None:
        return []
    if requests == old_spec.get("tokenRequests"):
        return []
    return [
        "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent "
        "possible logging of tokens in volume attributes"
    ]


def node_warnings(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    messages = []
    if spec.get("configSource") is not None:
        messages.append("spec.configSource: the feature is removed")
    if spec.get("externalID"):
        messages.append("spec.externalID: this field is deprecated, and is unused by Kubernetes")
    for index, text in enumerate(spec.get("podCIDRs") or ()):
        messages += common.cidr_warnings(text, f"spec.podCIDRs[{index}]")
    return messages


def service_account_warnings(obj: Object, old: Object | None) -> list[str]:
    key = "kubernetes.io/enforce-mountable-secrets"
    new_value = ((obj.get("metadata") or {}).get("annotations") or {}).get(key)
    old_value = (((old or {}).get("metadata") or {}).get("annotations") or {}).get(key)
    if new_value is None or old_value is not None:
        return []
    text = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
    return [f"metadata.annotations[{key}]: {text}"]


def ingress_warnings(obj: Object, old: Object | None) -> list[str]:
    key = "kubernetes.io/ingress.class"
    has_class_name = (obj.get("spec") or {}).get("ingressClassName") is not None
    if key in meta.annotations_of(obj) and old is None and not has_class_name:
        return [f"annotation \"{key}\" is deprecated, please use 'spec.ingressClassName' instead"]
    return []


def network_policy_warnings(obj: Object, old: Object | None) -> list[str]:
    messages: list[str] = []
    spec = obj.get("spec") or {}
    for direction, peers in (("ingress", "from"), ("egress", "to")):
        for index, rule in enumerate(spec.get(direction) or ()):
            for number, peer in enumerate(rule.get(peers) or ()):
                block, item_path = peer.get("ipBlock"), f"spec.{direction}[{index}].{peers}[{number}].ipBlock"
                if block:
                    messages += common.cidr_warnings(block.get("cidr") or "", f"{item_path}.cidr")
                    for except_index, text in enumerate(block.get("except") or ()):
                        messages += common.cidr_warnings(text, f"{item_path}.except[{except_index}]")
    return messages


def endpoint_slice_warnings(obj: Object, old: Object | None) -> list[str]:
    if obj.get("addressType") == "FQDN":
        return ["spec.addressType: FQDN endpoints are deprecated"] if old is None else []
    if meta.labels_of(obj).get("endpointslice.kubernetes.io/managed-by") in _SLICE_CONTROLLERS:
        return []
    return [
        warning
        for index, endpoint in enumerate(obj.get("endpoints") or ())
        for number, address in enumerate(endpoint.get("addresses") or ())
        for warning in common.ip_warnings(address, f"endpoints[{index}].addresses[{number}]")
    ]


def endpoints_warnings(obj: Object, old: Object | None) -> list[str]:
    if meta.labels_of(obj).get("endpoints.kubernetes.io/managed-by") == "endpoint-controller":
        return []
    return [
        warning
        for index, subset in enumerate(obj.get("subsets") or ())
        for field in ("addresses", "notReadyAddresses")
        for warning in _ip_list_warnings(subset.get(field), f"subsets[{index}].{field}[{{}}].ip")
    ]


def pod_status_warnings(obj: Object, old: Object | None) -> list[str]:
    status = obj.get("status") or {}
    return [
        *_ip_list_warnings(status.get("podIPs"), "status.podIPs[{}].ip"),
        *_ip_list_warnings(status.get("hostIPs"), "status.hostIPs[{}].ip"),
    ]


def load_balancer_status_warnings(obj: Object, old: Object | None) -> list[str]:
    load_balancer = (obj.get("status") or {}).get("loadBalancer") or {}
    return [*_ip_list_warnings(load_balancer.get("ingress"), "status.loadBalancer.ingress[{}]")]


def _ip_list_warnings(items: list[Object] | None, path_format: str) -> Iterator[str]:
    for index, item in enumerate(items or ()):
        yield from common.ip_warnings(item.get("ip") or "", path_format.format(index))


def resource_quota_warnings(obj: Object, old: Object | None) -> list[str]:
    limits = (obj.get("spec") or {}).get("hard") or {}
    messages = []
    for resource in ("cpu", "memory", "storage", "ephemeral-storage") if old is None else ():
        request, limit = f"requests.{resource}", f"limits.{resource}"
        if request not in limits and resource in ("cpu", "memory"):
            request = resource
        if request in limits and limit in limits and quantity.compare(limits[request], limits[limit]) > 0:
            messages.append(
                f"ResourceQuota {request} ({limits[request]}) should be less than {limit} ({limits[limit]})"
            )
    return messages


def runtime_class_warnings(obj: Object, old: Object | None) -> list[str]:
    selector = (obj.get("scheduling") or {}).get("nodeSelector")
    return [*common.node_selector_warnings(selector, "scheduling.nodeSelector")]


def resource_slice_warnings(obj: Object, old: Object | None) -> list[str]:
    name = (obj.get("spec") or {}).get("driver") or ""
    if name == name.lower():
        return []
    return [f'spec.driver: driver names should be lowercase; "{name}" contains uppercase characters']


def _with_warning_limit(check: Warnings) -> Warnings:
    return lambda obj, old: check(obj, old)[:_MAX_WARNINGS]


def webhook_configuration_warnings(obj: Object, old: Object | None) -> list[str]:
    return [
        f"webhooks[{webhook_index}].rules[{rule_index}]: {name} is excluded from admission webhooks; "
        "this rule will have no effect"
        for webhook_index, webhook in enumerate(obj.get("webhooks") or ())
        for rule_index, rule in enumerate(webhook.get("rules") or ())
        for name in _virtual_resources_in(rule)
    ]


def _virtual_resources_in(rule: Object) -> Iterator[str]:
    """Yields the virtual resources that a rule names. A rule with a wildcard is meant for others."""
    groups, resources = (dict.fromkeys(rule.get(field) or ()) for field in ("apiGroups", "resources"))
    if "*" in groups or "*" in resources:
        return
    virtual_groups = {group for group, _ in VIRTUAL_RESOURCES}
    for group in filter(virtual_groups.__contains__, groups):
        yield from (f"{name}.{group}" for name in resources if (group, name) in VIRTUAL_RESOURCES)


_CHECKS: dict[tuple[str, str], Warnings] = {
    ("", "pods"): pods.pod_warnings,
    ("", "podtemplates"): pod_template_warnings,
    ("", "replicationcontrollers"): workload_warnings,
    ("", "endpoints"): endpoints_warnings,
    ("", "resourcequotas"): resource_quota_warnings,
    ("", "secrets"): secret_warnings,
    ("", "services"): service_warnings,
    ("", "nodes"): node_warnings,
    ("", "serviceaccounts"): service_account_warnings,
    ("", "persistentvolumeclaims"): pvc_warnings,
    ("", "persistentvolumes"): pv_warnings,
    ("apps", "deployments"): workload_warnings,
    ("apps", "replicasets"): workload_warnings,
    ("apps", "daemonsets"): daemon_set_warnings,
    ("apps", "statefulsets"): stateful_set_warnings,
    ("batch", "jobs"): job_warnings,
    ("batch", "cronjobs"): cron_job_warnings,
    ("networking.k8s.io", "ingresses"): ingress_warnings,
    ("networking.k8s.io", "networkpolicies"): network_policy_warnings,
    ("discovery.k8s.io", "endpointslices"): endpoint_slice_warnings,
    ("storage.k8s.io", "storageclasses"): storage_class_warnings,
    ("storage.k8s.io", "csistoragecapacities"): csi_storage_capacity_warnings,
    ("storage.k8s.io", "csidrivers"): csi_driver_warnings,
    ("node.k8s.io", "runtimeclasses"): runtime_class_warnings,
    ("resource.k8s.io", "resourceslices"): resource_slice_warnings,
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations"): webhook_configuration_warnings,
    ("admissionregistration.k8s.io", "validatingwebhookconfigurations"): webhook_configuration_warnings,
}

WARNINGS_BY_RESOURCE = {key: _with_warning_limit(check) for key, check in _CHECKS.items()}
STATUS_WARNINGS_BY_RESOURCE = {
    ("", "pods"): pod_status_warnings,
    ("", "services"): _with_warning_limit(load_balancer_status_warnings),
    ("networking.k8s.io", "ingresses"): _with_warning_limit(load_balancer_status_warnings),
}
