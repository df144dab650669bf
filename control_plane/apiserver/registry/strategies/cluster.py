"""Strategies for the networking, discovery, RBAC, scheduling, coordination and node groups.

Source: kubernetes/kubernetes
pkg/registry/{networking,discovery,rbac,scheduling,coordination,node}/*/strategy.go.
"""

from __future__ import annotations

from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import others as defaults
from control_plane.apiserver.registry.strategy import ALL_METADATA, Strategy, any_path_segment
from control_plane.apiserver.registry.validation import policy, priority_classes, service_cidrs
from control_plane.apiserver.request import RequestContext

_MANAGED_BY = "endpointslice.kubernetes.io/managed-by"


def create_ingress(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"loadBalancer": {}}


def clean_slice(context: RequestContext, new: Object, old: Object | None = None) -> None:
    """Drops ``deprecatedTopology`` unless the endpoints are unchanged."""
    endpoints = new.get("endpoints")
    if endpoints and (old is None or endpoints != old.get("endpoints")):
        new["endpoints"] = [
            {field: value for field, value in endpoint.items() if field != "deprecatedTopology"}
            if "deprecatedTopology" in endpoint
            else endpoint
            for endpoint in endpoints
        ]


def _slice_generation(obj: Object) -> object:
    return obj.get("endpoints"), obj.get("ports"), obj.get("addressType"), obj["metadata"].get("labels")


def ip_address_fields(obj: Object) -> dict[str, str]:
    reference = (obj.get("spec") or {}).get("parentRef") or {}
    return {f"spec.parentRef.{name}": reference.get(name) or "" for name in _PARENT}


_PARENT = ("group", "resource", "namespace", "name")
_NETWORKING = "networking.k8s.io"
_RBAC = "rbac.authorization.k8s.io"

STRATEGIES = {
    (_NETWORKING, "ingresses"): Strategy(
        prepare_create=(create_ingress,),
        validate=service_cidrs.ingress_create,
        validate_update=lambda new, old: service_cidrs.ingress(new),
        generation=True,
    ),
    (_NETWORKING, "ingressclasses"): Strategy(
        default=defaults.ingress_class,
        validate=service_cidrs.ingress_class,
        validate_update=service_cidrs.ingress_class_update,
        generation=True,
    ),
    (_NETWORKING, "networkpolicies"): Strategy(
        default=defaults.network_policy,
        validate=service_cidrs.network_policy,
        validate_update=lambda new, old: service_cidrs.network_policy(new),
        generation=True,
    ),
    (_NETWORKING, "ipaddresses"): Strategy(
        validate=service_cidrs.ip_address,
        validate_update=service_cidrs.ip_address_update,
        check_name=service_cidrs.ip_name,
        fields=ip_address_fields,
    ),
    (_NETWORKING, "servicecidrs"): Strategy(
        validate=service_cidrs.service_cidr,
        validate_update=service_cidrs.service_cidr_update,
        status_keeps=ALL_METADATA,
    ),
    ("discovery.k8s.io", "endpointslices"): Strategy(
        default=defaults.endpoint_slice,
        prepare_create=(clean_slice,),
        prepare_update=(clean_slice,),
        validate=service_cidrs.endpoint_slice,
        validate_update=service_cidrs.endpoint_slice_update,
        generation=True,
        generation_of=_slice_generation,
    ),
    (_RBAC, "roles"): Strategy(
        default=defaults.role,
        validate=policy.role,
        validate_update=lambda new, old: policy.role(new),
        check_name=any_path_segment,
        create_on_update=True,
    ),
    (_RBAC, "clusterroles"): Strategy(
        default=defaults.role,
        validate=policy.cluster_role,
        validate_update=lambda new, old: policy.cluster_role(new),
        check_name=any_path_segment,
        create_on_update=True,
    ),
    (_RBAC, "rolebindings"): Strategy(
        default=defaults.role_binding,
        validate=policy.role_binding,
        validate_update=policy.role_binding_update,
        check_name=any_path_segment,
        create_on_update=True,
    ),
    (_RBAC, "clusterrolebindings"): Strategy(
        default=defaults.role_binding,
        validate=policy.cluster_role_binding,
        validate_update=policy.cluster_role_binding_update,
        check_name=any_path_segment,
        create_on_update=True,
    ),
    ("scheduling.k8s.io", "priorityclasses"): Strategy(
        default=defaults.priority_class,
        validate=priority_classes.priority_class,
        validate_update=priority_classes.priority_class_update,
        generation=True,
        generation_of=lambda obj: None,
    ),
    ("coordination.k8s.io", "leases"): Strategy(
        validate=policy.lease,
        validate_update=lambda new, old: policy.lease(new),
        create_on_update=True,
        unconditional_update=False,
    ),
    ("node.k8s.io", "runtimeclasses"): Strategy(
        validate=policy.runtime_class,
        validate_update=policy.runtime_class_update,
        create_on_update=True,
        unconditional_update=False,
    ),
}
