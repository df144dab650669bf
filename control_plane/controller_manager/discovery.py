"""Discovers custom resources and aggregated APIs.

Source: k8s.io/client-go/discovery (ServerPreferredResources), as the garbage collector and the namespace
controller use it.
"""

from typing import Any, NamedTuple

import msgspec

from control_plane.api import scheme, url_paths
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client, Unavailable

_BUILT_IN = frozenset((resource.group, resource.version) for resource in scheme.RESOURCES)
_GROUPS = frozenset(group for group, _ in _BUILT_IN)


class Discovered(NamedTuple):
    """The verbs of each resource in its preferred version, and an error for each failed group version."""

    resources: dict[GroupVersionResource, frozenset[str]]
    failures: dict[str, str]


class _Version(msgspec.Struct):
    groupVersion: str
    version: str


class _Group(msgspec.Struct):
    name: str
    versions: list[_Version] = []


class _Groups(msgspec.Struct):
    groups: list[_Group] = []


class _Row(msgspec.Struct):
    name: str
    kind: str
    namespaced: bool = False
    verbs: list[str] = []


class _Rows(msgspec.Struct):
    resources: list[_Row] = []


async def discover_resources(client: Client) -> Discovered:
    """Queries the API server for all resources that are not built in.

    Raises: StatusError, Unavailable if the API groups cannot be listed.
    """
    groups = _decode_discovery_document(await client.raw("GET", "/apis"), _Groups).groups
    discovery_result = Discovered({}, {})
    for group in groups:
        seen: set[str] = set()
        for version in group.versions:
            if group.name in _GROUPS and (group.name, version.version) in _BUILT_IN:
                continue
            try:
                data = await client.raw("GET", url_paths.api_version(version.groupVersion))
            except (StatusError, Unavailable) as error:
                discovery_result.failures[version.groupVersion] = str(error)
                continue
            for row in _decode_discovery_document(data, _Rows).resources:
                if "/" not in row.name and row.name not in seen:
                    seen.add(row.name)
                    resource = GroupVersionResource(
                        group.name, version.version, row.name, row.kind, row.namespaced
                    )
                    discovery_result.resources[resource] = frozenset(row.verbs)
    return discovery_result


async def discover_kinds(client: Client, group: str, version: str) -> frozenset[str]:
    """Returns the kinds in a group version, or none if it is not served.

    Raises: StatusError, Unavailable.
    """
    try:
        data = await client.raw("GET", url_paths.group_version(group, version))
    except StatusError as error:
        if is_not_found(error) or isinstance(error, url_paths.InvalidPath):
            return frozenset()
        raise
    return frozenset(row.kind for row in _decode_discovery_document(data, _Rows).resources)


async def resource_for_kind(
    client: Client, group: str, version: str, kind: str
) -> GroupVersionResource | None:
    """Returns the resource for a built-in or custom kind, or None if it is unknown.

    Raises: StatusError, Unavailable.
    """
    built_in = scheme.resource_for_kind(group, version, kind)
    if built_in is not None:
        return GroupVersionResource(group, version, built_in.resource, kind, built_in.namespaced)
    try:
        data = await client.raw("GET", url_paths.group_version(group, version))
    except StatusError as error:
        if is_not_found(error) or isinstance(error, url_paths.InvalidPath):
            return None
        raise
    for row in _decode_discovery_document(data, _Rows).resources:
        if row.kind == kind and "/" not in row.name:
            return GroupVersionResource(group, version, row.name, kind, row.namespaced)
    return None


def _decode_discovery_document(data: bytes, type_: Any) -> Any:
    try:
        return msgspec.json.decode(data, type=type_)
    except msgspec.DecodeError as error:
        raise Unavailable(f"the discovery document cannot be read: {error}") from error
