"""Warnings about everything besides pods.

Source: kubernetes/kubernetes pkg/api/{service,job,persistentvolume,persistentvolumeclaim,storage,node}, and
WarningsOnCreate and WarningsOnUpdate of pkg/registry/*/*/strategy.go.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from control_plane.api import meta, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.warnings import common, key_pairs, pods

Warnings = Callable[[Object, Object | None], list[str]]
#: Responses have room for 4096 characters of warnings.
_MAX_WARNINGS = 256
_LEADING_ZERO = re.compile(r"\.0\d")
_SLICE_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")
_CLASS_ANNOTATION = "volume.beta.kubernetes.io/storage-class"
_CLASS_TEXT = 'deprecated since v1.8; use "storageClassName" attribute instead'


def _changed(obj: Object, old: Object | None) -> bool:
    """Whether the object is new or its generation changed."""
    generations = [((o or {}).get("metadata") or {}).get("generation") for o in (obj, old)]
    return old is None or generations[0] != generations[1]


def _template(obj: Object) -> Object | None:
    found: Object | None = (obj.get("spec") or {}).get("template")
    return found


def workload(obj: Object, old: Object | None) -> list[str]:
    """Returns the warnings for a Deployment, ReplicaSet or ReplicationController."""
    if not _changed(obj, old):
        return []
    names = common.of_name(obj) if old is None else iter(())
    return [*names, *pods.template(_template(obj), "spec.template")]


def daemon_set(obj: Object, old: Object | None) -> list[str]:
    is_new = old is None or _template(obj) != _template(old)
    return [*pods.template(_template(obj), "spec.template")] if is_new else []


def stateful_set(obj: Object, old: Object | None) -> list[str]:
    found = [*pods.template(_template(obj), "spec.template")] if _changed(obj, old) else []
    spec = obj.get("spec") or {}
    for index, claim in enumerate(spec.get("volumeClaimTemplates") or ()):
        base = f"spec.volumeClaimTemplates[{index}]"
        found += pods.claim_spec(claim.get("spec") or {}, base if old is None else f"{base}.Spec")
    if (spec.get("revisionHistoryLimit") or 0) < 0:
        found.append(
            "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is "
            "recommended"
        )
    return found


def _job_spec(spec: Object, path: str) -> Iterator[str]:
    many = (spec.get("completions") or 0) > 100_000 and (spec.get("parallelism") or 0) > 10_000
    if spec.get("completionMode") == "Indexed" and many:
        yield (
            f"{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher "
            "than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes "
            "fail"
        )
    yield from pods.template(spec.get("template"), f"{path}.template")


def job(obj: Object, old: Object | None) -> list[str]:
    names = common.of_name(obj) if old is None else iter(())
    return [*names, *_job_spec(obj.get("spec") or {}, "spec")] if _changed(obj, old) else []


def cron_job(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    found = [*common.of_name(obj)] if old is None else []
    if _changed(obj, old):
        found += _job_spec((spec.get("jobTemplate") or {}).get("spec") or {}, "spec.jobTemplate.spec")
    if "TZ" in (spec.get("schedule") or ""):
        found.append(
            "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see "
            "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
        )
    return found


def pod_template(obj: Object, old: Object | None) -> list[str]:
    return [*pods.template(obj.get("template"), "template")] if _changed(obj, old) else []


def service(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    found = []
    annotations = (obj.get("metadata") or {}).get("annotations") or {}
    if "service.kubernetes.io/topology-aware-hints" in annotations:
        found.append(
            "annotation service.kubernetes.io/topology-aware-hints is deprecated, please use "
            "service.kubernetes.io/topology-mode instead"
        )
    headless = spec.get("type") == "ClusterIP" and spec.get("clusterIP") == "None"
    external, is_name = spec.get("externalIPs"), spec.get("type") == "ExternalName"
    if not headless:
        for index, text in enumerate(spec.get("clusterIPs") or ()):
            found += common.of_ip(text, f"spec.clusterIPs[{index}]")
    else:
        if spec.get("loadBalancerIP"):
            found.append("spec.loadBalancerIP is ignored for headless services")
        if external:
            found.append("spec.externalIPs is ignored for headless services")
        if spec.get("sessionAffinity") != "None":
            found.append("spec.SessionAffinity is ignored for headless services")
    for index, text in enumerate(external or ()):
        found += common.of_ip(text, f"spec.externalIPs[{index}]")
    if external and not headless and not is_name:
        found.append("spec.externalIPs is deprecated and may no longer be implemented in some clusters")
    if spec.get("loadBalancerIP"):
        found += common.of_ip(spec["loadBalancerIP"], "spec.loadBalancerIP")
    for index, text in enumerate(spec.get("loadBalancerSourceRanges") or ()):
        found += common.of_cidr(text, f"spec.loadBalancerSourceRanges[{index}]")
    if is_name and external:
        found.append('spec.externalIPs is ignored when spec.type is "ExternalName"')
    if not is_name and spec.get("externalName"):
        found.append('spec.externalName is ignored when spec.type is not "ExternalName"')
    if spec.get("trafficDistribution") == "PreferClose":
        found.append('spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone"')
    return found


def secret(obj: Object, old: Object | None) -> list[str]:
    """Warns about an unusable key pair in a TLS Secret."""
    if obj.get("type") != "kubernetes.io/tls":
        return []
    data = obj.get("data") or {}
    problem = key_pairs.problem(data.get("tls.crt") or "", data.get("tls.key") or "")
    return [problem] if problem else []


def claim(obj: Object, old: Object | None) -> list[str]:
    return [*_class_annotation(obj), *pods.claim_spec(obj.get("spec") or {}, "spec")]


def _class_annotation(obj: Object) -> Iterator[str]:
    if _CLASS_ANNOTATION in ((obj.get("metadata") or {}).get("annotations") or {}):
        yield f"metadata.annotations[{_CLASS_ANNOTATION}]: {_CLASS_TEXT}"


_OLD_VOLUMES = ("cephfs", "photonPersistentDisk", "scaleIO", "storageos", "glusterfs", "rbd")


def volume(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    found = [*_class_annotation(obj)]
    options = "volume.beta.kubernetes.io/mount-options"
    if options in ((obj.get("metadata") or {}).get("annotations") or {}):
        text = 'deprecated since v1.31; use "mountOptions" attribute instead'
        found.append(f"metadata.annotations[{options}]: {text}")
    if spec.get("persistentVolumeReclaimPolicy") == "Recycle":
        found.append(
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the "
            "recommended approach is to use dynamic provisioning."
        )
    for index, term in enumerate(
        ((spec.get("nodeAffinity") or {}).get("required") or {}).get("nodeSelectorTerms") or ()
    ):
        found += common.of_node_term(term, f"spec.nodeAffinity.required.nodeSelectorTerms[{index}]")
    for kind in _OLD_VOLUMES:
        if spec.get(kind) is not None:
            found.append(f"spec.{'storageOS' if kind == 'storageos' else kind}: {pods.VOLUMES[kind]}")
    return found


def storage_class(obj: Object, old: Object | None) -> list[str]:
    found: list[str] = []
    for index, term in enumerate(obj.get("allowedTopologies") or ()):
        for number, expression in enumerate(term.get("matchLabelExpressions") or ()):
            path = f"allowedTopologies[{index}].matchLabelExpressions[{number}].key"
            found += common.of_label(expression.get("key") or "", path)
    return found


def storage_capacity(obj: Object, old: Object | None) -> list[str]:
    selector = obj.get("nodeTopology") or {}
    found = [*common.of_node_selector(selector.get("matchLabels"), "nodeTopology.matchLabels")]
    for index, expression in enumerate(selector.get("matchExpressions") or ()):
        found += common.of_label(expression.get("key") or "", f"nodeTopology.matchExpressions[{index}].key")
    return found


def driver(obj: Object, old: Object | None) -> list[str]:
    spec, before = obj.get("spec") or {}, (old or {}).get("spec") or {}
    requests = spec.get("tokenRequests")
    if not requests or spec.get("serviceAccountTokenInSecrets") is not None:
        return []
    if requests == before.get("tokenRequests"):
        return []
    return [
        "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent "
        "possible logging of tokens in volume attributes"
    ]


def node(obj: Object, old: Object | None) -> list[str]:
    spec = obj.get("spec") or {}
    found = []
    if spec.get("configSource") is not None:
        found.append("spec.configSource: the feature is removed")
    if spec.get("externalID"):
        found.append("spec.externalID: this field is deprecated, and is unused by Kubernetes")
    for index, text in enumerate(spec.get("podCIDRs") or ()):
        found += common.of_cidr(text, f"spec.podCIDRs[{index}]")
    return found


def service_account(obj: Object, old: Object | None) -> list[str]:
    key = "kubernetes.io/enforce-mountable-secrets"
    after = ((obj.get("metadata") or {}).get("annotations") or {}).get(key)
    before = (((old or {}).get("metadata") or {}).get("annotations") or {}).get(key)
    if after is None or before is not None:
        return []
    text = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
    return [f"metadata.annotations[{key}]: {text}"]


def ingress(obj: Object, old: Object | None) -> list[str]:
    key = "kubernetes.io/ingress.class"
    has_class_name = (obj.get("spec") or {}).get("ingressClassName") is not None
    if key in meta.annotations_of(obj) and old is None and not has_class_name:
        return [f"annotation \"{key}\" is deprecated, please use 'spec.ingressClassName' instead"]
    return []


def network_policy(obj: Object, old: Object | None) -> list[str]:
    found: list[str] = []
    spec = obj.get("spec") or {}
    for direction, peers in (("ingress", "from"), ("egress", "to")):
        for index, rule in enumerate(spec.get(direction) or ()):
            for number, peer in enumerate(rule.get(peers) or ()):
                block, base = peer.get("ipBlock"), f"spec.{direction}[{index}].{peers}[{number}].ipBlock"
                if block:
                    found += common.of_cidr(block.get("cidr") or "", f"{base}.cidr")
                    for place, text in enumerate(block.get("except") or ()):
                        found += common.of_cidr(text, f"{base}.except[{place}]")
    return found


def endpoint_slice(obj: Object, old: Object | None) -> list[str]:
    if obj.get("addressType") == "FQDN":
        return ["spec.addressType: FQDN endpoints are deprecated"] if old is None else []
    if meta.labels_of(obj).get("endpointslice.kubernetes.io/managed-by") in _SLICE_CONTROLLERS:
        return []
    return [
        warning
        for index, endpoint in enumerate(obj.get("endpoints") or ())
        for number, address in enumerate(endpoint.get("addresses") or ())
        for warning in _of_ip(address, f"endpoints[{index}].addresses[{number}]")
    ]


def endpoints(obj: Object, old: Object | None) -> list[str]:
    if meta.labels_of(obj).get("endpoints.kubernetes.io/managed-by") == "endpoint-controller":
        return []
    return [
        warning
        for index, subset in enumerate(obj.get("subsets") or ())
        for field in ("addresses", "notReadyAddresses")
        for warning in _of_ips(subset.get(field), f"subsets[{index}].{field}[{{}}].ip")
    ]


def pod_status(obj: Object, old: Object | None) -> list[str]:
    status = obj.get("status") or {}
    return [
        *_of_ips(status.get("podIPs"), "status.podIPs[{}].ip"),
        *_of_ips(status.get("hostIPs"), "status.hostIPs[{}].ip"),
    ]


def load_balancer_status(obj: Object, old: Object | None) -> list[str]:
    load_balancer = (obj.get("status") or {}).get("loadBalancer") or {}
    return [*_of_ips(load_balancer.get("ingress"), "status.loadBalancer.ingress[{}]")]


def _of_ips(items: list[Object] | None, path_format: str) -> Iterator[str]:
    for index, item in enumerate(items or ()):
        yield from _of_ip(item.get("ip") or "", path_format.format(index))


def _of_ip(address: str, path: str) -> Iterator[str]:
    """Like ``common.of_ip``, but does not parse an IPv4 address that is plainly canonical."""
    if ":" in address or address.startswith("0") or _LEADING_ZERO.search(address):
        yield from common.of_ip(address, path)


def resource_quota(obj: Object, old: Object | None) -> list[str]:
    hard = (obj.get("spec") or {}).get("hard") or {}
    found = []
    for resource in ("cpu", "memory", "storage", "ephemeral-storage") if old is None else ():
        request, limit = f"requests.{resource}", f"limits.{resource}"
        if request not in hard and resource in ("cpu", "memory"):
            request = resource
        if request in hard and limit in hard and quantity.compare(hard[request], hard[limit]) > 0:
            found.append(
                f"ResourceQuota {request} ({hard[request]}) should be less than {limit} ({hard[limit]})"
            )
    return found


def runtime_class(obj: Object, old: Object | None) -> list[str]:
    selector = (obj.get("scheduling") or {}).get("nodeSelector")
    return [*common.of_node_selector(selector, "scheduling.nodeSelector")]


def resource_slice(obj: Object, old: Object | None) -> list[str]:
    name = (obj.get("spec") or {}).get("driver") or ""
    if name == name.lower():
        return []
    return [f'spec.driver: driver names should be lowercase; "{name}" contains uppercase characters']


def _bounded(check: Warnings) -> Warnings:
    return lambda obj, old: check(obj, old)[:_MAX_WARNINGS]


_CHECKS: dict[tuple[str, str], Warnings] = {
    ("", "pods"): pods.pod,
    ("", "podtemplates"): pod_template,
    ("", "replicationcontrollers"): workload,
    ("", "endpoints"): endpoints,
    ("", "resourcequotas"): resource_quota,
    ("", "secrets"): secret,
    ("", "services"): service,
    ("", "nodes"): node,
    ("", "serviceaccounts"): service_account,
    ("", "persistentvolumeclaims"): claim,
    ("", "persistentvolumes"): volume,
    ("apps", "deployments"): workload,
    ("apps", "replicasets"): workload,
    ("apps", "daemonsets"): daemon_set,
    ("apps", "statefulsets"): stateful_set,
    ("batch", "jobs"): job,
    ("batch", "cronjobs"): cron_job,
    ("networking.k8s.io", "ingresses"): ingress,
    ("networking.k8s.io", "networkpolicies"): network_policy,
    ("discovery.k8s.io", "endpointslices"): endpoint_slice,
    ("storage.k8s.io", "storageclasses"): storage_class,
    ("storage.k8s.io", "csistoragecapacities"): storage_capacity,
    ("storage.k8s.io", "csidrivers"): driver,
    ("node.k8s.io", "runtimeclasses"): runtime_class,
    ("resource.k8s.io", "resourceslices"): resource_slice,
}

TABLE = {key: _bounded(check) for key, check in _CHECKS.items()}
STATUS_TABLE = {
    ("", "pods"): pod_status,
    ("", "services"): _bounded(load_balancer_status),
    ("networking.k8s.io", "ingresses"): _bounded(load_balancer_status),
}
