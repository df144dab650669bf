"""Moves the Services of a backup from before a change of `service_cidr` to the present range. No I/O.

They get the addresses that the change would have given them. The API server recreates the default ServiceCIDR
and the IPAddresses when it starts.
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.config import families
from kubeforge.objects.service_ips import aliases, targets
from kubeforge.objects.service_ips.aliases import cluster_ips

SERVICES, SLICES, RANGES = "/registry/services/specs/", "/registry/endpointslices/", "/registry/servicecidrs/"
PREFIXES = (SERVICES, SLICES, RANGES)
_ADDRESSES = "/registry/ipaddresses/"
_DEFAULT_RANGE = f"{RANGES}kubernetes"


class Ranges(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's `service_cidr`, the other ranges that Services may stay in, and fixed addresses.

    With `keeps_old_ips`, a change is under way, and some pods and kubelets still know the old addresses.
    `external_dns` is the address at which pods expect a Service of the user's.
    """

    service_cidr: families.Networks
    kept: tuple[families.Network, ...] = ()
    fixed: Mapping[meta.ObjectKey, families.Address] = {}
    keeps_old_ips: bool = False
    external_dns: families.Address | None = None


def adapt(objects: Mapping[str, Object], ranges: Ranges) -> tuple[dict[str, Object | None], list[str]]:
    """Return the entries to replace or delete, and notes. `objects` are those below `PREFIXES`, by key.

    Raises: errors.VerifyError if the range is too small.
    """
    if _DEFAULT_RANGE not in objects:
        return {}, []
    old, new = families.parse(",".join(objects[_DEFAULT_RANGE]["spec"]["cidrs"])), ranges.service_cidr
    if old.ip_versions != new.ip_versions[: len(old.ip_versions)]:
        return {}, []
    target = targets.Target(old=old, new=new, kept=ranges.kept, fixed=ranges.fixed)
    services = {key: obj for key, obj in objects.items() if key.startswith(SERVICES)}
    changes: dict[str, Object | None] = {}
    if old.all_networks != new.all_networks[: len(old.all_networks)]:
        changes[_DEFAULT_RANGE] = None
    moving = {
        key: service
        for key, service in services.items()
        if not aliases.is_alias(service) and target.outdated_ips(meta.key_of(service), service["spec"])
    }
    if moving or not ranges.keeps_old_ips:
        for key, alias in list(services.items()):
            if aliases.is_alias(alias) and (not ranges.keeps_old_ips or _owner_key(alias) in moving):
                changes |= dict.fromkeys([key, *_address_keys(services.pop(key)["spec"])])
    used = {address for service in services.values() for address in cluster_ips(service["spec"])}
    # In the order of the change itself, which decides if a Service cannot keep its position.
    for key, service in sorted(moving.items()):
        name, spec = meta.key_of(service), service["spec"]
        addresses = target.new_ips(name, spec, used)
        used |= set(addresses)
        changes |= dict.fromkeys(_address_keys(spec))
        changes[key] = {**service, "spec": aliases.with_cluster_ips(spec, addresses)}
        if ranges.keeps_old_ips:
            changes |= dict(_alias_entries(service, target.outdated_ips(name, spec), objects))
    note = (
        f"the backup is from before a change of service_cidr, so {len(moving)} Services get new cluster IPs"
    )
    notes, name_server = [note] if moving else [], ranges.external_dns
    if moving and name_server and name_server in new and name_server not in used:
        notes.append(
            f"no Service has dns.address {name_server}; recreate your DNS Service with that clusterIP"
        )
    return changes, notes


def _owner_key(alias: Object) -> str:
    return f"{SERVICES}{meta.namespace_of(alias)}/{meta.labels_of(alias)[aliases.LABEL]}"


def _address_keys(spec: Object) -> list[str]:
    return [f"{_ADDRESSES}{address}" for address in cluster_ips(spec)]


def _alias_entries(
    service: Object, addresses: Sequence[families.Address], objects: Mapping[str, Object]
) -> Iterator[tuple[str, Object]]:
    def as_stored(obj: Object) -> Object:
        return meta.with_metadata(
            obj, uid=meta.new_uid(), creationTimestamp=service["metadata"].get("creationTimestamp")
        )

    key = meta.key_of(service)
    alias = as_stored(aliases.build(key, service["spec"], addresses))
    yield f"{SERVICES}{meta.key_of(alias)}", alias
    slices = (
        obj
        for path, obj in (() if service["spec"].get("selector") else objects.items())
        if path.startswith(f"{SLICES}{key.namespace}/")
        and meta.labels_of(obj).get(aliases.SERVICE_NAME_LABEL) == key.name
    )
    for number, endpoint_slice in enumerate(slices):
        copy = as_stored(aliases.copy_slice(endpoint_slice, alias, number))
        yield f"{SLICES}{meta.key_of(copy)}", copy
