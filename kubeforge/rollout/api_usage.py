"""Finds what in a running cluster depends on APIs and fields that another Kubernetes version lacks.

It changes nothing. Each finding is one line for the user, and so is each part that could not be checked.
"""

import base64
import hashlib
import json
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from control_plane.api import meta, scheme, url_paths
from control_plane.api.resources import CONFIG_MAPS, SECRETS, GroupVersionResource
from control_plane.client import rest
from kubeforge import api_lists, api_session
from kubeforge.inventory import model
from kubeforge.rollout import api_clients_program, config_rollout
from kubeforge.software import api_history
from kubeforge.software.api_history import Api
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_AUDIT_LOG = "/var/log/kube-apiserver/audit.log"
_PAGE_SIZE = 250
_HELM_PAGE_SIZE = 20
"""A Helm release can have a megabyte."""
_NAMES_SHOWN = 20


class Requests(msgspec.Struct, frozen=True):
    """One API server's recent requests. `clients` has the API, user, program and time from its audit log."""

    has_audit_log: bool = False
    clients: tuple[tuple[str, str, str, str], ...] = ()
    requested: tuple[str, ...] = ()
    error: str = ""


class _Served(NamedTuple):
    resource: GroupVersionResource
    storage_hash: str


def compatibility_findings(
    inventory: model.Inventory, state: states.ClusterState, old: int, new: int
) -> list[str]:
    """Return what stands in the way of taking the API servers from the minor version `old` to `new`."""
    findings = []
    if max(old, new) > (newest := api_history.history().newest):
        findings.append(
            f"This release knows Kubernetes' APIs up to 1.{newest}, so the checks for 1.{new} are "
            "incomplete. Read Kubernetes' changelog."
        )
    if new < old:
        return findings + _query(state, "objects", lambda api: find_dropped_data(api, old, new))
    if removed := api_history.removed_apis(old, new):
        findings += _query(state, "objects", lambda api: find_objects(api, removed))
        findings += _query(state, "Helm releases", lambda api: find_helm_releases(api, removed))
        requests = {
            machine.name: _read_requests(inventory, state, machine, removed)
            for machine in inventory.control_plane
        }
        findings += describe_clients(requests, removed)
    return findings


def _query(
    state: states.ClusterState, what: str, find: Callable[[rest.Client], Awaitable[list[str]]]
) -> list[str]:
    try:
        return api_session.run(state, find)
    except api_session.ApiError as error:
        return [f"The {what} could not be checked against the other Kubernetes version: {error.summary}"]


def _format_names(names: Collection[str]) -> str:
    """Join names, which come from users and so must stay on one line."""
    text = ", ".join(sorted(names)[:_NAMES_SHOWN])
    suffix = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
    return "".join(character if character.isprintable() else "?" for character in text) + suffix


async def _discover(api: rest.Client, groups: Collection[str]) -> dict[Api, _Served]:
    """Return the kinds of these groups that can be listed, with each group's preferred version first."""
    versions = ["v1"] if "" in groups else []
    for group in json.loads(await api.raw("GET", "/apis"))["groups"]:
        versions += [version["groupVersion"] for version in group["versions"] if group["name"] in groups]
    served = {}
    for api_version in versions:
        group_name, _, version = api_version.rpartition("/")
        path = url_paths.api_version(api_version)
        for entry in json.loads(await api.raw("GET", path))["resources"]:
            if "list" in entry["verbs"]:
                resource = GroupVersionResource(
                    group_name, version, entry["name"], entry["kind"], entry["namespaced"]
                )
                served[Api(api_version, entry["kind"])] = _Served(
                    resource, entry.get("storageVersionHash", "")
                )
    return served


def _storage_hash(kind: Api) -> str:
    """Return what discovery reports for a kind that is stored in this version."""
    return base64.b64encode(hashlib.sha256(f"{kind.api_version}/{kind.kind}".encode()).digest()[:8]).decode()


async def find_objects(api: rest.Client, removed: Mapping[Api, int]) -> list[str]:
    """Describe the objects that were written or stored in a removed API version, or have no other."""
    served = await _discover(api, {kind.group for kind in removed})
    findings = []
    for group_kind in sorted({(kind.group, kind.kind) for kind in removed}):
        versions = [kind for kind in served if (kind.group, kind.kind) == group_kind]
        if not versions:
            continue
        remaining = [kind for kind in versions if kind not in removed]
        resource, storage_hash = served[(remaining or versions)[0]]
        writers = {
            str(meta.key_of(obj)): api_history.written_versions(obj)
            async for obj in api_lists.each(api, resource, metadata_only=True)
        }
        for kind in (kind for kind in removed if (kind.group, kind.kind) == group_kind):
            start = f"Kubernetes 1.{removed[kind]} removes {kind}"
            if writers and not remaining and kind in versions:
                findings.append(
                    f"{start}, and the cluster serves no other version of these objects: "
                    f"{_format_names(writers)}. Export them before the upgrade."
                )
            elif writers and storage_hash == _storage_hash(kind):
                findings.append(
                    f"{start}, in which these objects are stored: {_format_names(writers)}. Export them "
                    "before the upgrade."
                )
            if names := [
                f"{key} (by {client})"
                for key, writes in writers.items()
                for api_version, client in writes
                if api_version == kind.api_version and remaining
            ]:
                findings.append(
                    f"{start}, in which these objects were written: {_format_names(names)}. Change their "
                    f"manifests to {remaining[0].api_version}."
                )
    return findings


