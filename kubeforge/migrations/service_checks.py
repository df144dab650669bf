"""Finds what would keep Services from moving to other cluster IPs. It changes nothing."""

import collections
from collections.abc import Iterator, Sequence

from control_plane.api import address_reassignment, meta, quantity
from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import NAMESPACES, RESOURCE_QUOTAS, SERVICES
from control_plane.client import rest
from kubeforge.migrations import service_moves
from kubeforge.objects.service_ips import aliases, detour, targets
from kubeforge.workloads import controllers, webhooks

_MOST_REJECTIONS = 10


def pins_cluster_ip(service: Object) -> bool:
    """Return whether a client has set the field. An address that the API server assigns has no manager."""
    fields = (entry.get("fieldsV1", {}) for entry in service["metadata"].get("managedFields") or ())
    return any({"f:clusterIP", "f:clusterIPs"} & entry.get("f:spec", {}).keys() for entry in fields)


async def admission_problems(
    api: rest.Client, moving: Sequence[Object], target: targets.Target, *, needs_detour: bool
) -> list[str]:
    """Try each Service's writes in a dry run, with its present addresses."""
    problems: list[str] = []
    for service in moving:
        key, spec = meta.key_of(service), service["spec"]
        try:
            await api.update(SERVICES, service, params=service_moves.DRY_RUN)
            if needs_detour:
                released = detour.as_external_name(service, target.cluster_domain)
                await api.update(SERVICES, released, params=service_moves.DRY_RUN)
            alias = aliases.build(key, spec, aliases.cluster_ips(spec))
            await api.create(SERVICES, alias, params=service_moves.DRY_RUN | address_reassignment.PARAMETERS)
        except api_errors.StatusError as error:
            is_passing = error.reason in ("AlreadyExists", "Conflict", "NotFound")
            # Quotas do not apply once the API servers are upgraded, or are checked for all aliases together.
            is_irrelevant = "exceeded quota" in error.message or "already allocated" in error.message
            if not (is_passing or is_irrelevant or service_moves.is_namespace_terminating(error)):
                problems.append(
                    f"Service {key} could not move: {error.message}; let its update and the Service with the "
                    f"label {aliases.LABEL} through for the time of the change"
                )
        if len(problems) == _MOST_REJECTIONS:
            break
    return problems


async def detour_problems(api: rest.Client, moving: Sequence[Object]) -> list[str]:
    """Return what Services would lose while they are ExternalName Services, or what would keep them so."""
    problems = []
    if names := [meta.key_of(item) for item in moving if item["spec"]["type"] != "ClusterIP"]:
        problems.append(
            "upstream's API server cannot change a cluster IP without releasing the node ports and load "
            f"balancers of these Services: {controllers.list_names(names)}; for the time of the change, run "
            "KubeForge's kube-apiserver (see upstream.components), or give them the type ClusterIP"
        )
    if blocking := await _find_self_blocking_webhooks(api, moving):
        problems.append(
            "these admission webhooks would be unreachable while their own Service moves, and block that "
            f"move: {controllers.list_names(blocking)}; exclude their namespace with a "
            "namespaceSelector, or set failurePolicy: Ignore for the time of the change"
        )
    return [*problems, *_quota_problems((await api.list(RESOURCE_QUOTAS)).items, moving)]


def _quota_problems(quotas: Sequence[Object], moving: Sequence[Object]) -> Iterator[str]:
    counts = collections.Counter(map(meta.namespace_of, moving))
    for quota in quotas:
        count, status = counts[meta.namespace_of(quota)], quota.get("status") or {}
        for name in ("services", "count/services") if count else ():
            if hard := (status.get("hard") or {}).get(name):
                needed = int(quantity.parse((status.get("used") or {}).get(name, "0"))) + count
                if needed > quantity.parse(hard):
                    yield (
                        f"the ResourceQuota {meta.key_of(quota)} does not allow the Services that keep the "
                        f"old addresses working; raise {name} to {needed} for the time of the change"
                    )


async def _find_self_blocking_webhooks(api: rest.Client, moving: Sequence[Object]) -> list[str]:
    """Return the webhooks that must admit the move of their own Service.

    The API server cannot call them while that is an ExternalName Service, so it would stay one.
    """
    backends, names = {meta.key_of(service): service for service in moving}, []
    for resource in webhooks.CONFIGURATIONS:
        for configuration in (await api.list(resource)).items:
            for webhook in configuration.get("webhooks") or ():
                if (key := webhooks.service_of(webhook)) not in backends:
                    continue
                namespace = await api.get(NAMESPACES, key.namespace)
                writes = {"UPDATE": meta.labels_of(backends[key]), "CREATE": {aliases.LABEL: key.name}}
                if any(
                    webhooks.must_admit(webhook, operation, "services", labels, namespace)
                    for operation, labels in writes.items()
                ):
                    names.append(webhook["name"])
    return names
