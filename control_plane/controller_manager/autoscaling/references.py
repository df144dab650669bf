"""Finds the resource that an HPA's ``scaleTargetRef`` or ``describedObject`` refers to."""

import msgspec

from control_plane.api import scheme, url_paths, v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client, Unavailable
from control_plane.controller_manager import discovery


class UnknownKind(Exception):
    """No served version of the group has the kind."""

    def __init__(self, group: str, kind: str) -> None:
        super().__init__(f'no matches for kind "{kind}" in group "{group}"')
        self.qualified_kind = f"{kind}.{group}" if group else kind


class _Version(msgspec.Struct, frozen=True):
    version: str = ""


class _Group(msgspec.Struct, frozen=True, rename="camel"):
    preferred_version: _Version = _Version()
    versions: list[_Version] = []


async def served_versions(client: Client, group: str) -> list[str]:
    """Returns the versions of an API group, the preferred one first, or none if it is not served.

    Raises: StatusError, Unavailable.
    """
    try:
        document = msgspec.json.decode(
            await client.raw("GET", url_paths.group(group), params={}), type=_Group
        )
    except StatusError as error:
        if is_not_found(error) or isinstance(error, url_paths.InvalidPath):
            return []
        raise
    except msgspec.DecodeError as error:
        raise Unavailable(f"the discovery document cannot be read: {error}") from error
    return list(dict.fromkeys(entry.version for entry in (document.preferred_version, *document.versions)))


async def resource_of(client: Client, reference: v1.CrossVersionObjectReference) -> GroupVersionResource:
    """Only the group and kind count, so that manifests that name a removed version keep working.

    Raises: UnknownKind, StatusError, Unavailable.
    """
    group, _, named_version = (reference.get("apiVersion") or "v1").rpartition("/")
    kind = reference["kind"]
    for version in scheme.served_versions(group) or (named_version,):
        if resource := await discovery.resource_for_kind(client, group, version, kind):
            return resource
    for version in await served_versions(client, group) if group else ():
        if resource := await discovery.resource_for_kind(client, group, version, kind):
            return resource
    raise UnknownKind(group, kind)
