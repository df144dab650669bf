"""The temporary Services that serve the old cluster IPs of moved Services until the pods have restarted."""

import ipaddress
from collections.abc import Sequence

from control_plane.api import address_reassignment, meta
from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import ENDPOINT_SLICES, SERVICES
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.config import families

LABEL = "kubeforge.io/old-cluster-ip"
_MOVED_TO = "kubeforge.io/moved-to"
SERVICE_NAME_LABEL = "kubernetes.io/service-name"
_SLICE_MANAGER_LABEL = "endpointslice.kubernetes.io/managed-by"
_SLICE_CONTROLLER = "endpointslice-controller.k8s.io"
_COPIED_FIELDS = (
    *("selector", "publishNotReadyAddresses"),
    *("sessionAffinity", "sessionAffinityConfig", "internalTrafficPolicy", "trafficDistribution"),
)


def cluster_ips(spec: Object) -> list[families.Address]:
    return [ipaddress.ip_address(text) for text in spec.get("clusterIPs") or () if text != "None"]


def with_cluster_ips(spec: Object, addresses: Sequence[families.Address]) -> Object:
    return {**spec, "clusterIP": str(addresses[0]), "clusterIPs": list(map(str, addresses))}


def without_node_ports(spec: Object) -> list[Object]:
    return [
        {key: value for key, value in port.items() if key != "nodePort"} for port in spec.get("ports") or ()
    ]


def is_alias(service: Object) -> bool:
    is_named = meta.name_of(service).startswith(address_reassignment.ALIAS_PREFIX)
    return is_named and LABEL in meta.labels_of(service)


def build(key: meta.ObjectKey, spec: Object, addresses: Sequence[families.Address], name: str = "") -> Object:
    """Return an alias with `addresses` for the Service that has this key and spec."""
    alias_spec = {
        **{field: spec[field] for field in _COPIED_FIELDS if field in spec},
        "type": "ClusterIP",
        "ipFamilies": [f"IPv{address.version}" for address in addresses],
        "ipFamilyPolicy": "RequireDualStack" if addresses[1:] else "SingleStack",
        "ports": without_node_ports(spec),
    }
    name = name or address_reassignment.alias_names(key.name)[0]
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "namespace": key.namespace, "labels": {LABEL: key.name}},
        "spec": with_cluster_ips(alias_spec, addresses),
    }


def copy_slice(endpoint_slice: Object, alias: Object, number: int) -> Object:
    """Return an EndpointSlice for the alias of a Service without a selector."""
    name, uid = meta.name_of(alias), meta.uid_of(alias)
    return {
        "apiVersion": ENDPOINT_SLICES.api_version,
        "kind": ENDPOINT_SLICES.kind,
        "metadata": {
            # The garbage collector may not have deleted the copies of an earlier alias yet.
            "name": f"{name}-{uid[:8]}-{number}",
            "namespace": meta.namespace_of(alias),
            "labels": {SERVICE_NAME_LABEL: name, _SLICE_MANAGER_LABEL: "kubeforge.io"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": name, "uid": uid}],
        },
        **{field: endpoint_slice.get(field) for field in ("addressType", "endpoints", "ports")},
    }


async def find(api: rest.Client, key: meta.ObjectKey) -> list[Object]:
    """Return a Service's aliases, the older one first."""
    items = (await api.list(SERVICES, key.namespace, label_selector=f"{LABEL}={key.name}")).items
    return [item for item in items if meta.name_of(item) in address_reassignment.alias_names(key.name)]


async def ensure(
    api: rest.Client, key: meta.ObjectKey, spec: Object, addresses: Sequence[families.Address]
) -> Object:
    """Return an alias with these addresses, which our API server lets it share with the Service."""
    aliases = await find(api, key)
    alias = next((item for item in aliases if cluster_ips(item["spec"]) == list(addresses)), None)
    if alias is None:
        first_name, second_name = address_reassignment.alias_names(key.name)
        if aliases[1:]:
            await delete(api, aliases[1])
        name = second_name if first_name in map(meta.name_of, aliases) else first_name
        body = build(key, spec, addresses, name)
        alias = await api.create(SERVICES, body, params=address_reassignment.PARAMETERS)
    for number, endpoint_slice in enumerate(() if spec.get("selector") else await _slices(api, key)):
        body = copy_slice(endpoint_slice, alias, number)
        await api.patch(
            ENDPOINT_SLICES,
            meta.name_of(body),
            body,
            key.namespace,
            patch_type=rest.APPLY,
            field_manager=api_session.FIELD_MANAGER,
            force=True,
        )
    return alias


async def can_take_over(api: rest.Client, service: Object, alias: Object) -> bool:
    """Return whether the alias has a ready endpoint in each of its IP families in which the Service has."""

    async def ready_families(item: Object) -> set[str]:
        return {
            endpoint_slice["addressType"]
            for endpoint_slice in await _slices(api, meta.key_of(item))
            if meta.labels_of(endpoint_slice).get(_SLICE_MANAGER_LABEL) == _SLICE_CONTROLLER
            for endpoint in endpoint_slice.get("endpoints") or ()
            if (endpoint.get("conditions") or {}).get("ready") is not False
        }

    if not service["spec"].get("selector") or service["spec"]["selector"] != alias["spec"].get("selector"):
        return True
    return await ready_families(service) & set(alias["spec"]["ipFamilies"]) <= await ready_families(alias)


async def note_move(api: rest.Client, alias: Object, addresses: Sequence[families.Address]) -> None:
    """Say where the Service is now. A third-party proxy that ignored the duplicate also reads it again."""
    patch = {"metadata": {"annotations": {_MOVED_TO: ",".join(map(str, addresses))}}}
    await api.patch(SERVICES, meta.name_of(alias), patch, meta.namespace_of(alias))


async def _slices(api: rest.Client, key: meta.ObjectKey) -> list[Object]:
    selector = f"{SERVICE_NAME_LABEL}={key.name}"
    return (await api.list(ENDPOINT_SLICES, key.namespace, label_selector=selector)).items


async def delete(api: rest.Client, alias: Object) -> None:
    """Delete an alias. The garbage collector deletes its EndpointSlices."""
    try:
        await api.delete(SERVICES, meta.name_of(alias), meta.namespace_of(alias), uid=meta.uid_of(alias))
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
