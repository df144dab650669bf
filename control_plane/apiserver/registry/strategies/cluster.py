"""Strategies for the networking, discovery, RBAC, scheduling, coordination and node groups.

Source: kubernetes/kubernetes
pkg/registry/{networking,discovery,rbac,scheduling,coordination,node}/*/strategy.go.
"""

from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import others as defaults
from control_plane.apiserver.registry.strategy import ALL_METADATA, Strategy, validate_path_segment_name
from control_plane.apiserver.registry.validation import policy, priority_classes, service_cidrs
from control_plane.apiserver.request import RequestContext

_MANAGED_BY = "endpointslice.kubernetes.io/managed-by"


def prepare_ingress_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"loadBalancer": {}}


def drop_deprecated_topology(context: RequestContext, new: Object, old: Object | None = None) -> None:
    """Drops ``deprecatedTopology`` unless the endpoints are unchanged."""
    endpoints = new.get("endpoints")
    if endpoints and (old is None or endpoints != old.get("endpoints")):
        new["endpoints"] = [
            {field: value for field, value in endpoint.items() if field != "deprecatedTopology"}
            if "deprecatedTopology" in endpoint
            else endpoint
            for endpoint in endpoints
        ]


def _endpoint_slice_generation_fields(obj: Object) -> object:
    return obj.get("endpoints"), obj.get("ports"), obj.get("addressType"), obj["metadata"].get("labels")


def ip_address_selectable_fields(obj: Object) -> dict[str, str]:
    reference = (obj.get("spec") or {}).get("parentRef") or {}
    return {f"spec.parentRef.{name}": reference.get(name) or "" for name in _PARENT_REF_FIELDS}


_PARENT_REF_FIELDS = ("group", "resource", "namespace", "name")
_NETWORKING = "networking.k8s.io"
_RBAC = "rbac.authorization.k8s.io"

STRATEGIES = {
    (_NETWORKING, "ingresses"): Strategy(
        prepare_create=(prepare_ingress_create,),
        validate=service_cidrs.validate_ingress_create,
        validate_update=lambda new, old: service_cidrs.validate_ingress(new),
        generation=True,
    ),
    (_NETWORKING, "ingressclasses"): Strategy(
        default=defaults.default_ingress_class,
        validate=service_cidrs.validate_ingress_class,
        validate_update=service_cidrs.validate_ingress_class_update,
        generation=True,
    ),
    (_NETWORKING, "networkpolicies"): Strategy(
        default=defaults.default_network_policy,
        validate=service_cidrs.validate_network_policy,
        validate_update=lambda new, old: service_cidrs.validate_network_policy(new),
        generation=True,
    ),
    (_NETWORKING, "ipaddresses"): Strategy(
        validate=service_cidrs.validate_ip_address,
        validate_update=service_cidrs.validate_ip_address_update,
        check_name=service_cidrs.validate_ip_address_name,
        fields=ip_address_selectable_fields,
    ),
    (_NETWORKING, "servicecidrs"): Strategy(
        validate=service_cidrs.validate_service_cidr,
        validate_update=service_cidrs.validate_service_cidr_update,
        status_keeps=ALL_METADATA,
    ),
    ("discovery.k8s.io", "endpointslices"): Strategy(
        default=defaults.default_endpoint_slice,
        prepare_create=(drop_deprecated_topology,),
        prepare_update=(drop_deprecated_topology,),
        validate=service_cidrs.validate_endpoint_slice,
        validate_update=service_cidrs.validate_endpoint_slice_update,
        generation=True,
        generation_of=_endpoint_slice_generation_fields,
    ),
    (_RBAC, "roles"): Strategy(
        default=defaults.default_role,
        validate=policy.validate_role,
        validate_update=lambda new, old: policy.validate_role(new),
        check_name=validate_path_segment_name,
        create_on_update=True,
    ),
    (_RBAC, "clusterroles"): Strategy(
        default=defaults.default_role,
        validate=policy.validate_cluster_role,
        validate_update=lambda new, old: policy.validate_cluster_role(new),
        check_name=validate_path_segment_name,
        create_on_update=True,
    ),
    (_RBAC, "rolebindings"): Strategy(
        default=defaults.default_role_binding,
        validate=policy.validate_role_binding,
        validate_update=policy.validate_role_binding_update,
        check_name=validate_path_segment_name,
        create_on_update=True,
    ),
    (_RBAC, "clusterrolebindings"): Strategy(
        default=defaults.default_role_binding,
        validate=policy.validate_cluster_role_binding,
        validate_update=policy.validate_cluster_role_binding_update,
        check_name=validate_path_segment_name,
        create_on_update=True,
    ),
    ("scheduling.k8s.io", "priorityclasses"): Strategy(
        default=defaults.default_priority_class,
        validate=priority_classes.validate_priority_class,
        validate_update=priority_classes.validate_priority_class_update,
        generation=True,
        generation_of=lambda obj: None,
    ),
    ("coordination.k8s.io", "leases"): Strategy(
        validate=policy.validate_lease,
        validate_update=lambda new, old: policy.validate_lease(new),
        create_on_update=True,
        unconditional_update=False,
    ),
    ("node.k8s.io", "runtimeclasses"): Strategy(
        validate=policy.validate_runtime_class,
        validate_update=policy.validate_runtime_class_update,
        create_on_update=True,
        unconditional_update=False,
    ),
}
