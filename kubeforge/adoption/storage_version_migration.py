"""Has the previous API server rewrite the objects that etcd still holds in an old API version.

An object keeps the version in which it was last written, so a cluster that has been upgraded for years can
hold an Ingress as v1beta1. Upstream's server still converts those, and ours does not.
"""

import re
from collections.abc import Iterable, Iterator

from control_plane.api import errors as api_errors
from control_plane.api import protobuf, scheme, stored_versions
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest

type OutdatedObject = tuple[GroupVersionResource, str, str]
"""A resource, a namespace and a name."""
_RESOURCES_BY_PREFIX = {
    resource.storage_prefix: resource
    for resource in scheme.RESOURCES
    if resource.api_version == resource.storage_version
}
_JSON_VERSION = re.compile(rb'"apiVersion":"([^"]*)"')


def _stored_api_version(value: bytes) -> str:
    """Return the stored API version, or "" if the value is encrypted."""
    if value.startswith(protobuf.MAGIC):
        return protobuf.stored_kind(value).api_version
    match = _JSON_VERSION.search(value) if value.startswith(b"{") else None
    return match[1].decode() if match else ""


def find_outdated_objects(entries: Iterable[tuple[str, bytes]], prefix: str) -> Iterator[OutdatedObject]:
    """Yield the built-in objects that may be in an old version. The core group has only ever had v1."""
    for key, value in entries:
        parts = key.removeprefix(f"/{prefix.strip('/')}/").split("/")
        stored = _RESOURCES_BY_PREFIX.get("/".join(parts[:2])) or _RESOURCES_BY_PREFIX.get(parts[0])
        if (
            stored
            and stored.group
            and _stored_api_version(value)
            not in (stored.storage_version, *stored_versions.CONVERTED_VERSIONS)
        ):
            resource = GroupVersionResource(
                stored.group, stored.version, stored.resource, stored.kind, stored.namespaced
            )
            yield resource, parts[-2] if stored.namespaced else "", parts[-1]


async def rewrite_objects(api: rest.Client, objects: Iterable[OutdatedObject]) -> None:
    """Send each object an empty patch, which stores it in the current version and changes nothing else."""
    for resource, namespace, name in objects:
        try:
            await api.patch(resource, name, {}, namespace)
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise
