"""Changes `service_cidr`, and the address of cluster DNS within it.

Source: https://kubernetes.io/docs/tasks/network/reconfigure-default-service-ip-ranges/
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import load_balancer_annotations, meta, selectors
from control_plane.api.meta import Object
from control_plane.api.resources import NAMESPACES, PODS, SERVICE_CIDRS, SERVICES, GroupVersionResource
from control_plane.client import rest
from kubeforge import errors
from kubeforge.config import dns, families
from kubeforge.inventory import model
from kubeforge.operations.migration import interface, pod_restarts, service_moves
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.preflight import cidr_overlaps, facts
from kubeforge.state import local as states
from kubeforge.waiting import ProgressTimeout

DEFAULT_SERVICE_CIDR = "kubernetes"
_CIDR, _DNS = "service_cidr", "dns.address"
_REPLACEMENT_SECONDS = 120.0
_WEBHOOK_CONFIGURATIONS = tuple(
    GroupVersionResource("admissionregistration.k8s.io", "v1", f"{kind.lower()}s", kind, False)
    for kind in ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
)
_Result = TypeVar("_Result")


class ServiceCidr(interface.Kind):
    name = _CIDR

    def wanted(self, inventory: model.Inventory) -> interface.Values:
        settings = inventory.settings
        return {
            _CIDR: str(settings.service_cidr),
            _DNS: str(settings.dns.address or inventory.dns_service_ip),
        }

    def running(
        self, inventory: model.Inventory, members: Mapping[str, facts.Facts]
    ) -> interface.Values | None:
        settings, wanted = inventory.settings, self.wanted(inventory)
        overridden = {name for flags in settings.component_flags.values() for name in flags}

        def installed(flag: str, default: str) -> str:
            values = (fact.flags.get(flag, default) for fact in members.values() if flag not in overridden)
            return next((value for value in values if value != default), default)

        try:
            cidr = families.parse(installed("service-cluster-ip-range", wanted[_CIDR]))
            address = ipaddress.ip_address(installed("cluster-dns", wanted[_DNS]))
        except ValueError:
            return None
        if cidr.ip_versions != settings.service_cidr.ip_versions:
            return None  # Preflight decides about IP families.
        values = {_CIDR: str(cidr), _DNS: str(address)}
        old_dns = self.with_values(inventory, values).dns_service_ip
        moves_dns = (
            settings.dns.provider != "external" and address in cidr and old_dns != inventory.dns_service_ip
        )
        return values if moves_dns or cidr != settings.service_cidr else None

    def with_values(self, inventory: model.Inventory, values: interface.Values) -> model.Inventory:
        settings, cidr = inventory.settings, families.parse(values[_CIDR])
        address = ipaddress.ip_address(values[_DNS])
        is_default = settings.dns.address is None and address == cidr.first[10]
        dns_settings = msgspec.structs.replace(settings.dns, address=None if is_default else address)
        return msgspec.structs.replace(
            inventory, settings=msgspec.structs.replace(settings, service_cidr=cidr, dns=dns_settings)
        )

    def steps(self, change: interface.Change, inventory: model.Inventory) -> Sequence[interface.Step]:
        add = interface.Step(
            name="add",
            phase="add",
            description="add the new range beside the old one",
            until="builtin_objects",
        )
        remove = interface.Step(
            name="remove",
            phase="remove",
            description="remove the old range",
            before=_release_old_addresses,
            until="builtin_objects",
        )
        rollout = "restart the control plane's services with the new range, one machine at a time"
        if _only_grows(change):
            return (
                add,
                interface.Step(name="move", phase="move", description=rollout, after=_replace_default),
                remove,
            )
        return (
            add,
            interface.Step(
                name="move",
                phase="move",
                description=f"give the Services new addresses, keep the old ones working, {rollout}, and "
                "then the kubelets",
                before=_move_services,
                until="builtin_objects",
                after=_replace_default,
                restarts_pods=True,
            ),
            interface.Step(
                name="restart",
                phase="move",
                description="replace all pods, one of each workload at a time, within PodDisruptionBudgets",
                until="",
                after=_replace_pods,
                restarts_pods=True,
            ),
            remove,
        )

    def problems(
        self,
        change: interface.Change,
        inventory: model.Inventory,
        state: states.ClusterState,
        members: Mapping[str, facts.Facts],
    ) -> Iterator[str]:
        old, new = families.parse(change.old[_CIDR]), families.parse(change.new[_CIDR])
        yield from cidr_overlaps.service_range_errors(inventory, members, old, new)
        if _only_grows(change):
            return
        target = _target(change, inventory, state)
        name_server = ipaddress.ip_address(change.new[_DNS])
        # Outside service_cidr, it would count as the address of a node-local cache.
        is_left_behind = name_server in old and name_server not in new
        if is_left_behind and target.is_outdated(service_moves.DNS_SERVICE, name_server):
            yield (
                f"dns.address {name_server} is in the old service_cidr, so pods would have no DNS; "
                f"set it to an address in {new.first}"
            )
        services, pods = _call(state, _list_services_and_pods)
        yield from pod_restarts.unmanaged_pod_problems(pods)
        moving = [service for service in services if target.must_move(service)]
        if names := [meta.key_of(item) for item in moving if _loses_external_ip(item, inventory, target)]:
            yield (
                "these LoadBalancer Services would get another external address: "
                f"{pod_restarts.list_names(names)}; give them another type for the time of the change"
            )
        if webhooks := _call(state, lambda api: _find_self_blocking_webhooks(api, moving)):
            yield (
                "these admission webhooks would be unreachable while their own Service moves, and block that "
                f"move: {pod_restarts.list_names(webhooks)}; exclude their namespace with a "
                "namespaceSelector, or set failurePolicy: Ignore for the time of the change"
            )
        for service in services:
            for key, address in target.fixed.items():
                if key != meta.key_of(service) and address in service_moves.cluster_ips(service["spec"]):
                    yield f"Service {meta.key_of(service)} has {address}, which {key} needs; recreate it"
            for before, address in target.successors.items():
                if before != address and address in service_moves.cluster_ips(service["spec"]):
                    yield f"Service {meta.key_of(service)} has {address}, which DNS needs; recreate it"
        for network in new.all_networks:
            count = sum(
                address in network or (address.version == network.version and address in old)
                for service in services
                for address in service_moves.cluster_ips(service["spec"])
            )
            if count > network.num_addresses - 2:
                yield f"service_cidr {network} is too small for {count} Services"

    def risks(
        self, change: interface.Change, inventory: model.Inventory, state: states.ClusterState
    ) -> Iterator[str]:
        if _only_grows(change):
            return
        target = _target(change, inventory, state)
        services, pods = _call(state, _list_services_and_pods)
        moving = [
            item for item in services if target.must_move(item) and meta.key_of(item) not in target.fixed
        ]
        for service in filter(_pins_cluster_ip, moving):
            yield (
                f"the manifest of Service {meta.key_of(service)} sets clusterIP "
                f"{service['spec'].get('clusterIP')}, which will change; update or remove that field"
            )
        if names := [
            meta.key_of(service)
            for service in moving
            if service_moves.external_ips(service) or service["spec"].get("externalIPs")
        ]:
            yield f"these Services are briefly unreachable from outside: {pod_restarts.list_names(names)}"
        if names := [meta.key_of(pod) for pod in pods if pod_restarts.is_static(pod)]:
            yield f"restart these static pods yourself if they use Services: {pod_restarts.list_names(names)}"


def _only_grows(change: interface.Change) -> bool:
    """Return whether every Service, including those of the API and DNS, keeps its address."""
    if change.is_half_moved:
        return False  # Pods still know the addresses that some Services have already given up.
    old, new = families.parse(change.old[_CIDR]), families.parse(change.new[_CIDR])
    is_contained = all(network[0] in new and network[-1] in new for network in old.all_networks)
    return is_contained and old.first[0] == new.first[0] and change.old[_DNS] == change.new[_DNS]


def _target(
    change: interface.Change, inventory: model.Inventory, state: states.ClusterState
) -> service_moves.Target:
    settings = inventory.settings
    old, new = families.parse(change.old[_CIDR]), families.parse(change.new[_CIDR])
    fixed = {service_moves.API_SERVICE: new.first[1]}
    successors: dict[families.Address, families.Address] = {}
    old_dns, new_dns = (ipaddress.ip_address(values[_DNS]) for values in (change.old, change.new))
    if settings.dns.provider != "external":
        fixed[service_moves.DNS_SERVICE] = dns.service_address(dns.DnsSettings(address=new_dns), new.first)
    elif old_dns in old and new_dns in new and old_dns.version == new_dns.version:
        # The Service is the user's, and may have any name, but pods must still find it.
        successors[old_dns] = new_dns
    return service_moves.Target(
        old=old,
        new=new,
        kept=tuple(network for cidr in settings.extra_service_cidrs for network in cidr.all_networks),
        fixed=fixed,
        successors=successors,
        cluster_domain=settings.cluster_domain,
        pins_load_balancers=inventory.cloud_provider == "metal",
        secret=(state.pki_dir / "sa.key").read_bytes(),
    )


def _loses_external_ip(service: Object, inventory: model.Inventory, target: service_moves.Target) -> bool:
    if not service_moves.external_ips(service):
        return False
    if inventory.cloud_provider and service_moves.is_metal_service(service):
        return not target.pins_load_balancers
    requests = load_balancer_annotations.values_of(
        meta.annotations_of(service), load_balancer_annotations.THIRD_PARTY_ADDRESSES
    )
    return not (requests or service["spec"].get("loadBalancerIP"))


def _pins_cluster_ip(service: Object) -> bool:
    """Return whether a client has set the field. An address that the API server assigns has no manager."""
    fields = (entry.get("fieldsV1", {}) for entry in service["metadata"].get("managedFields") or ())
    return any({"f:clusterIP", "f:clusterIPs"} & entry.get("f:spec", {}).keys() for entry in fields)


async def _find_self_blocking_webhooks(api: rest.Client, moving: Sequence[Object]) -> list[str]:
    """Return the webhooks that must admit the move of their own Service.

    The API server cannot call them while that is an ExternalName Service, so it would stay one.
    """
    backends, names = {meta.key_of(service): service for service in moving}, []
    for resource in _WEBHOOK_CONFIGURATIONS:
        for configuration in (await api.list(resource)).items:
            for webhook in configuration.get("webhooks") or ():
                reference = webhook["clientConfig"].get("service") or {}
                key = meta.ObjectKey(reference.get("namespace", ""), reference.get("name", ""))
                if key in backends and _guards_move(
                    webhook, backends[key], await api.get(NAMESPACES, key.namespace)
                ):
                    names.append(webhook["name"])
    return names


def _guards_move(webhook: Object, service: Object, namespace: Object) -> bool:
    """Return whether the move needs this webhook. One with matchConditions may exclude the Service."""

    def selects(field: str, labels: Mapping[str, str]) -> bool:
        return selectors.from_label_selector(webhook.get(field) or {}).matches(labels)

    if webhook.get("failurePolicy") == "Ignore" or webhook.get("matchConditions"):
        return False
    writes = {"UPDATE": meta.labels_of(service), "CREATE": {service_moves.ALIAS_LABEL: meta.name_of(service)}}
    return selects("namespaceSelector", meta.labels_of(namespace)) and any(
        {"", "*"} & set(rule["apiGroups"])
        and {"services", "*", "*/*"} & set(rule["resources"])
        and {operation, "*"} & set(rule["operations"])
        and rule.get("scope") != "Cluster"
        and selects("objectSelector", labels)
        for rule in webhook.get("rules") or ()
        for operation, labels in writes.items()
    )


async def _list_services_and_pods(api: rest.Client) -> tuple[list[Object], list[Object]]:
    return (await api.list(SERVICES)).items, (await api.list(PODS)).items


def _call(state: states.ClusterState, requests: Callable[[rest.Client], Awaitable[_Result]]) -> _Result:
    """Raises: errors.VerifyError."""

    async def call() -> _Result:
        async with admin_client.client(state) as api:
            return await requests(api)

    try:
        return asyncio.run(call())
    except (rest.Unavailable, api_errors.StatusError) as error:
        raise errors.VerifyError(
            f"the API failed during the change of service_cidr: {admin_client.failure_reason(error)}",
            hint="check the cluster with kubeforge status, and run the command again",
        ) from error


def _move_services(run: interface.Run) -> None:
    target = _target(run.change, run.inventory, run.state)
    cidrs = run.change.new[_CIDR].split(",")

    def is_usable(item: Object) -> bool:
        is_ready = meta.is_condition_true(item, "Ready") and not meta.is_deleting(item)
        return is_ready and item["spec"]["cidrs"] == cidrs

    async def move(api: rest.Client) -> None:
        # No Service may give up its address before it can get another.
        timeout = ProgressTimeout(_REPLACEMENT_SECONDS)
        while not any(map(is_usable, (await api.list(SERVICE_CIDRS)).items)):
            if timeout.is_expired:
                raise errors.VerifyError(
                    f"no ServiceCIDR for {run.change.new[_CIDR]} is ready",
                    hint="see why with: kubectl describe servicecidrs; then run kubeforge up again",
                )
            await asyncio.sleep(timeout.poll_interval)
        await service_moves.move_services(api, target, run.reporter)

    _call(run.state, move)


def _replace_default(run: interface.Run) -> None:
    """Recreate the default ServiceCIDR, whose ranges cannot be changed.

    Its creation time also tells which pods are older than the kubelets' new settings.
    """
    cidrs = run.change.new[_CIDR].split(",")

    async def replace(api: rest.Client) -> None:
        timeout, old_uid = ProgressTimeout(_REPLACEMENT_SECONDS), None
        while not timeout.is_expired:
            found = (
                await api.list(SERVICE_CIDRS, field_selector=f"metadata.name={DEFAULT_SERVICE_CIDR}")
            ).items
            uid = meta.uid_of(found[0]) if found else ""
            old_uid = uid if old_uid is None else old_uid
            if found and uid != old_uid and found[0]["spec"]["cidrs"] == cidrs:
                return
            try:
                if not found:
                    default = {"metadata": {"name": DEFAULT_SERVICE_CIDR}, "spec": {"cidrs": cidrs}}
                    await api.create(SERVICE_CIDRS, default)
                elif not meta.is_deleting(found[0]):
                    await api.delete(SERVICE_CIDRS, DEFAULT_SERVICE_CIDR, uid=uid)
            except api_errors.StatusError as error:
                if error.reason not in ("AlreadyExists", "Conflict", "NotFound"):
                    raise
            await asyncio.sleep(timeout.poll_interval)
        raise errors.VerifyError(
            f"the ServiceCIDR {DEFAULT_SERVICE_CIDR} was not replaced within {_REPLACEMENT_SECONDS:.0f} s",
            hint=f"see why with: kubectl describe servicecidr {DEFAULT_SERVICE_CIDR}",
        )

    run.reporter.step("", f"replacing the ServiceCIDR {DEFAULT_SERVICE_CIDR}")
    _call(run.state, replace)


def _replace_pods(run: interface.Run) -> None:
    async def replace(api: rest.Client) -> None:
        # Services that were created since the last step must move before their clients restart.
        await service_moves.move_services(api, _target(run.change, run.inventory, run.state), run.reporter)
        default: Object = await api.get(SERVICE_CIDRS, DEFAULT_SERVICE_CIDR)
        changed_at = default["metadata"]["creationTimestamp"]

        def is_old(pod: Object) -> bool:
            return bool(pod["metadata"]["creationTimestamp"] <= changed_at)

        await pod_restarts.replace_pods(
            api,
            lambda pod: is_old(pod) and bool(meta.controller_of(pod)),
            run.reporter.step,
            downtime=run.downtime,
        )
        # These were created or scheduled after the change had started. An eviction would lose them.
        pods = (await api.list(PODS)).items
        for problem in pod_restarts.unmanaged_pod_problems(filter(is_old, pods)):
            run.reporter.note(f"warning: {problem}")

    _call(run.state, replace)


def _release_old_addresses(run: interface.Run) -> None:
    async def release(api: rest.Client) -> None:
        target = _target(run.change, run.inventory, run.state)
        await service_moves.move_services(api, target, run.reporter, keeps_old_ips=False)
        await service_moves.delete_aliases(api)

    _call(run.state, release)
