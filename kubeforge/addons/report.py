"""Reports the health of configured and built-in add-ons."""

import msgspec

from control_plane.api.node_storage import DRIVER
from control_plane.api.resources import (
    CSI_NODES,
    DAEMON_SETS,
    DEPLOYMENTS,
    ENDPOINT_SLICES,
    GroupVersionResource,
)
from control_plane.client import rest
from kubeforge.addons import (
    applied_records,
    dns_pods,
    dry_run,
    health,
    kinds,
    objects,
    release_secrets,
    waiting,
)
from kubeforge.config import node_storage
from kubeforge.inventory import model
from kubeforge.objects import csi

BUILTIN_SOURCE = "kubeforge"
_SYSTEM_NAMESPACE = "kube-system"
_API_SERVICES = GroupVersionResource("apiregistration.k8s.io", "v1", "apiservices", "APIService", False)


class AddonStatus(msgspec.Struct, frozen=True, kw_only=True):
    """An add-on's status. `problem` is empty if it is healthy, and `due` means that `up` will fix it.

    Built-in add-ons have the source OWN. `up` does not wait for them, and their services are reported
    separately.
    """

    name: str
    source: str
    namespace: str = ""
    problem: str = ""
    due: bool = False
    unready: tuple[waiting.UnreadyObject, ...] = ()


async def addon_statuses(api: rest.Client, inventory: model.Inventory) -> tuple[AddonStatus, ...]:
    """Return built-in add-ons, then configured ones in order, then those that are no longer listed."""
    served_kinds = kinds.DiscoveryCache(api)
    records = await applied_records.read(api)
    statuses = await _builtin_addon_statuses(api, inventory)
    for addon in inventory.settings.addons:
        record = records.pop(addon.name, None)
        if record is None:
            problem = "not installed yet; `kubeforge up` installs it"
            statuses.append(
                AddonStatus(
                    name=addon.name,
                    source=addon.source_type,
                    namespace=addon.namespace,
                    problem=problem,
                    due=True,
                )
            )
        else:
            statuses.append(await _recorded_addon_status(api, served_kinds, record))
    problem = "no longer in the inventory; `kubeforge up` removes it"
    statuses += [
        AddonStatus(name=name, source=record.source, namespace=record.namespace, problem=problem, due=True)
        for name, record in records.items()
    ]
    return tuple(statuses)


async def _builtin_addon_statuses(api: rest.Client, inventory: model.Inventory) -> list[AddonStatus]:
    service = "kubernetes.io/service-name=kube-dns"
    slices = (await api.list(ENDPOINT_SLICES, _SYSTEM_NAMESPACE, label_selector=service)).items
    ready_endpoints = [
        endpoint
        for endpoint_slice in slices
        for endpoint in endpoint_slice.get("endpoints") or ()
        if (endpoint.get("conditions") or {}).get("ready") is not False
    ]
    statuses = []
    if inventory.settings.dns.provider != "external":
        problem = await dns_pods.unavailable_reason(api) if inventory.prefers_dns_pods else ""
        problem = problem or ("" if ready_endpoints else "Service kube-dns has no endpoints")
        statuses.append(_builtin_addon_status("cluster-dns", problem))
    if inventory.settings.metrics_server:
        metrics = objects.Key(_API_SERVICES.group, "APIService", "", "v1beta1.metrics.k8s.io")
        statuses.append(
            _builtin_addon_status(
                "metrics-server",
                _unready_summary(await waiting.find_unready(api, [(_API_SERVICES, metrics)])),
            )
        )
    if node_storage.is_enabled(inventory.settings.node_storage, inventory.settings.provider):
        statuses.append(_builtin_addon_status("node-storage", await _storage_driver_problem(api, inventory)))
    driver = csi.cloud_driver(inventory.settings) if inventory.settings.cloud.csi else None
    if driver is not None:
        watched_objects = [
            (resource, objects.Key("apps", resource.kind, _SYSTEM_NAMESPACE, name))
            for resource, name in ((DEPLOYMENTS, driver.controller), (DAEMON_SETS, driver.node))
        ]
        statuses.append(
            _builtin_addon_status(
                "csi-driver", _unready_summary(await waiting.find_unready(api, watched_objects))
            )
        )
    return statuses


async def _storage_driver_problem(api: rest.Client, inventory: model.Inventory) -> str:
    registered_nodes = {
        csi_node["metadata"]["name"]
        for csi_node in (await api.list(CSI_NODES)).items
        for driver in csi_node["spec"].get("drivers") or ()
        if driver["name"] == DRIVER
    }
    missing_nodes = [machine.name for machine in inventory.cluster if machine.name not in registered_nodes]
    return f"its driver is not registered on {', '.join(missing_nodes)}" if missing_nodes else ""


def _builtin_addon_status(name: str, problem: str) -> AddonStatus:
    return AddonStatus(name=name, source=BUILTIN_SOURCE, namespace=_SYSTEM_NAMESPACE, problem=problem)


async def _recorded_addon_status(
    api: rest.Client, served_kinds: kinds.DiscoveryCache, record: applied_records.AppliedRecord
) -> AddonStatus:
    problem = "the last run did not finish; `kubeforge up` resumes it" if record.unfinished else ""
    watched_objects = [
        (resource, key)
        for key in record.objects
        if (resource := await served_kinds.resource_for_group_kind(key.group, key.kind))
        and health.has_readiness_check({"apiVersion": resource.api_version, "kind": key.kind})
    ]
    if record.chart:
        namespace = record.namespace or "default"
        ignored: list[str] = []
        history = await release_secrets.list_revisions(api, record.name, namespace, ignored.append)
        if release_secrets.deployed_revision(history) is None:
            problem = "; ".join([f"its release is {history[0].status if history else 'gone'}", *ignored[:1]])
        watched_objects += (
            await dry_run.objects_to_await(served_kinds, history[0], namespace) if history else []
        )
    unready = await waiting.find_unready(api, watched_objects)
    return AddonStatus(
        name=record.name,
        source=record.source,
        namespace=record.namespace,
        problem=_unready_summary(unready) or problem,
        unready=tuple(unready),
    )


def _unready_summary(unready_objects: list[waiting.UnreadyObject]) -> str:
    suffix = f" (and {len(unready_objects) - 1} more)" if len(unready_objects) > 1 else ""
    return f"{unready_objects[0]}{suffix}" if unready_objects else ""
