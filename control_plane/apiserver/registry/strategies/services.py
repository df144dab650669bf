"""The Service strategy. IP and port allocation is in ``registry.services``.

Source: kubernetes/kubernetes pkg/registry/core/service/strategy.go.
"""

from control_plane.api import validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import core as defaults
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.registry.validation import service_addresses
from control_plane.apiserver.registry.validation import services as validation
from control_plane.apiserver.request import RequestContext


def prepare_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"loadBalancer": {}}


def prepare_update(context: RequestContext, new: Object, old: Object) -> None:
    """Clears the load balancer status when the type changes from LoadBalancer."""
    if (new.get("spec") or {}).get("type") != "LoadBalancer" and (old.get("spec") or {}).get(
        "type"
    ) == "LoadBalancer":
        new["status"] = {**(new.get("status") or {}), "loadBalancer": {}}


def with_reassigned_addresses(new: Object, old: Object) -> Object:
    """Cluster IPs can be replaced one for one. A Service cannot become or stop being headless."""
    new_ips, old_ips = (service_addresses.cluster_ips(obj.get("spec") or {}) for obj in (new, old))
    if (
        not new_ips
        or len(new_ips) != len(old_ips)
        or not all(map(validation_names.parse_ip, new_ips + old_ips))
    ):
        return old
    return {**old, "spec": {**old["spec"], "clusterIP": new_ips[0], "clusterIPs": new_ips}}


def selectable_fields(obj: Object) -> dict[str, str]:
    spec = obj.get("spec") or {}
    return {"spec.clusterIP": spec.get("clusterIP") or "", "spec.type": spec.get("type") or ""}


STRATEGIES = {
    ("", "services"): Strategy(
        default=defaults.default_service,
        prepare_create=(prepare_create,),
        prepare_update=(prepare_update,),
        validate=validation.validate_service,
        validate_update=validation.validate_service_update,
        with_reassigned_addresses=with_reassigned_addresses,
        validate_status=validation.validate_service_status_update,
        check_name=validation_names.name_is_dns_label,
        create_on_update=True,
        fields=selectable_fields,
        field_names=frozenset(("spec.clusterIP", "spec.type")),
        field_error="field label not supported: {}",
    ),
}
