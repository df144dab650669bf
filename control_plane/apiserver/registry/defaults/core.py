"""Defaults of the core group besides pods.

Source: kubernetes/kubernetes pkg/apis/core/v1/defaults.go.
"""

from base64 import b64encode

from control_plane.api import pod_defaults as pods
from control_plane.api.meta import Object

EXTERNAL_TYPES = ("NodePort", "LoadBalancer")


def default_service(obj: Object) -> None:
    spec = obj.setdefault("spec", {})
    if not spec.get("sessionAffinity"):
        spec["sessionAffinity"] = "None"
    if spec["sessionAffinity"] == "None":
        spec.pop("sessionAffinityConfig", None)
    elif spec["sessionAffinity"] == "ClientIP":
        config = spec.get("sessionAffinityConfig") or {}
        if (config.get("clientIP") or {}).get("timeoutSeconds") is None:
            spec["sessionAffinityConfig"] = {"clientIP": {"timeoutSeconds": 10800}}
    service_type = spec.get("type")
    if not service_type:
        service_type = spec["type"] = "ClusterIP"
    for port in spec.get("ports") or ():
        if not port.get("protocol"):
            port["protocol"] = "TCP"
        if port.get("targetPort") in (None, 0, "") and "port" in port:
            port["targetPort"] = port["port"]
    is_external = service_type in EXTERNAL_TYPES or (service_type == "ClusterIP" and spec.get("externalIPs"))
    if is_external and not spec.get("externalTrafficPolicy"):
        spec["externalTrafficPolicy"] = "Cluster"
    if spec.get("internalTrafficPolicy") is None and service_type in (
        "NodePort",
        "LoadBalancer",
        "ClusterIP",
    ):
        spec["internalTrafficPolicy"] = "Cluster"
    if service_type == "ExternalName" and spec.get("internalTrafficPolicy") in ("Cluster", "Local"):
        del spec["internalTrafficPolicy"]  # It remains from the previous Service type.
    if service_type == "LoadBalancer":
        if spec.get("allocateLoadBalancerNodePorts") is None:
            spec["allocateLoadBalancerNodePorts"] = True
        lb_status = (obj.get("status") or {}).get("loadBalancer") or {}
        for ingress in lb_status.get("ingress") or ():
            if ingress.get("ip") and ingress.get("ipMode") is None:
                ingress["ipMode"] = "VIP"


def default_replication_controller(obj: Object) -> None:
    spec = obj.setdefault("spec", {})
    if spec.get("replicas") is None:
        spec["replicas"] = 1
    pods.default_workload_template(spec, optional=True)
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    if labels:
        if not spec.get("selector"):
            spec["selector"] = dict(labels)
        metadata = obj.setdefault("metadata", {})
        if not metadata.get("labels"):
            metadata["labels"] = dict(labels)


def default_secret(obj: Object) -> None:
    if not obj.get("type"):
        obj["type"] = "Opaque"
    string_data = obj.pop("stringData", None)
    if string_data:
        # stringData is write-only, and overrides the same keys in data.
        data = obj["data"] = dict(obj.get("data") or {})
        for key, text in string_data.items():
            data[key] = b64encode(text.encode()).decode()


def default_persistent_volume(obj: Object) -> None:
    spec = obj.setdefault("spec", {})
    if not spec.get("persistentVolumeReclaimPolicy"):
        spec["persistentVolumeReclaimPolicy"] = "Retain"
    if spec.get("volumeMode") is None:
        spec["volumeMode"] = "Filesystem"
    pods.round_resources(spec.get("capacity"))
    status = obj.setdefault("status", {})
    if not status.get("phase"):
        status["phase"] = "Pending"
    for name, set_defaults in pods.SOURCE_DEFAULTS.items():
        source = spec.get(name)
        if source is not None:
            set_defaults(source)


def default_pvc(obj: Object) -> None:
    pods.default_pvc_spec(obj.setdefault("spec", {}))
    status = obj.setdefault("status", {})
    if not status.get("phase"):
        status["phase"] = "Pending"


def default_endpoints(obj: Object) -> None:
    for subset in obj.get("subsets") or ():
        for port in subset.get("ports") or ():
            if not port.get("protocol"):
                port["protocol"] = "TCP"


def default_namespace(obj: Object) -> None:
    metadata = obj.setdefault("metadata", {})
    name = metadata.get("name")
    if name:
        labels = metadata.get("labels") or {}
        if labels.get("kubernetes.io/metadata.name") != name:
            metadata["labels"] = {**labels, "kubernetes.io/metadata.name": name}
    if obj.get("spec") is None:
        obj["spec"] = {}
    status = obj.setdefault("status", {})
    if not status.get("phase"):
        status["phase"] = "Active"


def default_node(obj: Object) -> None:
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    # Keep both fields in sync for clients that know only one. podCIDR wins a conflict.
    pod_cidr, ranges = spec.get("podCIDR"), spec.get("podCIDRs")
    if pod_cidr and pod_cidr != (ranges or [""])[0]:
        spec["podCIDRs"] = [pod_cidr]
    elif ranges and not pod_cidr:
        spec["podCIDR"] = ranges[0]
    status = obj.setdefault("status", {})
    capacity = status.get("capacity")
    if capacity and status.get("allocatable") is None:
        status["allocatable"] = dict(capacity)
    pods.round_resources(status.get("capacity"))
    pods.round_resources(status.get("allocatable"))


def default_limit_range(obj: Object) -> None:
    for item in (obj.get("spec") or {}).get("limits") or ():
        for field in ("max", "min", "default", "defaultRequest", "maxLimitRequestRatio"):
            pods.round_resources(item.get(field))
        if item.get("type") != "Container":
            continue
        default = item.setdefault("default", {})
        request = item.setdefault("defaultRequest", {})
        for name, amount in (item.get("max") or {}).items():
            default.setdefault(name, amount)
        for name, amount in default.items():
            request.setdefault(name, amount)
        for name, amount in (item.get("min") or {}).items():
            request.setdefault(name, amount)
        for field in ("default", "defaultRequest"):
            if not item[field]:
                del item[field]


def default_resource_quota(obj: Object) -> None:
    pods.round_resources((obj.get("spec") or {}).get("hard"))
    pods.round_resources((obj.get("status") or {}).get("hard"))
    pods.round_resources((obj.get("status") or {}).get("used"))


def default_event(obj: Object) -> None:
    """Adds empty ``involvedObject`` and ``source`` fields, which upstream always serializes."""
    obj.setdefault("involvedObject", {})
    obj.setdefault("source", {})
