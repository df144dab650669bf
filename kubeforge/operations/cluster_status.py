"""Collects the current state of machines, nodes, services and add-ons, for `status` and support bundles."""

from __future__ import annotations

import asyncio
import datetime
from collections.abc import Iterator
from concurrent import futures
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.client import rest
from control_plane.lib.datastore_files import record
from kubeforge import __version__
from kubeforge.config import hardening
from kubeforge.inventory import members, model
from kubeforge.operations import machine_status, users
from kubeforge.operations.backup import etcd_health, locations
from kubeforge.operations.backup import record as backups
from kubeforge.operations.membership import removal_plan
from kubeforge.stages.addons import report
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.provision import stage as provisioning
from kubeforge.stages.software import end_of_life
from kubeforge.stages.verify import stage as verify
from kubeforge.state import local as states

_CONNECTIONS = 64


class FromApi(msgspec.Struct, frozen=True):
    """What the API server reports. `problem` says why it reports nothing."""

    nodes: tuple[verify.NodeInfo, ...] = ()
    credentials: tuple[users.Credential, ...] = ()
    backup: record.Record | None = None
    addons: tuple[report.Row, ...] = ()
    problem: str = ""


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster at one moment. `etcd` lists etcd's problems; `notes` cover backups and pending changes.

    `warnings` do not make the cluster unhealthy.
    """

    inventory: model.Inventory
    machines: dict[str, machine_status.MachineStatus]
    api: FromApi
    etcd: tuple[str, ...]
    notes: tuple[str, ...]
    warnings: tuple[str, ...] = ()

    @property
    def nodes(self) -> dict[str, verify.NodeInfo]:
        return {node.name: node for node in self.api.nodes}

    @property
    def healthy(self) -> bool:
        return not (
            self.api.problem
            or self.etcd
            or any(one.problem or one.down for one in self.machines.values())
            or any(one.problem and not one.due and one.source != report.OWN for one in self.api.addons)
            or any(not node.ready for node in self.api.nodes)
            or len(self.api.nodes) < len(self.inventory.cluster)
        )


def collect(inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime) -> Status:
    """Ask all machines and the API server. What does not respond is part of the result, not an error."""
    reached = provisioning.with_connections(inventory, state)
    with futures.ThreadPoolExecutor(max_workers=min(_CONNECTIONS, len(reached.machines))) as pool:
        answers = pool.map(lambda machine: machine_status.read(reached, machine, state), reached.machines)
        found = {machine.name: answer for machine, answer in zip(reached.machines, answers, strict=True)}
    try:
        api = asyncio.run(_ask(inventory, state, now))
    except rest.Unavailable as error:
        api = FromApi(problem=f"is unavailable: {admin_client.reason(error)}")
    except api_errors.StatusError as error:
        api = FromApi(problem=f"returns an error: {error.message}")
    differences = list(
        removal_plan.differences(inventory, members.read(state), (node.name for node in api.nodes))
    )
    if state.adoption.exists():
        differences.append("The adoption is open: run `kubeforge adopt` with --finish or --undo.")
    versions = {name: one.versions for name, one in found.items()}
    return Status(
        inventory=reached,
        machines=found,
        api=api,
        etcd=tuple(
            etcd_health.problems({machine.name: found[machine.name].etcd for machine in reached.etcd})
        ),
        notes=(*_backup(inventory, api), *differences, *_missing_defaults(inventory, state)),
        warnings=tuple(end_of_life.warnings(inventory, versions, now.date())),
    )


async def _ask(inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime) -> FromApi:
    async with admin_client.client(state) as api:
        credentials = await users.credentials(api, now)
        rows = await report.rows(api, inventory)
        return FromApi(await verify.nodes_now(api), credentials, await backups.last(api), rows)


def _missing_defaults(inventory: model.Inventory, state: states.ClusterState) -> Iterator[str]:
    """What new clusters have and this one lacks."""
    if missing := hardening.missing(inventory.settings, state):
        yield f"Off, because the cluster is older than these defaults: {', '.join(missing)}."
        yield "Switch them on with `hardening: standard`, or keep them off with `hardening: none`."
    own = "tls-cert-file" in inventory.settings.component_flags.get("kubelet", {})
    if not own and not state.verify_kubelets.exists():
        yield "API servers do not verify kubelets yet; the next `kubeforge up` turns that on."


def _backup(inventory: model.Inventory, api: FromApi) -> Iterator[str]:
    last, directory = api.backup, locations.folder(inventory)
    if api.nodes:
        made = f"{last.time} by {last.operator}, {last.file}" if last and last.time else "none known"
        yield f"Last backup: {made}"
    if last and directory and ":/" in last.file and not (directory / last.file.rpartition("/")[2]).exists():
        yield f"It is not in {directory} yet; fetch it with: kubeforge backup --fetch"
    if last is not None and last.failed:
        yield f"The backup of {last.failed} failed: {last.reason}"


def document(status: Status) -> dict[str, Any]:
    """Return what `status -o json` prints. Scripts rely on these fields; see docs/troubleshooting.md."""
    inventory, api, nodes = status.inventory, status.api, status.nodes
    return {
        "cluster": inventory.settings.name,
        "kubeforge_version": __version__,
        "healthy": status.healthy,
        "api": {"url": inventory.api_url, "available": not api.problem, "problem": api.problem},
        "etcd": {"problems": status.etcd},
        "machines": [
            _machine(machine, status.machines[machine.name], nodes.get(machine.name))
            for machine in inventory.machines
        ],
        "addons": [
            {"name": row.name, "source": row.source, "namespace": row.namespace, "problem": row.problem}
            for row in api.addons
        ],
        "certificates": [
            {"name": one.what, "expires": one.when, "ca": one.authority}
            for one in sorted(ending for machine in status.machines.values() for ending in machine.endings)
        ],
        "users": [{"name": one.user, "expires": one.expires} for one in api.credentials],
        "last_backup": api.backup,
        "notes": status.notes,
        "warnings": status.warnings,
    }


def _machine(
    machine: model.Machine, found: machine_status.MachineStatus, node: verify.NodeInfo | None
) -> dict[str, Any]:
    return {
        "name": machine.name,
        "address": machine.address,
        "groups": machine.groups,
        "release": found.release,
        "upstream": found.upstream,
        "problem": found.problem,
        "services_active": found.count,
        "services_down": found.down,
        "node": node and {"ready": node.ready, "version": node.version, "pod_cidr": node.pod_cidr},
    }
