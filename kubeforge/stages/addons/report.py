"""Reports the health of configured and built-in add-ons."""

from __future__ import annotations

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
from kubeforge.config import node_storage
from kubeforge.inventory import model
from kubeforge.stages.addons import applied_records, dry_run, health, kinds, objects, release_secrets, waiting
from kubeforge.stages.builtin_objects import csi

OWN = "kubeforge"
_SYSTEM = "kube-system"
_API_SERVICES = GroupVersionResource("apiregistration.k8s.io", "v1", "apiservices", "APIService", False)


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """An add-on's status. `problem` is empty if it is healthy, and `due` means that `up` will fix it.

    Built-in add-ons have the source OWN. `up` does not wait for them, and their services are reported
    separately.
    """

    name: str
    source: str
    namespace: str = ""
    problem: str = ""
    due: bool = False


async def rows(api: rest.Client, inventory: model.Inventory) -> tuple[Row, ...]:
    """Return built-in add-ons, then configured ones in order, then those that are no longer listed."""
    served = kinds.Kinds(api)
    noted = await applied_records.read(api)
    found = await _own(api, inventory)
    for addon in inventory.settings.addons:
        note = noted.pop(addon.name, None)
        if note is None:
            told = "not installed yet; `kubeforge up` installs it"
            found.append(
                Row(name=addon.name, source=addon.source, namespace=addon.namespace, problem=told, due=True)
            )
        else:
            found.append(await _listed(api, served, note))
    told = "no longer in the inventory; `kubeforge up` removes it"
    found += [
        Row(name=name, source=note.source, namespace=note.namespace, problem=told, due=True)
        for name, note in noted.items()
    ]
    return tuple(found)


async def _own(api: rest.Client, inventory: model.Inventory) -> list[Row]:
    service = "kubernetes.io/service-name=kube-dns"
    slices = (await api.list(ENDPOINT_SLICES, _SYSTEM, label_selector=service)).items
    ready = [
        one
        for part in slices
        for one in part.get("endpoints") or ()
        if (one.get("conditions") or {}).get("ready") is not False
    ]
    found = []
    if inventory.settings.dns.provider != "external":
        found.append(_row("cluster-dns", "" if ready else "Service kube-dns has no endpoints"))
    if inventory.settings.metrics_server:
        metrics = objects.Key(_API_SERVICES.group, "APIService", "", "v1beta1.metrics.k8s.io")
        found.append(
            _row("metrics-server", _problem_text(await waiting.unready(api, [(_API_SERVICES, metrics)])))
        )
    if node_storage.is_on(inventory.settings.node_storage, inventory.settings.provider):
        found.append(_row("node-storage", await _storage(api, inventory)))
    driver = csi.of(inventory.settings) if inventory.settings.cloud.csi else None
    if driver is not None:
        watched = [
            (resource, objects.Key("apps", resource.kind, _SYSTEM, name))
            for resource, name in ((DEPLOYMENTS, driver.controller), (DAEMON_SETS, driver.node))
        ]
        found.append(_row("csi-driver", _problem_text(await waiting.unready(api, watched))))
    return found


async def _storage(api: rest.Client, inventory: model.Inventory) -> str:
    having = {
        one["metadata"]["name"]
        for one in (await api.list(CSI_NODES)).items
        for driver in one["spec"].get("drivers") or ()
        if driver["name"] == DRIVER
    }
    missing = [machine.name for machine in inventory.cluster if machine.name not in having]
    return f"its driver is not registered on {', '.join(missing)}" if missing else ""


def _row(name: str, problem: str) -> Row:
    return Row(name=name, source=OWN, namespace=_SYSTEM, problem=problem)


async def _listed(api: rest.Client, served: kinds.Kinds, note: applied_records.AppliedRecord) -> Row:
    problem = "the last run did not finish; `kubeforge up` resumes it" if note.unfinished else ""
    watched = [
        (resource, key)
        for key in note.objects
        if (resource := await served.of_group(key.group, key.kind))
        and health.is_watched({"apiVersion": resource.api_version, "kind": key.kind})
    ]
    if note.chart:
        namespace = note.namespace or "default"
        history = await release_secrets.history(api, note.name, namespace)
        if release_secrets.deployed(history) is None:
            problem = f"its release is {history[0].status if history else 'gone'}"
        watched += await dry_run.watched(served, history[0], namespace) if history else []
    problem = _problem_text(await waiting.unready(api, watched)) or problem
    return Row(name=note.name, source=note.source, namespace=note.namespace, problem=problem)


def _problem_text(found: list[waiting.Unready]) -> str:
    more = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
    return f"{found[0]}{more}" if found else ""
