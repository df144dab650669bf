"""Merges aggregated API servers into the discovery documents, in APIService priority order.

Their resources are fetched every minute and after each change. If that fails, the cached resources are served
and marked ``Stale``, and the next attempt comes sooner. The APIService's condition does not matter.

Source: k8s.io/kube-aggregator/pkg/apiserver (handler_apis.go, handler_discovery.go); KEP-3352.
"""

import asyncio
import hashlib
import logging
from collections.abc import Iterable
from typing import Any

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.aggregator import priorities, services, transport
from control_plane.apiserver.aggregator.services import Remote
from control_plane.apiserver.endpoints import discovery
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

#: Seconds.
REFRESH_INTERVAL = 60.0
TIMEOUT = 5.0
_INITIAL_RETRY_SECONDS = 0.5
_MAX_RESPONSE_BYTES = 8 << 20
_ACCEPT = ", ".join(
    (
        discovery.aggregated_content_type("v2"),
        discovery.aggregated_content_type("v2beta1"),
        "application/json",
    )
)


class RemoteResources(msgspec.Struct, frozen=True):
    """The resources of a remote group version, in the aggregated discovery format."""

    resources: tuple[Object, ...] = ()
    stale: bool = True


def resources_from_aggregated_discovery(document: Any, group: str, version: str) -> tuple[Object, ...] | None:
    """Extracts a version's resources from an APIGroupDiscoveryList, or returns None if it is absent."""
    for item in document.get("items") or ():
        if ((item.get("metadata") or {}).get("name") or "") != group:
            continue
        for entry in item.get("versions") or ():
            if entry.get("version") == version:
                return tuple(map(_with_response_kinds, entry.get("resources") or ()))
    return None


def _with_response_kinds(resource: Object) -> Object:
    """Adds an empty ``responseKind`` where it is missing, because older clients crash without one."""
    empty_gvk = {"group": "", "version": "", "kind": ""}
    completed_resource = {**resource, "responseKind": resource.get("responseKind") or empty_gvk}
    if resource.get("subresources"):
        completed_resource["subresources"] = [
            {**subresource, "responseKind": subresource.get("responseKind") or empty_gvk}
            for subresource in resource["subresources"]
        ]
    return completed_resource


def resources_from_resource_list(document: Any, group: str, version: str) -> tuple[Object, ...]:
    """Converts a legacy APIResourceList to the aggregated discovery format."""
    by_name: dict[str, Object] = {}
    for row in document.get("resources") or ():
        name, _, subresource = str(row.get("name") or "").partition("/")
        kind = {
            "group": row.get("group") or group,
            "version": row.get("version") or version,
            "kind": row.get("kind") or "",
        }
        entry = by_name.setdefault(
            name,
            {
                "resource": name,
                "responseKind": {"group": "", "version": "", "kind": ""},
                "scope": "Namespaced" if row.get("namespaced") else "Cluster",
                "singularResource": "",
                "verbs": [],
            },
        )
        if subresource:
            entry.setdefault("subresources", []).append(
                {"subresource": subresource, "responseKind": kind, "verbs": list(row.get("verbs") or ())}
            )
            continue
        entry |= {
            "responseKind": kind,
            "scope": "Namespaced" if row.get("namespaced") else "Cluster",
            "singularResource": row.get("singularName") or "",
            "verbs": list(row.get("verbs") or ()),
        }
        for field in ("shortNames", "categories"):
            if row.get(field):
                entry[field] = list(row[field])
    return tuple(by_name.values())


