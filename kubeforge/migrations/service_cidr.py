"""Changes `service_cidr`, and the address of cluster DNS within it.

Source: https://kubernetes.io/docs/tasks/network/reconfigure-default-service-ip-ranges/
"""

import ipaddress
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import SERVICE_CIDRS, SERVICES
from control_plane.client import rest
from kubeforge import api_lists, api_session
from kubeforge.config import dns, families
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import model, upstream
from kubeforge.migrations import interface, service_moves
from kubeforge.migrations import service_checks as checks
from kubeforge.objects.service_ips import aliases, targets
from kubeforge.preflight import cidr_overlaps, facts
from kubeforge.state import local as states
from kubeforge.workloads import controllers, eviction

DEFAULT_SERVICE_CIDR = "kubernetes"
_CIDR, _DNS = "service_cidr", "dns.address"
_REPLACEMENT_SECONDS = 120.0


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
        consent: Consent = NO_CONSENT,
    ) -> Iterator[str]:
        old, new = families.parse(change.old[_CIDR]), families.parse(change.new[_CIDR])
        yield from cidr_overlaps.service_range_errors(inventory, members, old, new)
        if _only_grows(change):
            return
        target = _target(change, inventory, state)
        name_server = ipaddress.ip_address(change.new[_DNS])
        # Outside service_cidr, it would count as the address of a node-local cache.
        is_left_behind = name_server in old and name_server not in new
        if is_left_behind and target.is_outdated(targets.DNS_SERVICE, name_server):
            yield (
                f"dns.address {name_server} is in the old service_cidr, so pods would have no DNS; "
                f"set it to an address in {new.first}"
            )
        services = _call(state, lambda api: api.list(SERVICES)).items
        moving = [service for service in services if target.must_move(service)]
        needs_detour = _needs_detour(inventory)
        obstacles = _call(state, lambda api: checks.detour_problems(api, moving)) if needs_detour else []
        yield from obstacles or _call(
            state, lambda api: checks.admission_problems(api, moving, target, needs_detour=needs_detour)
        )
        for service in services:
            for key, address in target.fixed.items():
                if key != meta.key_of(service) and address in aliases.cluster_ips(service["spec"]):
                    yield f"Service {meta.key_of(service)} has {address}, which {key} needs; recreate it"
            for before, address in target.successors.items():
                if before != address and address in aliases.cluster_ips(service["spec"]):
                    yield f"Service {meta.key_of(service)} has {address}, which DNS needs; recreate it"
        for network in new.all_networks:
            count = sum(
                address in network or (address.version == network.version and address in old)
                for service in services
                for address in aliases.cluster_ips(service["spec"])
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
        for service in filter(checks.pins_cluster_ip, moving):
            yield (
                f"the manifest of Service {meta.key_of(service)} sets clusterIP "
                f"{service['spec'].get('clusterIP')}, which will change; the API then rejects that manifest "
                "until you update or remove the field"
            )
        if _needs_detour(inventory):
            yield (
                "upstream's API server cannot change a cluster IP in one write, so each Service is an "
                "ExternalName Service for a moment, or until the next run if this one is interrupted; pause "
                "whatever reapplies Services, such as Argo CD or Flux"
            )
            if names := [meta.key_of(service) for service in moving if service["spec"].get("externalIPs")]:
                yield f"these Services are briefly unreachable from outside: {controllers.list_names(names)}"
        if names := [meta.key_of(pod) for pod in pods if controllers.is_static(pod)]:
            yield f"restart these static pods yourself if they use Services: {controllers.list_names(names)}"


def _only_grows(change: interface.Change) -> bool:
    """Return whether every Service, including those of the API and DNS, keeps its address."""
    if change.is_half_moved:
        return False  # Pods still know the addresses that some Services have already given up.
    old, new = families.parse(change.old[_CIDR]), families.parse(change.new[_CIDR])
    is_contained = all(network[0] in new and network[-1] in new for network in old.all_networks)
    return is_contained and old.first[0] == new.first[0] and change.old[_DNS] == change.new[_DNS]


def _target(
    change: interface.Change, inventory: model.Inventory, state: states.ClusterState
) -> targets.Target:
    settings = inventory.settings
    old, new = families.parse(change.old[_CIDR]), families.parse(change.new[_CIDR])
    fixed = {targets.API_SERVICE: new.first[1]}
    successors: dict[families.Address, families.Address] = {}
    old_dns, new_dns = (ipaddress.ip_address(values[_DNS]) for values in (change.old, change.new))
    if settings.dns.provider != "external":
        fixed[targets.DNS_SERVICE] = dns.service_address(dns.DnsSettings(address=new_dns), new.first)
    elif old_dns in old and new_dns in new and old_dns.version == new_dns.version:
        # The Service is the user's, and may have any name, but pods must still find it.
        successors[old_dns] = new_dns
    return targets.Target(
        old=old,
        new=new,
        kept=tuple(network for cidr in settings.extra_service_cidrs for network in cidr.all_networks),
        fixed=fixed,
        successors=successors,
        cluster_domain=settings.cluster_domain,
        pins_load_balancers=bool(inventory.settings.metal_load_balancer.all_addresses),
        secret=(state.pki_dir / "sa.key").read_bytes(),
    )


def _needs_detour(inventory: model.Inventory) -> bool:
    return upstream.uses_upstream(inventory, "kube-apiserver")


async def _list_services_and_pods(api: rest.Client) -> tuple[list[Object], list[Object]]:
    return (await api.list(SERVICES)).items, await api_lists.pods(api)


def _call[Result](
    state: states.ClusterState,
    requests: Callable[[rest.Client], Awaitable[Result]],
    patience: api_session.Patience = api_session.Patience.NORMAL,
) -> Result:
    """Raises: errors.VerifyError."""
    return api_session.run(
        state,
        requests,
        doing="changing service_cidr",
        hint="check the cluster with kubeforge status, and run the command again",
        patience=patience,
        repeatable=True,
    )


def _move_services(run: interface.Run) -> None:
    target = _target(run.change, run.inventory, run.state)
    cidrs = run.change.new[_CIDR].split(",")

    def is_usable(item: Object) -> bool:
        is_ready = meta.is_condition_true(item, "Ready") and not meta.is_deleting(item)
        return is_ready and item["spec"]["cidrs"] == cidrs

    async def move(api: rest.Client) -> None:
        # No Service may give up its address before it can get another.
        hint = "see why with: kubectl describe servicecidrs; then run kubeforge up again"
        wait = api_session.wait_for(api, _REPLACEMENT_SECONDS, hint=hint)
        while not any(map(is_usable, (await api.list(SERVICE_CIDRS)).items)):
            await wait.sleep(f"no ServiceCIDR for {run.change.new[_CIDR]} is ready")
        await service_moves.move_services(api, target, run.reporter, allows_downtime=bool(run.downtime))

    _call(run.state, move, api_session.Patience.LONG)


def _replace_default(run: interface.Run) -> None:
    """Recreate the default ServiceCIDR, whose ranges cannot be changed.

    Its creation time also tells which pods are older than the kubelets' new settings.
    """
    cidrs = run.change.new[_CIDR].split(",")

    async def replace(api: rest.Client) -> None:
        hint = f"see why with: kubectl describe servicecidr {DEFAULT_SERVICE_CIDR}"
        wait, old_uid = api_session.wait_for(api, _REPLACEMENT_SECONDS, hint=hint), None
        while True:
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
            await wait.sleep(f"the ServiceCIDR {DEFAULT_SERVICE_CIDR} has not been replaced")

    run.reporter.step("", f"replacing the ServiceCIDR {DEFAULT_SERVICE_CIDR}")
    _call(run.state, replace, api_session.Patience.LONG)


def _replace_pods(run: interface.Run) -> None:
    async def replace(api: rest.Client) -> None:
        # Services that were created since the last step must move before their clients restart.
        target = _target(run.change, run.inventory, run.state)
        await service_moves.move_services(api, target, run.reporter, allows_downtime=bool(run.downtime))
        default: Object = await api.get(SERVICE_CIDRS, DEFAULT_SERVICE_CIDR)
        changed_at = default["metadata"]["creationTimestamp"]

        def is_old(pod: Object) -> bool:
            return bool(pod["metadata"]["creationTimestamp"] <= changed_at)

        request = eviction.Request(
            selects=lambda pod: is_old(pod) and bool(meta.controller_of(pod)), downtime=run.downtime
        )
        await eviction.evict_pods(api, request, lambda message: run.reporter.step("", message))
        # These were created or scheduled after the change had started. An eviction would lose them.
        if names := [
            meta.key_of(pod)
            for pod in await api_lists.pods(api)
            if is_old(pod) and controllers.is_running(pod) and not controllers.is_probe(pod)
            if not meta.controller_of(pod) and not meta.is_deleting(pod)
        ]:
            run.reporter.note(
                "warning: these pods have to be replaced, but no controller would recreate them: "
                f"{controllers.list_names(names)}; delete them, and create them again afterwards"
            )

    _call(run.state, replace, api_session.Patience.LONG)


def _release_old_addresses(run: interface.Run) -> None:
    async def release(api: rest.Client) -> None:
        target = _target(run.change, run.inventory, run.state)
        await service_moves.move_services(api, target, run.reporter, keeps_old_ips=False)
        await service_moves.delete_aliases(api)

    _call(run.state, release, api_session.Patience.LONG)