async def find_helm_releases(api: rest.Client, removed: Mapping[Api, int]) -> list[str]:
    """Describe the deployed Helm releases whose manifests have a removed API version."""
    releases_by_api = defaultdict[Api, set[str]](set)
    unreadable_releases = set()
    for storage in (SECRETS, CONFIG_MAPS):
        async for obj in api_lists.each(
            api, storage, limit=_HELM_PAGE_SIZE, label_selector="owner=helm,status=deployed"
        ):
            name = f"{meta.namespace_of(obj)}/{meta.labels_of(obj).get('name', meta.name_of(obj))}"
            text = (obj.get("data") or {}).get("release", "")
            try:
                record = base64.b64decode(text) if storage is SECRETS else text.encode()
                for kind in api_history.apis_in_helm_release(record, removed):
                    releases_by_api[kind].add(name)
            except ValueError:
                unreadable_releases.add(name)
    findings = [
        f"Kubernetes 1.{removed[kind]} removes {kind}, which these Helm releases use: "
        f"{_format_names(names)}. Upgrade their charts first, because Helm cannot upgrade them afterwards."
        for kind, names in sorted(releases_by_api.items())
    ]
    if unreadable_releases:
        findings.append(f"These Helm releases cannot be read: {_format_names(unreadable_releases)}.")
    return findings


def request_paths(removed: Collection[Api]) -> dict[str, Api]:
    """Return the APIs by `group/version/resource`, which is what metrics and audit logs identify them by."""
    return {f"{kind.api_version}/{kind.resource}": kind for kind in removed}


def _read_requests(
    inventory: model.Inventory, state: states.ClusterState, machine: model.Machine, removed: Collection[Api]
) -> Requests:
    """Query each API server on its own machine, because a load balancer reaches only one of them."""
    flags = inventory.settings.component_flags.get("kube-apiserver", {})
    arguments = {
        "host": machine.address,
        "port": config_rollout.api_port(inventory),
        "kubeconfig": "/etc/kubernetes/admin.conf",
        "audit_log": flags.get("audit-log-path", _AUDIT_LOG),
        "apis": list(request_paths(removed)),
    }
    program = Path(api_clients_program.__file__).read_text()
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            command = ["python3", "-I", "-c", program, json.dumps(arguments)]
            return msgspec.json.decode(ssh.run_as_root(client, machine, command, timeout=300), type=Requests)
    except (ssh.Unreachable, msgspec.DecodeError) as error:
        return Requests(error=str(error))


def describe_clients(requests: Mapping[str, Requests], removed: Mapping[Api, int]) -> Iterator[str]:
    """Describe the recent requests to removed APIs. `requests` has each control-plane machine's."""
    for path, kind in sorted(request_paths(removed).items()):
        start = f"Kubernetes 1.{removed[kind]} removes {kind}"
        clients = (client for report in requests.values() for client in report.clients if client[0] == path)
        last_requests = {(user, program): time for _, user, program, time in sorted(clients)}
        if last_requests:
            names = [
                f"{user} with {program} (last at {time}Z)" for (user, program), time in last_requests.items()
            ]
            yield f"{start}, which these clients have requested: {_format_names(names)}. Upgrade them first."
        elif servers := [name for name, report in requests.items() if path in report.requested]:
            has_logs = all(requests[name].has_audit_log for name in servers)
            yield (
                f"{start}, which was requested on {_format_names(servers)} since the API server started. "
                + ("The audit log names no client." if has_logs else "An audit log would name the clients.")
            )
    for name, report in requests.items():
        if report.error:
            yield f"The clients of the API server on {name} could not be checked: {report.error}"


async def find_dropped_data(api: rest.Client, newer: int, older: int) -> list[str]:
    """Describe the objects and fields that API servers of the minor version `older` do not know."""
    added = api_history.added_apis(older, newer)
    groups = {resource.group for resource in scheme.RESOURCES} | {kind.group for kind in added}
    served = await _discover(api, groups)
    findings, seen = [], set()
    # A kind is read in its preferred version among those that the older server has, if there is one.
    for kind in sorted(served, key=lambda kind: kind in added):
        if (kind.group, kind.kind) in seen:
            continue
        seen.add((kind.group, kind.kind))
        stored_as = [other for other in added if _storage_hash(other) == served[kind].storage_hash]
        if kind in added or stored_as:
            names = [
                str(meta.key_of(obj))
                async for obj in api_lists.each(api, served[kind].resource, metadata_only=True)
            ]
            if names:
                findings.append(
                    f"Kubernetes 1.{older} does not serve {kind if kind in added else stored_as[0]}. These "
                    f"objects stay in etcd, but cannot be used: {_format_names(names)}."
                )
        elif api_history.has_newer_fields(kind, older):
            names_by_field = defaultdict[str, list[str]](list)
            async for obj in api_lists.each(api, served[kind].resource, limit=_PAGE_SIZE):
                for field in api_history.newer_fields(obj, older):
                    names_by_field[field].append(str(meta.key_of(obj)))
            findings += [
                f"Kubernetes 1.{older} ignores {field} of a {kind.kind}, and drops it at the next update: "
                f"{_format_names(keys)}."
                for field, keys in sorted(names_by_field.items())
            ]
    return findings