class Discovery:
    """Caches the discovery data of aggregated servers and builds the merged documents."""

    def __init__(
        self,
        catalog: Catalog,
        api_services: services.Services,
        connections: transport.Transport,
        clock: Clock,
    ) -> None:
        self._catalog = catalog
        self._api_services = api_services
        self._transport = connections
        self._clock = clock
        self._remote_resources: dict[tuple[str, str], RemoteResources] = {}
        self._discovery_revision = 0
        self._document_cache: dict[str, tuple[tuple[int, int, int], Any]] = {}

    # -- fetching

    async def run(self) -> None:
        """Refreshes the remote discovery data until cancelled."""
        retry = _INITIAL_RETRY_SECONDS
        while True:
            generation = self._api_services.generation
            await self._refresh_all_remotes()
            is_stale = any(cached_resources.stale for cached_resources in self._remote_resources.values())
            await self._api_services.wait_for_change(
                generation, retry if is_stale else REFRESH_INTERVAL, self._clock
            )
            is_retry = is_stale and generation == self._api_services.generation
            retry = min(retry * 2, REFRESH_INTERVAL) if is_retry else _INITIAL_RETRY_SECONDS

    async def _refresh_all_remotes(self) -> None:
        remotes = dict(self._api_services.remotes_by_gv)
        self._remote_resources = {
            key: cached_resources
            for key, cached_resources in self._remote_resources.items()
            if key in remotes
        }
        await asyncio.gather(*map(self._refresh_remote, remotes.values()))

    async def _refresh_remote(self, remote_server: Remote) -> None:
        """Publishes a server's resources at once, so that a server that hangs does not delay them."""
        resources = await self._fetch_discovery(remote_server)
        key = (remote_server.group, remote_server.version)
        cached_resources = self._remote_resources.get(key, RemoteResources())
        fetched_resources = (
            RemoteResources(cached_resources.resources)
            if resources is None
            else RemoteResources(resources, False)
        )
        self._remote_resources[key] = fetched_resources
        if fetched_resources != cached_resources:
            self._discovery_revision += 1

    async def _fetch_discovery(self, remote_server: Remote) -> tuple[Object, ...] | None:
        group, version = remote_server.group, remote_server.version
        try:
            response = await self._transport.get(
                remote_server,
                "/apis" if group else "/api",
                {"Accept": _ACCEPT},
                timeout=TIMEOUT,
                limit=_MAX_RESPONSE_BYTES,
            )
            if response.status == 200 and "as=APIGroupDiscoveryList" in response.headers.get(
                "content-type", ""
            ):
                resources = resources_from_aggregated_discovery(
                    _decode_json_object(response.body), group, version
                )
                if resources is not None:
                    return resources
            response = await self._transport.get(
                remote_server,
                remote_server.path_prefix,
                {"Accept": "application/json"},
                timeout=TIMEOUT,
                limit=_MAX_RESPONSE_BYTES,
            )
            if response.status != 200:
                raise ValueError(f"status {response.status}")
            return resources_from_resource_list(_decode_json_object(response.body), group, version)
        except Exception as error:  # A bad response must not stop this server.
            log.warning("cannot discover what APIService %s serves: %r", remote_server.name, error)
            return None

    # -- documents

    def _get_or_build_document(self, key: str, build: Any) -> Any:
        cache_stamp = (self._catalog.change_counter, self._api_services.generation, self._discovery_revision)
        cached_document = self._document_cache.get(key)
        if cached_document is None or cached_document[0] != cache_stamp:
            cached_document = self._document_cache[key] = (cache_stamp, build())
        return cached_document[1]

    def _build_group_order(self) -> dict[str, list[str]]:
        remotes = self._api_services.remotes_by_gv
        return priorities.order_by_priority(
            (
                *(item.priority for item in remotes.values()),
                *(
                    priorities.local_priority(*pair)
                    for pair in self._catalog.group_versions()
                    if pair not in remotes
                ),
            )
        )

    def ordered_groups(self) -> dict[str, list[str]]:
        """Returns all local and aggregated groups with their versions."""
        groups: dict[str, list[str]] = self._get_or_build_document("order", self._build_group_order)
        return groups

    def group_list(self) -> Object:
        """Returns the document for ``/apis``."""
        groups = [
            _build_api_group(name, versions) for name, versions in self.ordered_groups().items() if name
        ]
        return {"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}

    def group_document(self, name: str) -> Object | None:
        """Returns the document for ``/apis/<group>``."""
        versions = self.ordered_groups().get(name)
        if not versions:
            return None
        return {"kind": "APIGroup", "apiVersion": "v1", **_build_api_group(name, versions)}

    def aggregated_document(self, version: discovery.AggregatedVersion) -> tuple[bytes, str]:
        """Returns the aggregated discovery document and its quoted ETag."""
        result: tuple[bytes, str] = self._get_or_build_document(
            f"aggregated {version}", lambda: self._build_aggregated_document(version)
        )
        return result

    def _build_aggregated_document(self, version: discovery.AggregatedVersion) -> tuple[bytes, str]:
        local_document, _ = discovery.aggregated_discovery_document(self._catalog, "/apis", version)
        document = msgspec.json.decode(local_document)
        local_entries = {
            ((item.get("metadata") or {}).get("name") or "", entry["version"]): entry
            for item in document["items"]
            for entry in item["versions"]
        }
        items = []
        for group, versions in self.ordered_groups().items():
            if not group:
                continue
            entries = [self._version_entry(group, name, local_entries) for name in versions]
            items.append({"metadata": {"name": group}, "versions": entries})
        document["items"] = items
        data = msgspec.json.encode(document)
        return data, f'"{hashlib.sha512(data).hexdigest().upper()}"'

    def _version_entry(
        self, group: str, version: str, local_entries: dict[tuple[str, str], Object]
    ) -> Object:
        if (group, version) not in self._api_services.remotes_by_gv:
            return local_entries[group, version]
        cached_resources = self._remote_resources.get((group, version), RemoteResources())
        entry: Object = {"version": version}
        if cached_resources.resources:
            entry["resources"] = list(cached_resources.resources)
        return entry | {"freshness": "Stale" if cached_resources.stale else "Current"}


def _build_api_group(name: str, versions: Iterable[str]) -> Object:
    entries = [{"groupVersion": f"{name}/{version}", "version": version} for version in versions]
    return {"name": name, "versions": entries, "preferredVersion": entries[0]}


def _decode_json_object(data: bytes) -> Any:
    document = msgspec.json.decode(data)
    if not isinstance(document, dict):
        raise ValueError("no JSON object")
    return document
